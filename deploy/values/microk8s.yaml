# Values for MicroK8s. They are rendered and validated in tests, but have not run on MicroK8s.

kubeletDir: /var/snap/microk8s/common/var/lib/kubelet
