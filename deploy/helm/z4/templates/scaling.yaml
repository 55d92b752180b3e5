{{- /* Surplus hosts are drained before their pods stop, and removed afterwards. In between they still serve their clients. */}}
{{- range $when, $what := dict "pre" "drain" "post" "remove" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $.Release.Name }}-{{ $what }}
  labels: {{- include "z4.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $when }}-upgrade,{{ $when }}-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- include "z4.labels" $ | nindent 8 }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      restartPolicy: Never
      {{- include "z4.pod" $ | nindent 6 }}
      containers:
        - name: z4t
          {{- include "z4.container" $ | nindent 10 }}
          resources: { requests: { cpu: 10m, memory: 32Mi }, limits: { memory: 128Mi } }
          command: [/z4t, --secret-file, /secret/z4.secret, --timeout, 30s, --target, {{ $.Release.Name }}, host, keep, --yes]
          args:
            {{- if eq $what "drain" }}
            - --drain
            {{- end }}
            {{- range until (int $.Values.replicas) }}
            - {{ $.Release.Name }}-{{ . }}
            {{- end }}
{{- end }}
