{{- /*
Creates the cluster secret once, and refuses an upgrade that would lock out the clients or the other nodes.

The Secret is a hook, and is rendered only while it is missing. So no upgrade, rollback or uninstallation changes it.
*/}}
{{- $name := include "tetrarch.name" . }}
{{- $secret := include "tetrarch.clusterSecret" . }}
{{- $protection := include "tetrarch.protection" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $runsWithSecret := false }}
{{- range dig "spec" "template" "spec" "volumes" list $running }}
{{- $runsWithSecret = or $runsWithSecret (eq .name "cluster-secret") }}
{{- end }}
{{- $ways := "If it has separate keys, keep your values of tls and tokens, as --reuse-values does. If it is open, keep it so with --set insecure=true, or secure it in two upgrades: see docs/guides/kubernetes.md, \"Secure an open cluster\"" }}
{{- if and (eq $protection "secret") $running (not $runsWithSecret) }}
{{- fail (printf "the cluster %s runs without the cluster secret, so these values would lock out its clients and its other nodes. %s" $name $ways) }}
{{- end }}
{{- /* Even a list without items is not empty. Only `helm template` gets none, and cannot tell whether the Secret exists. */}}
{{- $canLookUp := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- if and $canLookUp (include "tetrarch.hasClusterSecret" .) (not .Values.clusterSecretName) (not (lookup "v1" "Secret" .Release.Namespace $secret)) }}
{{- if or $runsWithSecret (and (eq $protection "secret") (include "tetrarch.hasVolumes" .)) }}
{{- $restore := printf "kubectl --namespace %s create secret generic %s --from-file=cluster.secret" .Release.Namespace $secret }}
{{- fail (printf "the cluster %s exists, but not the Secret %s, and a new secret would lock out its clients. If it had a cluster secret, set clusterSecretName again, or restore it with `%s`. %s" $name $secret $restore $ways) }}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {app: {{ $name }}}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1" # before the hook that mounts it
    helm.sh/hook-delete-policy: hook-failed # the default would delete an existing Secret first
immutable: true
data:
  cluster.secret: {{ randBytes 32 | b64enc }}
{{- end }}
