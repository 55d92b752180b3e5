{{- with .Values.monitoring.secretName }}
{{- $labels := merge (include "z4.labels" $ | fromYaml) $.Values.monitoring.labels | toJson }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $.Release.Name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{- include "z4.hosts" $ | nindent 6 }}
  endpoints:
    - port: http
      interval: 15s
      scheme: https
      authorization:
        credentials: { name: {{ . }}, key: token }
      tlsConfig:
        # The certificate of every host has this name.
        serverName: z4.invalid
        ca:
          secret: { name: {{ . }}, key: ca.pem }
      relabelings:
        # The alerts expect one job for each cluster, whose name begins with z4.
        - { targetLabel: job, replacement: z4/{{ $.Release.Namespace }}/{{ $.Release.Name }} }
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- if $.Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  labels: {{ $labels }}
spec: {{- $.Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- end }}
