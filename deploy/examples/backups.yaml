# Gives postgresql.yaml a protected volume, backs it up, and restores the backup to a second claim.
# It needs the classes of ../values/backups.yaml, and the snapshot CRDs and controller.
#   kubectl apply -f backups.yaml -l step=claim     # before postgresql.yaml, which adopts the claim by its name
#   kubectl apply -f backups.yaml -l step=backup    # when the database has data
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-postgresql-0
  labels: {step: claim}
spec:
  storageClassName: holdfast-protected
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 2Gi}
---
# It is ready to use when the upload is complete.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: postgresql-backup
  labels: {step: backup}
spec:
  volumeSnapshotClassName: holdfast-offsite
  source: {persistentVolumeClaimName: data-postgresql-0}
---
# The data of the backup, on a larger volume, for a StatefulSet that is named postgresql-restored.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-postgresql-restored-0
  labels: {step: backup}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 4Gi}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: postgresql-backup}
