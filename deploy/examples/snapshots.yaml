# Snapshots the volume of postgresql.yaml while the database runs, and makes two copies of it.
# The cluster needs the snapshot CRDs and controller: see docs/kubernetes-snapshots.md.
#   kubectl apply -f snapshots.yaml
# Each claim stays pending until a pod uses it. A StatefulSet that is named postgresql-restored or
# postgresql-clone, and is otherwise like that in postgresql.yaml, finds its claim by name.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: postgresql
spec:
  volumeSnapshotClassName: holdfast
  source: {persistentVolumeClaimName: data-postgresql-0}
---
# The data of the snapshot, on a larger volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-postgresql-restored-0
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 4Gi}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: postgresql}
---
# The data that the original claim has when this claim's first pod is scheduled.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-postgresql-clone-0
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 2Gi}
  dataSource: {kind: PersistentVolumeClaim, name: data-postgresql-0}
