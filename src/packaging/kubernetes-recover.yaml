# Builds a new cluster on the volume of the pod tetrarch-0, from the VolumeSnapshots tetrarch-0 to tetrarch-2.
# The steps are in docs/guides/kubernetes.md, "Recover from volume snapshots". They leave out a missing snapshot N by
# deleting its claim and the lines that have old-N, so keep each of those on a line of its own.
# Snapshot 0
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: old-tetrarch-0
  labels: {app: tetrarch-recover}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: tetrarch-0}
---
# Snapshot 1
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: old-tetrarch-1
  labels: {app: tetrarch-recover}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: tetrarch-1}
---
# Snapshot 2
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: old-tetrarch-2
  labels: {app: tetrarch-recover}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: tetrarch-2}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-tetrarch-0
  labels: {app: tetrarch}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: tetrarch-recover
  labels: {app: tetrarch-recover}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7101
        runAsGroup: 7101
        fsGroup: 7101
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: recover
          image: YOUR-REGISTRY/tetrarch:0.7.0
          # The first pod becomes node 1, whichever snapshots are left.
          args: [recover,
            --from, /old-0,
            --from, /old-1,
            --from, /old-2,
            --data-dir, /data, --node, "1", --yes]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: old-0, mountPath: /old-0}
            - {name: old-1, mountPath: /old-1}
            - {name: old-2, mountPath: /old-2}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: old-0, persistentVolumeClaim: {claimName: old-tetrarch-0}}
        - {name: old-1, persistentVolumeClaim: {claimName: old-tetrarch-1}}
        - {name: old-2, persistentVolumeClaim: {claimName: old-tetrarch-2}}
        - {name: data, persistentVolumeClaim: {claimName: data-tetrarch-0}}
        - {name: tmp, emptyDir: {}}
