image:
  # A released chart names the registry to which it was pushed. The chart in a checkout requires this value.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The machines that can use volumes.
nodeSelector:
  kubernetes.io/os: linux
tolerations: []
kubeletDir: /var/lib/kubelet
# The kubelet's podLogsDir, in which `devices.restartPods` finds the names of a machine's pods.
podLogsDir: /var/log/pods
# The SELinux type of the unprivileged containers that use host paths. "" keeps the runtime's type.
seLinuxType: spc_t
# Lets the kubelet label a volume with a mount option instead of relabelling each file. Every machine must have SELinux
# enabled. auto: on OpenShift. true and false override that.
seLinuxMount: auto

# When the cluster's feature level rises after an upgrade, which rules out a rollback. auto: with the last node.
# manual: on `holdfast cluster raise-level`.
featureLevel: auto

node:
  # The labels of the machines that keep replicas. The others run compute nodes. {}: all machines keep replicas.
  selector: {}
  # Devices, tags and zones for groups of storage nodes, by name. See docs/kubernetes-nodes.md.
  pools: {}
  # The subnet of a second interface of the pods, such as 10.10.0.0/16, which then carries the traffic between nodes.
  replicationSubnet: ""
  # The host directory for the node's identity and, unless `devices` is set, for its replicas.
  dir: /var/lib/holdfast
  # Glob patterns for raw devices, such as /dev/disk/by-id/nvme-Samsung*. The node formats empty
  # devices, and refuses to start if one has foreign data. Setting this makes the node's container
  # privileged.
  devices: []
  # Data plane threads of each node. 0: one for each disk or part, within the pod's limits on CPUs and memory. Raise the CPU
  # request along with it.
  shards: 0
  # Kept for earlier installations. Use `settings.disk_shards` instead.
  diskParts: 1
  # The limit of each disk's map cache. 0: the disks share a sixteenth of the pod's memory limit, or else of the
  # machine's memory. A TiB of data has 1.4 GiB of maps, so raise the memory request as the data grows.
  mapCacheMiB: 0
  # Installs and uses a seccomp profile that allows io_uring. false: the runtime's default, and slower I/O by threads.
  ioUring: true
  # Grants SYS_RESOURCE, with which a node protects itself against memory pressure. Set false only if the container
  # runtime lacks that capability. See docs/devices.md.
  protectMemory: true
  # Starts a node's new pod before the old one stops, which shortens the pause of its volumes. The machine then needs
  # room for both pods' requests, or Kubernetes preempts other pods.
  standby: true
  # Serves NVMe/TCP on port 4420 of each pod. Keep this on while any device of the kind nvme exists.
  nvme: false
  # Node settings from docs/configuration.md, such as `replace_after: 30m`.
  settings: {}
  # These give the nodes a cloud identity for backup targets: see docs/kubernetes-backups.md.
  serviceAccountAnnotations: {}
  podAnnotations: {}
  podLabels: {}
  # Further variables of the node's container, such as `{name: AWS_REGION, value: eu-west-1}`.
  env: []
  # The chart sets no limits, because a throttled or killed node stalls every volume that it serves.
  # Backups and restores need further memory: see docs/kubernetes-backups.md.
  resources:
    requests: {cpu: 500m, memory: 512Mi}

# The nodes on the machines that `node.selector` leaves out. Their other settings are those of `node`.
compute:
  # Whether these nodes can reach only their own volumes: true, false or auto. With auto, `helm install` restricts
  # them, and an upgrade changes nothing. Argo CD and `helm template` need true. See docs/restricted-nodes.md.
  restricted: auto
  resources:
    requests: {cpu: 100m, memory: 256Mi}

devices:
  # The kind of new devices: auto, nbd, nbd-direct, nvme, ublk or fuse. See docs/devices.md.
  kind: auto
  # Deletes the pods whose device has failed permanently, so that their controllers replace them.
  restartPods: true
  # Each mounted file system is trimmed at this interval, which frees the space of deleted files. never turns that off.
  trimEvery: 7d
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# NFS servers for ReadWriteMany file systems. Their pods start when the first such claim is used. See docs/shares.md.
shares:
  enabled: true
  image:
    # The repository of the servers' image. Default: image.repository with the suffix -share.
    repository: ""
    # Default: image.tag.
    tag: ""
  # A node that is cut off for longer loses its locks. After a failover, the others wait this long for a dead one.
  leaseSeconds: 12
  resources:
    requests: {cpu: 50m, memory: 128Mi}

# The resources of each remaining container. With this memory request and no limit, the provisioner requests 160Mi,
# and the attacher, the resizer and the snapshotter 112Mi each. A memory limit applies to them too, and the provisioner
# needs 148Mi for 2,000 claims.
resources:
  requests: {cpu: 10m, memory: 80Mi}

controller:
  replicas: 2
  # pods, out-of-service, out-of-service-always or leave: see docs/kubernetes-failures.md.
  lostNodes: pods
  goneAfter: 7s
  # A node whose Node object or data has been gone for this long is removed, once its volumes are safe without it.
  # Its machine joins as a new node if it returns. never: only an operator removes nodes.
  # An idle compute node is forgotten after the same time, and can always return.
  forgetAfter: 2m

# A drain waits until the volumes on its machine and the metadata group can bear the loss of that machine.
# false removes all disruption budgets, which a cluster of one or two machines needs in order to be drained.
guard:
  enabled: true

# How long the volume of a deleted claim can be undeleted, such as 7d, or none. "": a new cluster starts with 24h, and an
# existing one keeps its setting, which is none after an upgrade from 0.7. See docs/trash.md.
trash: ""

# A new cluster uses TLS and tokens from its start. This never changes an existing cluster.
secure: true
# Your own Secret with the tokens `viewer` and `join`. If it is set, `secure` has no effect and the
# nodes do not manage tokens. See docs/kubernetes-security.md.
tokenSecret: ""

# The sources of the wrapping key, for classes with `encryption: holdfast`. See docs/kubernetes-volumes.md.
encryption:
  # Your Secret whose entry `keys` has one key on each line. The first key wraps.
  secret: ""
  vault:
    # A key of the transit engine: https://HOST:8200/v1/transit/keys/NAME.
    url: ""
    # Your Secret with the entry `token`.
    tokenSecret: ""
    # Instead of tokenSecret, a file that Vault's agent keeps in the node's container: see deploy/values/vault.yaml.
    tokenFile: ""
    # Your Secret with the entry `ca.crt`. Default: the public certificate authorities.
    caSecret: ""
    namespace: ""
  # The source that wraps if both are set: vault or secret. The other one only unwraps.
  primary: vault

# Only Holdfast's own pods may reach the nodes. A cluster that is not secure has no other protection.
networkPolicy:
  enabled: true
  # Further peers that may reach the management API, which also serves /metrics.
  apiFrom: []
  # Adds the policies that Holdfast needs in a namespace that denies all traffic. See docs/kubernetes-tools.md.
  defaultDeny: false
  # With defaultDeny, the egress rules for DNS, the API server and backup targets.
  # Default: the ports 53, 443, 6443, 8443 and 16443 at any address.
  egress: []

# See docs/monitoring.md. The first two need the Prometheus Operator, and `labels` that your Prometheus selects.
monitoring:
  serviceMonitor:
    enabled: false
    labels: {}
    interval: 30s
    # Scrapes every series of idle volumes too.
    full: false
    # auto: with TLS and the viewer token if `secure` or `tokenSecret` is set. true and false override that.
    tls: auto
    # Prometheus's pods, which the NetworkPolicy then admits to the management API.
    from:
      - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
        podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}
  prometheusRule:
    enabled: false
    labels: {}
    # Where you publish docs/runbook.md. Default: its path in the Debian package.
    runbookUrl: ""
    # Names of alerts to leave out.
    disabled: []
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# Buckets for backups, by name. deploy/values/backups.yaml is an example, and docs/kubernetes-backups.md lists the fields.
backupTargets: {}

# StorageClasses by name. `holdfast: null` omits this one. docs/kubernetes-volumes.md lists the parameters.
storageClasses:
  holdfast:
    default: false
    reclaimPolicy: Delete
    mountOptions: []
    parameters:
      replicas: "3"
      # auto: 2 with three or more replicas, and otherwise 1, so that a reboot does not stall writes.
      minReplicas: auto
      local: "true"
      csi.storage.k8s.io/fstype: ext4

# auto: on if the cluster has the CRDs when Helm runs. true and false override that. See docs/kubernetes-snapshots.md.
snapshots:
  enabled: auto
  groups: auto
  # A VolumeSnapshotClass and a VolumeGroupSnapshotClass of each name. A default applies to Holdfast's volumes only.
  # With `target: NAME`, a class's snapshots are backups in that target, and it has no group class.
  # With `velero: true`, Velero prefers a class to the default one.
  classes:
    holdfast:
      default: true
      deletionPolicy: Delete
  # Changed block tracking for backup applications. Needs the SnapshotMetadataService CRD: see docs/kubernetes-snapshots.md.
  metadata:
    enabled: false
    # Your Secret with the sidecar's tls.crt and tls.key, for the name holdfast-snapshot-metadata.NAMESPACE.svc.
    tlsSecret: holdfast-snapshot-metadata
    # The PEM certificate with which clients verify it. Required.
    caCert: ""

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  snapshotMetadata: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.0.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.0
