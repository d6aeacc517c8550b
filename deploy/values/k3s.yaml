# Values for k3s. They are rendered and validated in tests, but have not run on k3s.

# k3s uses the standard directory. Change this if you pass --kubelet-arg=root-dir.
kubeletDir: /var/lib/kubelet
storageClasses:
  holdfast:
    # k3s ships local-path as its default class. Disable that before you make this one the default.
    default: false
