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

{{- define "tetrarch.clusterSecret" -}}
{{ .Values.clusterSecretName | default (printf "%s-cluster-secret" (include "tetrarch.name" .)) }}
{{- end }}

{{/*
How the nodes are protected:
  secret    TLS and tokens derive from the cluster secret.
  changing  An open cluster has got the cluster secret, and accepts clients with and without TLS.
  keys      The operator provides the certificates and the admin token.
  open      The cluster has neither.
*/}}
{{- define "tetrarch.protection" -}}
{{- if .Values.tls.enabled }}keys
{{- else if not .Values.insecure }}secret
{{- else if eq (toString .Values.settings.tls) "optional" }}changing
{{- else }}open
{{- end }}
{{- end }}

{{/* Prints something if the nodes get the cluster secret. */}}
{{- define "tetrarch.hasClusterSecret" -}}
{{- if has (include "tetrarch.protection" .) (list "secret" "changing") }}true{{ end }}
{{- end }}

{{/* Prints something if clients need a token. */}}
{{- define "tetrarch.requiresTokens" -}}
{{- if or .Values.tokens.enabled (not .Values.insecure) }}true{{ end }}
{{- end }}

{{- define "tetrarch.scheme" -}}
{{ ternary "https" "http" (has (include "tetrarch.protection" .) (list "secret" "keys")) }}
{{- end }}

{{/* The names of the Services for clients, as pods of this and other Kubernetes namespaces write them. */}}
{{- define "tetrarch.hostNames" -}}
{{- $name := include "tetrarch.name" . }}
{{- $services := list $name (printf "%s-etcd" $name) (printf "$(POD_NAME).%s-nodes" $name) }}
{{- range .Values.zones.regions }}
{{- $services = append $services (printf "%s-%s" $name .) }}
{{- end }}
{{- range $index, $service := $services }}
{{- if $index }},{{ end }}{{ . }},{{ . }}.$(POD_NAMESPACE),{{ . }}.$(POD_NAMESPACE).svc,{{ . }}.$(POD_NAMESPACE).svc.cluster.local
{{- end }}
{{- with get .Values.settings "host-names" }},{{ . }}{{ end }}
{{- end }}

{{/* Prints something if volumes of this cluster exist. With `helm template` it finds none. */}}
{{- define "tetrarch.hasVolumes" -}}
{{- $pattern := printf "^data-%s-[0-9]+$" (include "tetrarch.name" .) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- if regexMatch $pattern .metadata.name }}true{{ end }}
{{- end }}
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
  {{- if include "tetrarch.hasClusterSecret" . }}
  # A node refuses secrets with the default mode, 0644.
  - name: cluster-secret
    secret: {secretName: {{ include "tetrarch.clusterSecret" . }}, defaultMode: 288} # 0440
  {{- end }}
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
