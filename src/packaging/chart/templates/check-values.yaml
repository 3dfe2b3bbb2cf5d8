{{- /* Refuses values that cannot work. It renders nothing. */}}
{{- $name := include "tetrarch.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,45}$" $name) }}
{{- fail (printf "the name %s must begin with a letter, and have at most 46 letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}
{{- if and (or .Values.tokens.enabled .Values.etcd.clientCertAuth) (not .Values.tls.enabled) }}
{{- fail "tokens.enabled and etcd.clientCertAuth are for separate keys, and need tls.enabled. Without these values, the cluster secret gives TLS and tokens" }}
{{- end }}
{{- if and (not .Values.insecure) (hasKey .Values.settings "insecure") (ne (toString .Values.settings.insecure) "false") }}
{{- fail "settings.insecure would open a cluster that the chart protects: set insecure=true, or settings.insecure=false" }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tokens.enabled) (not .Values.insecure) }}
{{- fail "with tls.enabled alone, every pod that can reach the cluster can read and write all keys: give the clients tokens and set tokens.enabled=true, or set insecure=true" }}
{{- end }}
{{- if and (eq (toString .Values.settings.tls) "optional") (not .Values.insecure) }}
{{- fail "settings.tls=optional admits clients and nodes without TLS: set settings.tls=required, or insecure=true" }}
{{- end }}
{{- if and (include "tetrarch.hasClusterSecret" .) (hasKey .Values.settings "cluster-secret-file") (not .Values.clusterSecretName) }}
{{- fail "the nodes have a secret of yours in settings.cluster-secret-file: set clusterSecretName to the Secret that has it as cluster.secret" }}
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
{{- if not (include "tetrarch.hasVolumes" .) }}
{{- fail "with nodeIdOffset, new pods only join a cluster, but no volume of one exists: set nodeIdOffset=0 to create a cluster" }}
{{- end }}
{{- end }}
