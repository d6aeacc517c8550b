{{- range $name, $class := .Values.storageClasses }}
{{- if kindIs "map" $class }}
---
# The provisioner reports capacity only for nodes whose driver has registered. The cluster autoscaler also needs some
# for the node that it considers adding to an empty group, which has only the labels of that group.
apiVersion: storage.k8s.io/v1
kind: CSIStorageCapacity
metadata: {name: {{ printf "new-nodes-%s" $name | quote }}, namespace: {{ quote $.Release.Namespace }}}
storageClassName: {{ quote $name }}
nodeTopology:
  matchLabels: {csi.holdfast.internal/serves: "true"}
  matchExpressions: [{key: csi.holdfast.internal/node, operator: DoesNotExist}]
# The driver reports the same limit, because volumes are thinly provisioned.
maximumVolumeSize: 64Ti
{{- end }}
{{- end }}
