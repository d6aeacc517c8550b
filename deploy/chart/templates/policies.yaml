{{- /* RBAC cannot limit an account to some fields or to its own machine, so these policies do.
Takes the root, the policy's name, an account, an API group, operations and resources. */}}
{{- define "holdfast.policy" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: holdfast-{{ index . 1 }}}
spec: {policyName: holdfast-{{ index . 1 }}, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: holdfast-{{ index . 1 }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [{{ index . 3 | quote }}], apiVersions: [v1], operations: [{{ index . 4 }}], resources: [{{ index . 5 }}]}]
  matchConditions:
    - name: holdfast-{{ index . 2 }}
      expression: request.userInfo.username == "system:serviceaccount:{{ (first .).Release.Namespace }}:holdfast-{{ index . 2 }}"
{{- end }}

{{- /* The keys that differ between the old and the new object in the map at this path. */}}
{{- define "holdfast.changed" }}
{{- $new := printf "dyn(object).%s.orValue({})" . }}
{{- $old := printf "dyn(oldObject).%s.orValue({})" . -}}
({{ $new }}.filter(key, !(key in {{ $old }})) + {{ $old }}.filter(key, !(key in {{ $new }}) || {{ $new }}[key] != {{ $old }}[key]))
{{- end }}
{{- $machines := `request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([])` }}
{{- $pods := `request.userInfo.?extra[?"authentication.kubernetes.io/pod-name"].orValue([])` }}
{{- /* An owner that does not exist would make Kubernetes delete the object. */}}
{{- $sameOwners := "object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences && object.metadata.?finalizers == oldObject.metadata.?finalizers" }}

{{- include "holdfast.policy" (list . "node" "node" "" "UPDATE" "configmaps, secrets") }}
  validations:
    - expression: >-
        !{{ $pods }}.exists(pod, pod.startsWith("holdfast-compute-"))
      message: a compute node may change nothing
    - expression: {{ $sameOwners }} && !has(dyn(object).immutable)
      message: holdfast-node may change only data
    # Only an administrator can create a token that names no machine.
    - expression: >-
        request.kind.kind == "Secret" || {{ include "holdfast.changed" "?data" }}.all(key,
        ["machine.", "empty."].exists(prefix, key.startsWith(prefix) && {{ $machines }}.all(name, key == prefix + name)) ||
        !oldObject.?data.founder.hasValue() && (key in ["founder", "secure", "trash"] || key.startsWith("empty.") && !(key in object.data)))
      message: holdfast-node may report only on its own machine

{{- include "holdfast.policy" (list . "driver" "driver" "" "UPDATE" "nodes/status") }}
  validations:
    - expression: request.name in {{ $machines }}
      message: holdfast-driver may change only the status of its own node
    - expression: >-
        object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?annotations == oldObject.metadata.?annotations && {{ $sameOwners }}
      message: holdfast-driver may not change the metadata of a node

{{- include "holdfast.policy" (list . "share-clients" "driver" "" "UPDATE" "configmaps") }}
  validations:
    - expression: >-
        {{ $sameOwners }} && !has(object.immutable) &&
        {{ include "holdfast.changed" "?data" }}.all(key, {{ $machines }}.all(name, key == name))
      message: holdfast-driver may publish only the addresses of its own machine

{{- include "holdfast.policy" (list . "devices" "devices" "" "DELETE" "pods") }}
  validations:
    - expression: oldObject.spec.nodeName in {{ $machines }}
      message: holdfast-devices may delete only pods on its own node

{{- include "holdfast.policy" (list . "guard" "controller" "" "UPDATE" "pods") }}
  validations:
    - expression: >-
        [object, oldObject].all(pod, pod.metadata.labels["app.kubernetes.io/component"] == "guard") &&
        object.spec == oldObject.spec
      message: holdfast-controller may change only the metadata of guard pods

{{- include "holdfast.policy" (list . "controller-pods" "controller" "" "DELETE" "pods") }}
  validations:
    - expression: >-
        oldObject.metadata.?labels[?"app.kubernetes.io/name"].orValue("") == "holdfast" ||
        oldObject.spec.?volumes.orValue([]).exists(it, has(it.persistentVolumeClaim) || has(it.ephemeral))
      message: holdfast-controller may delete only Holdfast's pods and pods with claims

{{- $ours := `it.key == "csi.holdfast.internal/lost" && it.effect == "NoSchedule"` }}
{{- $evicts := `it.key == "node.kubernetes.io/out-of-service" && it.?value.orValue("") == "holdfast"` }}
{{- include "holdfast.policy" (list . "controller-nodes" "controller" "" "UPDATE" "nodes, nodes/status") }}
  validations:
    - expression: >-
        {{ $sameOwners }} &&
        ({{ include "holdfast.changed" "metadata.?labels" }} + {{ include "holdfast.changed" "metadata.?annotations" }}).all(key,
        key.startsWith("csi.holdfast.internal/") || key == "cluster-autoscaler.kubernetes.io/scale-down-disabled")
      message: holdfast-controller may change only its own labels and annotations
    - expression: >-
        {{- range list "unschedulable" "providerID" "podCIDRs" }}
        object.spec.?{{ . }} == oldObject.spec.?{{ . }} &&
        {{- end }}
        {{- range list "addresses" "conditions" "capacity" "allocatable" "daemonEndpoints" "volumesAttached" }}
        dyn(object).status.?{{ . }} == dyn(oldObject).status.?{{ . }} &&
        {{- end }}
        oldObject.spec.?taints.orValue([]).all(it, {{ $ours }} || {{ $evicts }} || it in object.spec.?taints.orValue([])) &&
        object.spec.?taints.orValue([]).all(it, {{ $ours }} ||
        {{- if hasPrefix "out-of-service" .Values.controller.lostNodes }} {{ $evicts }} ||{{ end }} it in oldObject.spec.?taints.orValue([]))
      message: holdfast-controller may change only its own taints and the volumes in use

{{- include "holdfast.policy" (list . "controller-needs" "controller" "apps" "UPDATE" "daemonsets/status") }}
  validations:
    - expression: >-
        {{ $sameOwners }} && object.metadata.?labels == oldObject.metadata.?labels && object.status == oldObject.status &&
        {{ include "holdfast.changed" "metadata.?annotations" }}.all(key, key.startsWith("csi.holdfast.internal/needs-"))
      message: holdfast-controller may only record what the nodes need

{{- include "holdfast.policy" (list . "controller-volumes" "controller" "" "CREATE, UPDATE, DELETE" "persistentvolumes") }}
  validations:
    - expression: '(object == null ? oldObject : object).spec.?csi.driver.orValue("") == "csi.holdfast.internal"'
      message: holdfast-controller may change only Holdfast's volumes

{{- include "holdfast.policy" (list . "controller-attachments" "controller" "storage.k8s.io" "UPDATE, DELETE" "volumeattachments, volumeattachments/status") }}
  validations:
    - expression: oldObject.spec.attacher == "csi.holdfast.internal"
      message: holdfast-controller may change only Holdfast's attachments
