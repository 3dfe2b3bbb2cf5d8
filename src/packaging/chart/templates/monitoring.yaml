{{- $name := include "tetrarch.name" . }}
{{- $labels := merge (dict "app" $name) .Values.monitoring.labels }}
{{- /* The alert rules need a job for each cluster, with a name that begins with "tetrarch". */}}
{{- $job := printf "tetrarch-%s-%s" .Release.Namespace $name }}
{{- if .Values.monitoring.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  podMetricsEndpoints:
    - port: http
      interval: 15s
      # The Operator gives each target a label `namespace`, which must not replace that of Tetrarch's metrics.
      honorLabels: true
      scheme: {{ include "tetrarch.scheme" . }}
      relabelings:
        - {targetLabel: job, replacement: {{ $job }}}
        # The address of a pod changes with each restart, which the alerts would take for a missing node.
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
      {{- if eq (include "tetrarch.scheme" .) "https" }}
      tlsConfig:
        serverName: {{ $name }}
        ca: {secret: {name: {{ include "tetrarch.secret" . }}, key: ca.pem}}
      {{- end }}
      {{- if include "tetrarch.requiresTokens" . }}
      authorization:
        credentials: {name: {{ include "tetrarch.secret" . }}, key: monitor.token}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/prometheus-rules.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {app: {{ $name }}, grafana_dashboard: "1"}
data:
  tetrarch.json: {{ .Files.Get "files/grafana-dashboard.json" | quote }}
{{- end }}
