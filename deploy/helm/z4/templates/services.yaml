apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "z4.labels" . | nindent 4 }}
spec:
  selector: {{- include "z4.hosts" . | nindent 4 }}
  ports:
    - { name: grpc, port: 6355 }
    - { name: http, port: 2112 }
    - { name: mysql, port: 3306 }
---
# Gives each host a name, also before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-hosts
  labels: {{- include "z4.hosts" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "z4.hosts" . | nindent 4 }}
  ports:
    - { name: peer, port: 6356 }
    - { name: http, port: 2112 }
