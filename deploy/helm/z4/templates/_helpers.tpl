{{- define "z4.labels" -}}
app.kubernetes.io/name: z4
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "z4.hosts" -}}
{{ include "z4.labels" . }}
app.kubernetes.io/component: host
{{- end }}

{{- define "z4.secret" }}{{ .Values.secretName | default .Release.Name }}{{ end }}

{{- define "z4.domain" }}{{ .Release.Name }}-hosts.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}

{{- /* What the pods of hosts and of hooks share. It ends within the list of volumes. */}}
{{- define "z4.pod" -}}
serviceAccountName: {{ quote .Values.serviceAccountName }}
automountServiceAccountToken: {{ not (empty (.Values.oidc).kubernetesIssuer) }}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
volumes:
  - name: secret
    secret: { secretName: {{ include "z4.secret" . }}, defaultMode: 0440 }
{{- end }}

{{- /* What their containers share. It ends within the list of mounts. */}}
{{- define "z4.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
volumeMounts:
  - { name: secret, mountPath: /secret, readOnly: true }
{{- end }}
