{{/*
`helm upgrade --reuse-values` takes the values.yaml of the installed chart. So a value that an earlier chart lacks may be
absent, and its default belongs into the templates.
*/}}

{{/* All objects have this name, or begin with it. */}}
{{- define "tetrarch.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if .Values.nameOverride }}{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- else }}{{ .Release.Name }}
{{- end }}
{{- end }}

{{- define "tetrarch.secret" -}}
{{ .Values.secretName | default (include "tetrarch.name" .) }}
{{- end }}

{{- define "tetrarch.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* The URLs of some pods. Takes a list of the context and the ordinals. */}}
{{- define "tetrarch.urls" -}}
{{- $name := include "tetrarch.name" (first .) }}
{{- $scheme := include "tetrarch.scheme" (first .) }}
{{- range $index, $ordinal := last . }}{{ if $index }},{{ end }}{{ $scheme }}://{{ $name }}-{{ $ordinal }}.{{ $name }}-nodes:7101{{ end }}
{{- end }}

{{/* The URLs of the three pods that create the cluster. */}}
{{- define "tetrarch.founderUrls" -}}
{{ include "tetrarch.urls" (list . (until 3)) }}
{{- end }}

{{/* Prints defaults, with the fields of a value in their place. Takes a list of both. A null removes a field. */}}
{{- define "tetrarch.override" -}}
{{- $fields := first . }}
{{- range $field, $value := last . }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $fields $field }}{{ else }}{{ $_ := set $fields $field $value }}{{ end }}
{{- end }}
{{- toYaml $fields }}
{{- end }}

{{/* The labels and annotations of a pod. Takes a list of the context and the label `app`. */}}
{{- define "tetrarch.podMetadata" -}}
{{- $values := (first .).Values -}}
labels:
  {{- merge (dict "app" (last .)) ($values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with $values.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* What the pods of the nodes and that of the hook have in common. It ends within the list of volumes. */}}
{{- define "tetrarch.pod" -}}
{{- $security := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.platformAssignsIds }}
{{- $_ := merge $security (dict "runAsUser" 7101 "runAsGroup" 7101 "fsGroup" 7101) }}
{{- end -}}
enableServiceLinks: false # its environment variables would begin with TETRARCH_, as the settings do
automountServiceAccountToken: false
securityContext:
  {{- include "tetrarch.override" (list $security .Values.podSecurityContext) | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" "dnsConfig" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
volumes:
  - {name: tmp, emptyDir: {}}
  # Tokens, keys and the cluster secret. A node refuses the default mode, 0644.
  - name: secrets
    secret: {secretName: {{ include "tetrarch.secret" . }}, optional: {{ not .Values.tls.enabled }}, defaultMode: 288} # 0440
{{- end }}

{{/* What the containers of the nodes and that of the hook have in common. */}}
{{- define "tetrarch.container" -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ required "set image.repository to the registry that has your image, such as registry.example.com/team/tetrarch" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  {{- include "tetrarch.override" (list $security .Values.securityContext) | nindent 2 }}
{{- end }}
