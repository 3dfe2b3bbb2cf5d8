# docs/guides/kubernetes.md explains these values.

# For a parent chart's `condition: tetrarch.enabled`. This chart does not read it.
enabled: true
# All objects have the name of the release, or begin with it. nameOverride makes that RELEASE-NAME, and fullnameOverride
# replaces it. Choose them when you install: another name is another cluster, with new volumes.
nameOverride: ""
fullnameOverride: ""

image:
  # Required: no registry has the image yet. Build it, and push it to yours.
  repository: ""
  tag: "" # by default the chart's version
  pullPolicy: "" # by default that of Kubernetes
  pullSecrets: [] # names of Secrets

# The number of pods, at least 3. Helm refuses to lower it until the surplus nodes are removed from the cluster.
# With `helm template`, as in Argo CD, nothing checks that: set 0, which leaves the number to `kubectl scale`.
nodes: 3
# Added to the id of each pod that starts with an empty volume. Ids are never reused: raise it by 100 before you replace
# a volume, and before you scale up after scaling down. A new cluster needs 0.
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
  # The values of the label topology.kubernetes.io/region, for homes. With them, the zone of a pod is REGION/ZONE, the
  # pods spread evenly over the regions, and each region has the Service NAME-REGION. Needs Kubernetes 1.35.
  regions: []

# For the pods of the nodes and that of the hook.
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
dnsConfig: {}
priorityClassName: ""
serviceAccountName: "" # an existing one, for example with a role for the backup bucket
# Their fields replace those of the chart, which meet the Pod Security Standard `restricted`. runAsUser, runAsGroup and
# fsGroup are 7101.
podSecurityContext: {}
securityContext: {} # of the container
# Leaves out those three ids, as OpenShift demands. The platform must then assign a user and an fsGroup.
platformAssignsIds: false

# For the pods of the nodes.
affinity: {} # a podAntiAffinity replaces that of the chart
topologySpreadConstraints: [] # replace that of the chart
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

serviceAnnotations: {} # of the Service for clients
networkPolicy:
  # Admits only the nodes, the hook and the clients. Outgoing connections stay unrestricted.
  enabled: false
  # Entries of a NetworkPolicy's `from`, also for Prometheus. By default all pods of this Kubernetes namespace.
  clients: []

# The cluster requires TLS and tokens. Both derive from the key cluster.secret of this existing Secret. By default the
# chart creates NAME-cluster-secret once, and never changes or deletes it. With `helm template`, as in Argo CD, the chart
# cannot tell whether that Secret exists, so create it yourself.
clusterSecretName: ""
# With `true`, every pod that can reach the cluster can read and write all keys, unless `tokens` are enabled.
insecure: false

# The Secret whose files appear in /etc/tetrarch; by default it has the name of the StatefulSet.
secretName: ""
# `tls` and `tokens` are for separate keys and your own admin token, in place of the cluster secret. Enable both.
tls:
  # The Secret needs ca.pem, and for each pod POD.pem and POD-key.pem. Every pod can read all of these.
  enabled: false
tokens:
  enabled: false
  # The SHA-256 of the admin token, which is all that the nodes get. Without it, the Secret needs admin.token, and every
  # node can read that.
  adminSha256: ""
  # With adminSha256, the Secret with admin.token, which only the hook mounts; by default NAME-admin.
  adminSecretName: ""

backups:
  to: "" # such as s3://my-bucket/tetrarch
  every: 24h
  keep: 14
  credentialsSecret: "" # a Secret with environment variables, such as AWS_ACCESS_KEY_ID

etcd:
  # Serves this namespace through etcd's API at port 2379. Create it with `tetrarch ns create NAME --layout etcd`.
  namespace: ""
  # Accepts only clients with a certificate. Needs tls.enabled.
  clientCertAuth: false

monitoring:
  # A PodMonitor and a PrometheusRule, for the Prometheus Operator.
  # The Secret `secretName` needs ca.pem and monitor.token.
  enabled: false
  labels: {} # those by which your Prometheus selects them
  # A ConfigMap with the label grafana_dashboard, which Grafana's sidecar loads.
  dashboard: false

# Further settings of docs/reference/settings.md, such as `log-format: json`.
settings: {}
