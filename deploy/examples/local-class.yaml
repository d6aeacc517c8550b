# For applications that replicate by themselves. A volume has one replica, which follows its pod to another node.
# While the replica's node is down, the volume is unavailable. If its disk is lost, so is the data. See README.md.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-local
provisioner: csi.holdfast.internal
parameters:
  replicas: "1"
  minReplicas: "1"
  local: "true"
  csi.storage.k8s.io/fstype: ext4
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
