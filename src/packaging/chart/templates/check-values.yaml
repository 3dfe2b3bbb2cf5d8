{{- /* Refuses values that cannot work. It renders nothing. */}}
{{- $name := include "tetrarch.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,45}$" $name) }}
{{- fail (printf "the name %s must begin with a letter, and have at most 46 letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if and (or .Values.tokens.enabled .Values.etcd.clientCertAuth) (not .Values.tls.enabled) }}
{{- fail "tokens.enabled and etcd.clientCertAuth need tls.enabled" }}
{{- end }}
{{- if has $name (list "y" "n" "yes" "no" "on" "off" "true" "false" "null") }}
{{- fail (printf "YAML reads the name %s as no text: set fullnameOverride" $name) }}
{{- end }}
{{- range $setting, $value := dict "zone" "zones.name" "memory-budget-mib" "memoryBudgetMib" "node" "nodeIdOffset" "data-dir" "" "listen" "" "advertise" "" "founders" "" "join" "" }}
{{- if hasKey $.Values.settings $setting }}
{{- fail (printf "the chart sets %s: remove settings.%s%s" $setting $setting (ternary "" (printf ", and use %s" $value) (empty $value))) }}
{{- end }}
{{- end }}
{{- if and .Values.zones.regions .Values.zones.name }}
{{- fail "zones.name puts all pods into one zone: remove it, or zones.regions" }}
{{- end }}
{{- range .Values.zones.regions }}
{{- if gt (len (printf "%s-%s" $name .)) 63 }}
{{- fail (printf "the name of the Service %s-%s has more than 63 characters: set a shorter fullnameOverride" $name .) }}
{{- end }}
{{- end }}
{{- if and .Values.tokens.adminSha256 (not .Values.tokens.enabled) }}
{{- fail "tokens.adminSha256 needs tokens.enabled" }}
{{- end }}
{{- if hasKey (.Values.podLabels | default dict) "app" }}
{{- fail "the chart selects its pods by the label app: remove podLabels.app" }}
{{- end }}
{{- /* Only `helm template` finds no objects. There the pods report the offset. */}}
{{- if and .Release.IsInstall .Values.nodeIdOffset (lookup "v1" "ServiceAccount" .Release.Namespace "default") }}
{{- $hasVolumes := false }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $hasVolumes = or $hasVolumes (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name) }}
{{- end }}
{{- if not $hasVolumes }}
{{- fail "with nodeIdOffset, new pods only join a cluster, but no volume of one exists: set nodeIdOffset=0 to create a cluster" }}
{{- end }}
{{- end }}
