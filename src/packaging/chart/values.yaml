# docs/guides/helm.md explains these values.

image:
  # Required: no registry has the image yet. Build it, and push it to yours.
  repository: ""
  tag: "" # by default the chart's version
  pullSecrets: [] # names of Secrets

# The number of pods, at least 3. Helm refuses to lower it until the surplus nodes are removed from the cluster.
# With `helm template`, as in Argo CD, nothing checks that: set 0, which leaves the number to `kubectl scale`.
nodes: 3
# Added to the id of each pod that starts with an empty volume. Ids are never reused: raise it by 100 before you replace
# a volume, and before you scale up after scaling down.
nodeIdOffset: 0
# The replication factor of a new cluster. Change it later with `tetrarch cluster set`.
replicationFactor: 3

# Kubernetes cannot change these after the installation.
storage:
  size: 20Gi
  className: "" # by default that of the Kubernetes cluster; block devices or local disks, not NFS

resources:
  requests: {cpu: 500m, memory: 512Mi}
# For request bodies, results and unsent events: about a quarter of the requested memory.
memoryBudgetMib: 128

zones:
  # With `true`, a pod stays pending rather than share a machine with another or make the zones uneven.
  required: false
  # The zone of all pods, in place of the label topology.kubernetes.io/zone.
  name: ""
nodeSelector: {}
tolerations: []
serviceAccountName: "" # an existing one, for example with a role for the backup bucket

# The Secret whose files appear in /etc/tetrarch; by default it has the name of the release.
secretName: ""
tls:
  # The Secret needs ca.pem, and for each pod POD.pem and POD-key.pem.
  enabled: false
tokens:
  # Requires a token for every request. Needs TLS, and admin.token in the Secret.
  enabled: false

backups:
  to: "" # such as s3://my-bucket/tetrarch
  every: 24h
  keep: 14
  credentialsSecret: "" # a Secret with environment variables, such as AWS_ACCESS_KEY_ID

etcd:
  # Serves this namespace through etcd's API at port 2379. Create it with `tetrarch ns create NAME --layout etcd`.
  namespace: ""
  # Accepts only clients with a certificate. Needs TLS.
  clientCertAuth: false

monitoring:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator. With tokens, the Secret needs monitor.token.
  enabled: false
  labels: {} # those by which your Prometheus selects them
  # A ConfigMap with the label grafana_dashboard, which Grafana's sidecar loads.
  dashboard: false

# Further settings of docs/reference/settings.md, such as `log-format: json`.
settings: {}
