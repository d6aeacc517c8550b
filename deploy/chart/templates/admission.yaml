# GKE admits pods with these priority classes only in namespaces that have a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata: {{- include "holdfast.metadata" (list . "critical-pods") | nindent 2 }}
spec:
  hard: {pods: "100k"}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
---
# OpenShift admits host paths, privileged containers and fixed user ids only under this constraint.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "holdfast.metadata" (list . "privileged") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects:
  {{- range list "holdfast-node" "holdfast-controller" "holdfast-devices" "holdfast-driver" "holdfast-shares" "holdfast-restricted" "default" }}
  - {kind: ServiceAccount, name: {{ . }}, namespace: {{ quote $.Release.Namespace }}}
  {{- end }}
{{- end }}
