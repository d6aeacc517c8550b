# Values for OpenShift. They are rendered and validated in tests, but have not run on OpenShift.
# The chart detects OpenShift and grants its service accounts the privileged security context
# constraint. With `helm template`, pass --api-versions security.openshift.io/v1.

seLinuxType: spc_t
seLinuxMount: true
nodeSelector:
  node-role.kubernetes.io/worker: ""
