{{- $name := include "tetrarch.name" . }}
{{- $protection := include "tetrarch.protection" . }}
{{- $hasClusterSecret := include "tetrarch.hasClusterSecret" . }}
{{- $usesTls := eq (include "tetrarch.scheme" .) "https" }}
{{- $scheme := ternary ", scheme: HTTPS" "" $usesTls -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-defaults
  labels: {app: {{ $name }}}
data:
  NODE_ID_OFFSET: {{ int .Values.nodeIdOffset | quote }} # the optional ConfigMap {{ $name }}-ids overrides it
  TETRARCH_ZONE: {{ quote .Values.zones.name }} # the optional ConfigMap {{ $name }}-settings overrides it
  # Before the first pod creates a cluster, it asks those of these pods that exist whether they belong to one.
  TETRARCH_FOUNDING_PROBE: {{ include "tetrarch.urls" (list . (untilStep 3 (max .Values.nodes 7 | int) 1)) | quote }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {app: {{ $name }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before any is ready
  selector: {app: {{ $name }}}
  ports: [{name: http, port: 7101, appProtocol: tcp}] # nodes upgrade HTTP connections to a protocol of their own
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }} # for clients: only nodes that are ready
  labels: {app: {{ $name }}}
  {{- with .Values.serviceAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector: {app: {{ $name }}}
  ports: [{name: http, port: 7101, appProtocol: {{ include "tetrarch.scheme" . }}}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-etcd # for clients of etcd. Nothing listens until the pods have TETRARCH_ETCD_LISTEN
  labels: {app: {{ $name }}}
spec:
  selector: {app: {{ $name }}}
  ports: [{name: etcd, port: 2379, appProtocol: {{ ternary "https" "tcp" $usesTls }}}] # both gRPC and HTTP/1.1
{{- range .Values.zones.regions }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ . }} # for the clients of the homes in one region
  labels: {app: {{ $name }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # in a cut-off region no pod is ready, and all serve its homes
  selector: {app: {{ $name }}, topology.kubernetes.io/region: {{ quote . }}}
  ports: [{name: http, port: 7101, appProtocol: {{ include "tetrarch.scheme" $ }}}]
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: {{ $name }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {app: {{ $name }}}
spec:
  serviceName: {{ $name }}-nodes
  {{- if .Values.nodes }}
  replicas: {{ .Values.nodes }}
  {{- else }}
  # No `replicas`: each `kubectl apply` would set it again, and stop the pods that `kubectl scale` has added.
  {{- end }}
  # Necessary: the founding members wait for each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata:
      {{- include "tetrarch.podMetadata" (list . $name) | nindent 6 }}
    spec:
      {{- include "tetrarch.pod" . | nindent 6 }}
        # Further tokens and keys.
        - name: secrets
          secret: {secretName: {{ include "tetrarch.secret" . }}, optional: {{ not .Values.tls.enabled }}, defaultMode: 288}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      terminationGracePeriodSeconds: 60
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if .Values.zones.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: {{ $name }}}}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app: {{ $name }}}}
          {{- end }}
        {{- end }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        - {{ toJson . }}
        {{- else }}
        {{- if .Values.zones.regions }}
        - topologyKey: topology.kubernetes.io/region
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: {{ $name }}}}
        {{- end }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.required }}
          labelSelector: {matchLabels: {app: {{ $name }}}}
        {{- end }}
      containers:
        - name: tetrarch
          {{- include "tetrarch.container" . | nindent 10 }}
          # A zone from a ConfigMap takes precedence over that of the machine. An empty flag counts as absent.
          {{- /* An image that lacks these settings would serve without tokens. It refuses flags, and would ignore variables. */}}
          args: [serve, "--zone=$(CONFIGURED_ZONE)"{{ if $hasClusterSecret }}, --create-secret=false{{ end }}{{ with .Values.tokens.adminSha256 }}, --admin-token-sha256={{ . }}{{ end }}]
          # A pod reads these when it starts, so a change restarts no pod. The later one takes precedence.
          envFrom:
            - configMapRef: {name: {{ $name }}-defaults}
            - configMapRef: {name: {{ $name }}-settings, optional: true}
            - configMapRef: {name: {{ $name }}-ids, optional: true}
            {{- with .Values.backups.credentialsSecret }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CONFIGURED_ZONE, value: "$(TETRARCH_ZONE)"} # must precede the next entry, which replaces the variable
            # From 1.35 on, Kubernetes copies this label from the pod's machine.
            - name: {{ if .Values.zones.regions }}POD_ZONE{{ else }}TETRARCH_ZONE{{ end }}
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- if .Values.zones.regions }}
            - name: POD_REGION
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/region']"}}
            - {name: TETRARCH_ZONE, value: "$(POD_REGION)/$(POD_ZONE)"} # without the labels, the node refuses to start
            {{- end }}
            # Node 1 is the pod {{ $name }}-0, and so on. A volume that belongs to a node keeps its id.
            - {name: TETRARCH_NODE, value: "from-hostname+$(NODE_ID_OFFSET)"}
            - {name: TETRARCH_DATA_DIR, value: /data}
            - {name: TETRARCH_LISTEN, value: "[::]:7101"} # IPv4 and IPv6
            - {name: TETRARCH_ADVERTISE, value: "$(POD_NAME).{{ $name }}-nodes:7101"}
            # A quarter of the memory that is requested below. With a limit on memory, that is the default.
            - {name: TETRARCH_MEMORY_BUDGET_MIB, value: {{ int .Values.memoryBudgetMib | quote }}}
            # These three create the cluster. Keep the list when you scale: all other pods join.
            - name: TETRARCH_FOUNDERS
              value: "{{ range until 3 }}{{ if . }},{{ end }}{{ add1 . }}={{ $name }}-{{ . }}.{{ $name }}-nodes:7101{{ end }}"
            - name: TETRARCH_JOIN
              value: {{ include "tetrarch.founderUrls" . | quote }}
            {{- $settings := dict }}
            {{- if ne (int .Values.replicationFactor) 3 }}
            {{- $_ := set $settings "replicas" .Values.replicationFactor }}
            {{- end }}
            {{- if $hasClusterSecret }}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- $_ := set $settings "cluster-secret-file" "/etc/tetrarch-cluster/cluster.secret" }}
            {{- end }}
            {{- if eq $protection "changing" }}
            {{- $_ := set $settings "peer-proof" "optional" }}
            {{- end }}
            {{- if $usesTls }}
            - {name: TETRARCH_ENDPOINTS, value: "https://$(POD_NAME).{{ $name }}-nodes:7101"} # for `kubectl exec`
            {{- end }}
            {{- if eq $protection "secret" }}
            - {name: TETRARCH_SECRET_FILE, value: /etc/tetrarch-cluster/cluster.secret} # which so acts as the user admin
            {{- end }}
            {{- if .Values.tls.enabled }}
            {{- $_ := merge $settings (dict "tls-ca" "/etc/tetrarch/ca.pem" "tls-cert" "/etc/tetrarch/$(POD_NAME).pem" "tls-key" "/etc/tetrarch/$(POD_NAME)-key.pem") }}
            {{- end }}
            {{- if and .Values.tokens.enabled (not .Values.tokens.adminSha256) }}
            {{- $_ := set $settings "admin-token-file" "/etc/tetrarch/admin.token" }}
            {{- end }}
            {{- if .Values.backups.to }}
            {{- $_ := merge $settings (dict "backup-to" .Values.backups.to "backup-every" .Values.backups.every "backup-keep" .Values.backups.keep) }}
            {{- end }}
            {{- with .Values.etcd.namespace }}
            {{- $_ := set $settings "etcd-listen" (printf "%s=[::]:2379" .) }}
            {{- end }}
            {{- if .Values.etcd.clientCertAuth }}
            {{- $_ := set $settings "etcd-client-cert-auth" true }}
            {{- end }}
            {{- $settings = mergeOverwrite $settings .Values.settings }}
            {{- if .Values.insecure }}
            {{- $_ := set $settings "insecure" true }}
            {{- end }}
            {{- if $hasClusterSecret }}
            {{- $_ := set $settings "host-names" (include "tetrarch.hostNames" .) }}
            {{- end }}
            {{- range $setting, $value := $settings }}
            {{- /* As text, a large number would get an exponent. */}}
            - {name: TETRARCH_{{ $setting | upper | replace "-" "_" }}, value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: TETRARCH_CA_FILE, value: /etc/tetrarch/ca.pem}
            {{- end }}
            {{- if .Values.tokens.adminSha256 }}
            # The node's certificate lets `kubectl exec` show the status, and read keys if there are scheduled backups.
            - {name: TETRARCH_CERT_FILE, value: "/etc/tetrarch/$(POD_NAME).pem"}
            - {name: TETRARCH_KEY_FILE, value: "/etc/tetrarch/$(POD_NAME)-key.pem"}
            {{- else if .Values.tokens.enabled }}
            - {name: TETRARCH_TOKEN_FILE, value: /etc/tetrarch/admin.token}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports: [{name: http, containerPort: 7101}, {name: etcd, containerPort: 2379}]
          # A node answers /livez from its start on, also while it reads its files and waits for others.
          startupProbe:
            httpGet: {path: /livez, port: http{{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: http{{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http{{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /etc/tetrarch, readOnly: true}
            {{- if $hasClusterSecret }}
            - {name: cluster-secret, mountPath: /etc/tetrarch-cluster, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce] # a block device or a local disk, not NFS
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
