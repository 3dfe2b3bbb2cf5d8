{{- if (.Values.networkPolicy).enabled }}
{{- $name := include "tetrarch.name" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
spec:
  podSelector: {matchLabels: {app: {{ $name }}}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {matchLabels: {app: {{ $name }}}}
        - podSelector: {matchLabels: {app: {{ $name }}-check-scale}}
      ports: [{port: 7101}]
    {{- /* An empty list would admit everybody. */}}
    - from: {{ .Values.networkPolicy.clients | default (list (dict "podSelector" dict)) | toJson }}
      ports: [{port: 7101}, {port: 2379}]
{{- end }}
