# A cluster of three or more nodes. Read docs/guides/kubernetes.md first. manifest.sh generates it from the Helm chart.
#
# A new cluster, which requires TLS and tokens:
#   tetrarch secret create cluster.secret
#   kubectl create secret generic tetrarch-cluster-secret --from-file=cluster.secret
#   kubectl apply -f kubernetes.yaml
#   kubectl scale statefulset tetrarch --replicas=3
# Do not apply it to a cluster without that Secret: see "Secure an open cluster" in the guide.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tetrarch
  labels: {app: tetrarch}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: tetrarch}}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: tetrarch-defaults
  labels: {app: tetrarch}
data:
  NODE_ID_OFFSET: "0" # the optional ConfigMap tetrarch-ids overrides it
  TETRARCH_ZONE: "" # the optional ConfigMap tetrarch-settings overrides it
  # Before the first pod creates a cluster, it asks those of these pods that exist whether they belong to one.
  TETRARCH_FOUNDING_PROBE: "https://tetrarch-3.tetrarch-nodes:7101,https://tetrarch-4.tetrarch-nodes:7101,https://tetrarch-5.tetrarch-nodes:7101,https://tetrarch-6.tetrarch-nodes:7101"
---
apiVersion: v1
kind: Service
metadata:
  name: tetrarch-nodes
  labels: {app: tetrarch}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before any is ready
  selector: {app: tetrarch}
  ports: [{name: http, port: 7101, appProtocol: tcp}] # nodes upgrade HTTP connections to a protocol of their own
---
apiVersion: v1
kind: Service
metadata:
  name: tetrarch # for clients: only nodes that are ready
  labels: {app: tetrarch}
spec:
  selector: {app: tetrarch}
  ports: [{name: http, port: 7101, appProtocol: https}]
---
apiVersion: v1
kind: Service
metadata:
  name: tetrarch-etcd # for clients of etcd. Nothing listens until the pods have TETRARCH_ETCD_LISTEN
  labels: {app: tetrarch}
spec:
  selector: {app: tetrarch}
  ports: [{name: etcd, port: 2379, appProtocol: https}] # both gRPC and HTTP/1.1
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tetrarch
  labels: {app: tetrarch}
spec:
  serviceName: tetrarch-nodes
  # No `replicas`: each `kubectl apply` would set it again, and stop the pods that `kubectl scale` has added.
  # Necessary: the founding members wait for each other. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: tetrarch}}
  template:
    metadata:
      labels:
        app: tetrarch
    spec:
      enableServiceLinks: false # its environment variables would begin with TETRARCH_, as the settings do
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 7101
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 7101
        runAsNonRoot: true
        runAsUser: 7101
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - {name: tmp, emptyDir: {}}
        # A node refuses secrets with the default mode, 0644.
        - name: cluster-secret
          secret: {secretName: tetrarch-cluster-secret, defaultMode: 288} # 0440
        # Further tokens and keys.
        - name: secrets
          secret: {secretName: tetrarch, optional: true, defaultMode: 288}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app: tetrarch}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: tetrarch}}
      containers:
        - name: tetrarch
          image: YOUR-REGISTRY/tetrarch:0.7.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          # A zone from a ConfigMap takes precedence over that of the machine. An empty flag counts as absent.
          args: [serve, "--zone=$(CONFIGURED_ZONE)", --create-secret=false]
          # A pod reads these when it starts, so a change restarts no pod. The later one takes precedence.
          envFrom:
            - configMapRef: {name: tetrarch-defaults}
            - configMapRef: {name: tetrarch-settings, optional: true}
            - configMapRef: {name: tetrarch-ids, optional: true}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CONFIGURED_ZONE, value: "$(TETRARCH_ZONE)"} # must precede the next entry, which replaces the variable
            # From 1.35 on, Kubernetes copies this label from the pod's machine.
            - name: TETRARCH_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Node 1 is the pod tetrarch-0, and so on. A volume that belongs to a node keeps its id.
            - {name: TETRARCH_NODE, value: "from-hostname+$(NODE_ID_OFFSET)"}
            - {name: TETRARCH_DATA_DIR, value: /data}
            - {name: TETRARCH_LISTEN, value: "[::]:7101"} # IPv4 and IPv6
            - {name: TETRARCH_ADVERTISE, value: "$(POD_NAME).tetrarch-nodes:7101"}
            # A quarter of the memory that is requested below. With a limit on memory, that is the default.
            - {name: TETRARCH_MEMORY_BUDGET_MIB, value: "128"}
            # These three create the cluster. Keep the list when you scale: all other pods join.
            - name: TETRARCH_FOUNDERS
              value: "1=tetrarch-0.tetrarch-nodes:7101,2=tetrarch-1.tetrarch-nodes:7101,3=tetrarch-2.tetrarch-nodes:7101"
            - name: TETRARCH_JOIN
              value: "https://tetrarch-0.tetrarch-nodes:7101,https://tetrarch-1.tetrarch-nodes:7101,https://tetrarch-2.tetrarch-nodes:7101"
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: TETRARCH_ENDPOINTS, value: "https://$(POD_NAME).tetrarch-nodes:7101"} # for `kubectl exec`
            - {name: TETRARCH_SECRET_FILE, value: /etc/tetrarch-cluster/cluster.secret} # which so acts as the user admin
            - {name: TETRARCH_CLUSTER_SECRET_FILE, value: "/etc/tetrarch-cluster/cluster.secret"}
            - {name: TETRARCH_HOST_NAMES, value: "tetrarch,tetrarch.$(POD_NAMESPACE),tetrarch.$(POD_NAMESPACE).svc,tetrarch.$(POD_NAMESPACE).svc.cluster.local,tetrarch-etcd,tetrarch-etcd.$(POD_NAMESPACE),tetrarch-etcd.$(POD_NAMESPACE).svc,tetrarch-etcd.$(POD_NAMESPACE).svc.cluster.local,$(POD_NAME).tetrarch-nodes,$(POD_NAME).tetrarch-nodes.$(POD_NAMESPACE),$(POD_NAME).tetrarch-nodes.$(POD_NAMESPACE).svc,$(POD_NAME).tetrarch-nodes.$(POD_NAMESPACE).svc.cluster.local"}
          ports: [{name: http, containerPort: 7101}, {name: etcd, containerPort: 2379}]
          # A node answers /livez from its start on, also while it reads its files and waits for others.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /etc/tetrarch, readOnly: true}
            - {name: cluster-secret, mountPath: /etc/tetrarch-cluster, readOnly: true}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce] # a block device or a local disk, not NFS
        resources: {requests: {storage: 20Gi}}
