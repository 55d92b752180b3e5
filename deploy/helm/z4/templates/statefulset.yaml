{{- $name := .Release.Name }}
{{- $domain := include "z4.domain" . }}
{{- $oidc := .Values.oidc | default dict }}
{{- $backup := .Values.backup }}
{{- if lt (int .Values.replicas) 3 }}{{ fail "replicas must be at least 3; for a single host, run the image with Z4_BOOTSTRAP_CLUSTER=true" }}{{ end }}
{{- if and $backup.to $backup.claim }}{{ fail "set only one of backup.to and backup.claim" }}{{ end }}
{{- if and $backup.to (not (hasPrefix "s3://" $backup.to)) }}{{ fail "backup.to must begin with s3://; for a volume, use backup.claim" }}{{ end }}
{{- range keys .Values.settings }}{{ if hasSuffix "_PORT" . }}{{ fail (print "the chart has fixed ports; remove " .) }}{{ end }}{{ end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "z4.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-hosts
  # No host is ready before most of them run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "z4.hosts" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "z4.hosts" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      priorityClassName: {{ quote .Values.priorityClassName }}
      terminationGracePeriodSeconds: 330
      topologySpreadConstraints:
        {{- range $key, $rule := .Values.spread }}
        - topologyKey: {{ $key }}
          whenUnsatisfiable: {{ $rule }}
          maxSkew: 1
          labelSelector:
            matchLabels: {{- include "z4.hosts" $ | nindent 14 }}
        {{- end }}
      {{- include "z4.pod" . | nindent 6 }}
        - { name: tmp, emptyDir: {} }
        {{- with $backup.claim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ . }} } }
        {{- end }}
        {{- with $backup.keySecret }}
        - { name: backup-key, secret: { secretName: {{ . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with $oidc.clientSecret }}
        - { name: oidc, secret: { secretName: {{ . }}, defaultMode: 0440 } }
        {{- end }}
      containers:
        - name: z4
          {{- include "z4.container" . | nindent 10 }}
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            {{- if $backup.claim }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- if $backup.keySecret }}
            - { name: backup-key, mountPath: /backup-key, readOnly: true }
            {{- end }}
            {{- if $oidc.clientSecret }}
            - { name: oidc, mountPath: /oidc, readOnly: true }
            {{- end }}
          resources: {{ toJson .Values.resources }}
          ports:
            - { name: grpc, containerPort: 6355 }
            - { name: peer, containerPort: 6356 }
            - { name: http, containerPort: 2112 }
            - { name: mysql, containerPort: 3306 }
          env:
            - name: Z4_PEER_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # Kubernetes copies this label from the node since 1.35.
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- /* The first three form the cluster, and all others join them. So scaling restarts no pod. */}}
            {{- $settings := dict
              "Z4_INITIAL_PEERS" (printf "%[1]s-0=%[1]s-0.%[2]s:6356,%[1]s-1=%[1]s-1.%[2]s:6356,%[1]s-2=%[1]s-2.%[2]s:6356" $name $domain)
              "Z4_PEER_ADVERTISE_ADDR" (printf "$(Z4_PEER_ID).%s:6356" $domain)
              "Z4_HTTP_NAMES" (printf "%[1]s,%[1]s.%[2]s,%[1]s.%[2]s.svc,%[1]s.%[2]s.svc.%[3]s" $name .Release.Namespace .Values.clusterDomain)
              "Z4_HOST_TAGS" "zone=$(ZONE)"
              "Z4_CLUSTER_SECRET_FILE" "/secret/z4.secret"
              "Z4_SECRET_FILE" "/secret/z4.secret"
              "Z4_REJOIN" "true"
              "Z4_AWAIT_RESTORE" (ternary "" "true" (empty .Values.awaitRestore))
              "Z4_STOP_DELAY_SECONDS" "5"
              "Z4_OIDC_ISSUER" (get $oidc "issuer")
              "Z4_OIDC_CLIENT_ID" (get $oidc "clientId")
              "Z4_OIDC_CLIENT_SECRET_FILE" (and (get $oidc "clientSecret") "/oidc/client-secret")
              "Z4_OIDC_KUBERNETES_ISSUER" (get $oidc "kubernetesIssuer")
              "Z4_BACKUP_TO" (ternary $backup.to "/backups" (empty $backup.claim))
              "Z4_BACKUP_SCHEDULE" $backup.schedule
              "Z4_BACKUP_KEEP" $backup.keep
              "Z4_BACKUP_KEY_FILE" (and $backup.keySecret "/backup-key/backup.key") }}
            {{- range $key, $value := mergeOverwrite $settings .Values.settings }}
            {{- if ne (toString $value) "" }}
            - { name: {{ $key }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
            {{- end }}
          {{- with $backup.credentialsSecret }}
          envFrom: [{ secretRef: { name: {{ . }} } }]
          {{- end }}
          startupProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 2, failureThreshold: 300 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, timeoutSeconds: 5, failureThreshold: 6 }
          # An election must not take all pods out of the Service.
          readinessProbe: { httpGet: { path: /readyz, port: http }, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 5 }
          lifecycle:
            # The pod before this one may be ready, but still catching up.
            preStop: { exec: { command: [/z4t, host, can-stop, --wait, 5m] } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "z4.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "z4.hosts" . | nindent 6 }}
