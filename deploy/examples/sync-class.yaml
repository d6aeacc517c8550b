# A class for applications that acknowledge writes without flushing them. Such writes would stay in
# the page cache and be lost in a power cut. With the sync mount option, each write is durable on
# the replicas when it returns. This makes small writes much slower.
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
