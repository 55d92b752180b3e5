{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "z4.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "z4.hosts" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The hosts and the hooks of this release, and hosts elsewhere.
    - from:
        - podSelector:
            matchLabels: {{- include "z4.labels" . | nindent 14 }}
        {{- range .Values.networkPolicy.peers }}
        - {{ toJson . }}
        {{- end }}
    - from: {{ toJson .Values.networkPolicy.clients }}
      ports: [{ port: 6355 }, { port: 2112 }, { port: 3306 }]
{{- end }}
