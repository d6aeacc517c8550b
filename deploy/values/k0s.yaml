# Values for k0s. They are rendered and validated in tests, but have not run on k0s.

# Change this if you pass --data-dir or --kubelet-root-dir to k0s.
kubeletDir: /var/lib/k0s/kubelet
