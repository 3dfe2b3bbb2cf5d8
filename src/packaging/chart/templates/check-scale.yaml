{{- /*
Kubernetes stops all surplus pods at once. This hook refuses that while their nodes are members.

An upgrade runs it only if it shrinks the StatefulSet, so that a cluster which is down can be repaired by an upgrade. A
rollback renders nothing, and so always runs it.
*/}}
{{- $name := include "tetrarch.name" . }}
{{- $usesSecret := eq (include "tetrarch.protection" .) "secret" }}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $pods := dig "spec" "replicas" 0 $present | int }}
{{- if and .Release.IsInstall (gt $pods (int .Values.nodes)) .Values.nodes }}
{{- fail (printf "the StatefulSet %s has %d pods: set nodes=%d" $name $pods $pods) }}
{{- end }}
{{- /* After an uninstallation or a scaling to 0, only the volumes show the size. */}}
{{- if and .Values.nodes (lt $pods 3) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $ordinal := trimPrefix (printf "data-%s-" $name) .metadata.name }}
{{- if and (ne $ordinal .metadata.name) (regexMatch "^[0-9]+$" $ordinal) (ge (atoi $ordinal) (int $.Values.nodes)) }}
{{- fail (printf "the volume %s exists, so the cluster may have more than %d members: raise nodes, or delete that volume if its node was removed" .metadata.name (int $.Values.nodes)) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Helm would reset the size to 1 between revisions with and without `replicas`. Only `helm template` finds no objects. */}}
{{- if and (not .Values.nodes) (or .Release.IsUpgrade (lookup "v1" "ServiceAccount" .Release.Namespace "default")) }}
{{- fail "nodes=0 is only for `helm template`: set it to the number of pods" }}
{{- end }}
{{- if .Values.nodes -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-scale
  annotations:
    helm.sh/hook: pre-rollback{{ if gt $pods (int .Values.nodes) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "tetrarch.podMetadata" (list . (printf "%s-check-scale" $name)) | nindent 6 }}
    spec:
      {{- include "tetrarch.pod" . | nindent 6 }}
        {{- if .Values.tls.enabled }}
        - name: secrets
          secret:
            secretName: {{ include "tetrarch.secret" . }}
            defaultMode: 288
            items: # no key of a node
              - {key: ca.pem, path: ca.pem}
              {{- if and .Values.tokens.enabled (not .Values.tokens.adminSha256) }}
              - {key: admin.token, path: admin.token}
              {{- end }}
        {{- end }}
        {{- if .Values.tokens.adminSha256 }}
        # Optional, so that the hook names the missing file instead of staying pending.
        - name: admin
          secret: {secretName: {{ .Values.tokens.adminSecretName | default (printf "%s-admin" $name) }}, optional: true, defaultMode: 288}
        {{- end }}
      restartPolicy: Never
      containers:
        - name: check-scale
          {{- include "tetrarch.container" . | nindent 10 }}
          args: [cluster, check-scale, {{ $name }}, {{ int .Values.nodes | quote }}, --timeout=30s]
          env:
            - {name: TETRARCH_ENDPOINTS, value: {{ include "tetrarch.founderUrls" . | quote }}}
            {{- if $usesSecret }}
            - {name: TETRARCH_SECRET_FILE, value: /etc/tetrarch-cluster/cluster.secret}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: TETRARCH_CA_FILE, value: /etc/tetrarch/ca.pem}
            {{- end }}
            {{- if .Values.tokens.enabled }}
            - {name: TETRARCH_TOKEN_FILE, value: /etc/tetrarch{{ if .Values.tokens.adminSha256 }}-admin{{ end }}/admin.token}
            {{- end }}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $usesSecret }}
            - {name: cluster-secret, mountPath: /etc/tetrarch-cluster, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: secrets, mountPath: /etc/tetrarch, readOnly: true}
            {{- end }}
            {{- if .Values.tokens.adminSha256 }}
            - {name: admin, mountPath: /etc/tetrarch-admin, readOnly: true}
            {{- end }}
{{- end }}
