# Values for Talos. They are rendered and validated in tests, but have not run on Talos.
#
# Talos lets no pod load a kernel module, and without nbd, volumes fall back to slower FUSE devices.
# devices.kind=ublk needs ublk_drv. Add them to each machine's configuration:
#
#   machine: {kernel: {modules: [{name: nbd}, {name: ublk_drv}]}}

node:
  # Create a user volume named holdfast on each machine (Talos 1.10 or later). The default directory
  # is on the EPHEMERAL partition, which a reset wipes.
  dir: /var/mnt/holdfast
# Talos has an SELinux policy of its own, which is not based on container-selinux.
seLinuxType: ""
