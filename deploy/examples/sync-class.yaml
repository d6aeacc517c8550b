# For applications that answer without flushing. What they wrote would wait in the node's memory, where no storage can
# save it; mounted with sync, each write is on the replicas when it returns. Many small writes are much slower so.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-sync
provisioner: csi.holdfast.internal
parameters:
  replicas: "3"
  minReplicas: "2"
  local: "true"
  csi.storage.k8s.io/fstype: ext4
mountOptions: [sync]
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
