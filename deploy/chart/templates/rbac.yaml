{{- /* A role's binding, and the role up to its rules. Takes the root, an account, and a namespace or "" for all. */}}
{{- define "holdfast.grant" }}
{{- $name := printf "holdfast-%s" (index . 1) }}
{{- $kind := empty (last .) | ternary "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {name: {{ $name }}{{ with last . }}, namespace: {{ quote . }}{{ end }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ (first .).Release.Namespace | quote }}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {name: {{ $name }}{{ with last . }}, namespace: {{ quote . }}{{ end }}}
rules:
{{- end }}
{{- $lost := ne .Values.controller.lostNodes "leave" }}
{{- range list "node" "controller" }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list $ .) | nindent 2 }}
  {{- if and (eq . "node") $.Values.node.serviceAccountAnnotations }}
  annotations: {{ toJson $.Values.node.serviceAccountAnnotations }}
  {{- end }}
{{- end }}

{{- include "holdfast.grant" (list . "node" "") }}
  - {apiGroups: [""], resources: [nodes], verbs: [get]}

{{- include "holdfast.grant" (list . "node" .Release.Namespace) }}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-founder], verbs: [get, update]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [holdfast-node], verbs: [get]}
{{- if not .Values.tokenSecret }}
  - {apiGroups: [""], resources: [secrets], resourceNames: [holdfast-managed-tokens], verbs: [get, update]}
{{- end }}

{{- include "holdfast.grant" (list . "controller" "") }}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [get, list, watch, patch]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments/status], verbs: [patch]}
{{- if include "holdfast.snapshots" . }}
  # The provisioner puts a finalizer on a snapshot while it restores it.
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents/status], verbs: [update, patch]}
{{- end }}
{{- if include "holdfast.groupSnapshots" . }}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotclasses], verbs: [get, list, watch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshotcontents/status], verbs: [update, patch]}
{{- end }}
{{- if include "holdfast.snapshotMetadata" . }}
  # The sidecar authenticates each backup application, and checks that it may read the snapshot.
  - {apiGroups: [cbt.storage.k8s.io], resources: [snapshotmetadataservices], verbs: [get, list, watch]}
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
  - {apiGroups: [authorization.k8s.io], resources: [subjectaccessreviews], verbs: [create]}
{{- end }}
  # Taints of lost nodes, annotations for autoscalers, and the labels that place the pods of nodes and shares.
  - {apiGroups: [""], resources: [nodes], verbs: [patch]}
{{- if $lost }}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, delete]}
  - {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [delete]}

{{- include "holdfast.grant" (list . "controller" "kube-node-lease") }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, watch]}
{{- end }}

{{- include "holdfast.grant" (list . "controller" .Release.Namespace) }}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
  - {apiGroups: [storage.k8s.io], resources: [csistoragecapacities], verbs: [get, list, watch, create, update, delete]}
  # The provisioner looks up the owner of those objects.
  - {apiGroups: [apps], resources: [replicasets], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [get, list, delete]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-founder], verbs: [get, update]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [holdfast-node], verbs: [get]}
  - {apiGroups: [apps], resources: [daemonsets/status], resourceNames: [holdfast-node, holdfast-compute], verbs: [get, patch]}
  - {apiGroups: [apps], resources: [deployments], resourceNames: [holdfast-controller, holdfast-guard], verbs: [get]}
{{- if and .Values.node.selector (include "holdfast.restricted" .) }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-restricted], verbs: [get, patch, update]}
{{- end }}
{{- if .Values.guard.enabled }}
  - {apiGroups: [apps], resources: [deployments/scale], resourceNames: [holdfast-guard], verbs: [patch]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], resourceNames: [holdfast-guard, holdfast-guard-open], verbs: [get, patch]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [create]}
  - {apiGroups: [""], resources: [pods], verbs: [patch]}
{{- end }}
{{- if include "holdfast.shares" . }}
  - {apiGroups: [""], resources: [services], verbs: [get, list, create, patch, delete]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-share-clients], verbs: [get]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, create, update, delete]}
  {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  # OpenShift requires this of whoever puts a pod's address into an EndpointSlice.
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices/restricted], verbs: [create]}
  {{- end }}
{{- end }}
