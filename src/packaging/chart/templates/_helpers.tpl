{{/* All objects have the name of the release, or begin with it. */}}

{{- define "tetrarch.image" -}}
{{ required "set image.repository to the registry that has your image, such as registry.example.com/team/tetrarch" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "tetrarch.secret" -}}
{{ .Values.secretName | default .Release.Name }}
{{- end }}

{{- define "tetrarch.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The URLs of the three pods that create the cluster. */}}
{{- define "tetrarch.founderUrls" -}}
{{ range until 3 }}{{ if . }},{{ end }}{{ include "tetrarch.scheme" $ }}://{{ $.Release.Name }}-{{ . }}.{{ $.Release.Name }}-nodes:7101{{ end }}
{{- end }}

{{/* The variables with which the command line reaches the cluster. */}}
{{- define "tetrarch.clientEnv" }}
{{- if .Values.tls.enabled }}
- {name: TETRARCH_CA_FILE, value: /etc/tetrarch/ca.pem}
{{- end }}
{{- if .Values.tokens.enabled }}
- {name: TETRARCH_TOKEN_FILE, value: /etc/tetrarch/admin.token}
{{- end }}
{{- end }}

{{/* What the pods of the nodes and that of the hook have in common. */}}
{{- define "tetrarch.pod" -}}
enableServiceLinks: false # its environment variables would begin with TETRARCH_, as the settings do
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 7101
  runAsGroup: 7101
  fsGroup: 7101
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  # Tokens, keys and the cluster secret. A node refuses the default mode, 0644.
  - name: secrets
    secret: {secretName: {{ include "tetrarch.secret" . }}, optional: {{ not .Values.tls.enabled }}, defaultMode: 288} # 0440
{{- end }}

{{- define "tetrarch.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
