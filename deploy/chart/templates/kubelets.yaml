{{- if and .Values.node.selector (include "holdfast.restricted" .) }}
{{- $storage := `"csi.holdfast.internal/storage"` }}
{{- $isKubelet := `request.userInfo.username.startsWith("system:node:")` }}
{{- /* The labels of the selector that an update gives to a machine without storage. A single one counts, because an
administrator may add the others for another purpose. */}}
{{- $selector := toJson .Values.node.selector }}
{{- $gained := printf `%s.filter(key, !oldObject.metadata.?labels[?%s].hasValue() &&
        object.metadata.?labels[?key] == %s[?key] && oldObject.metadata.?labels[?key] != %s[?key])` $selector $storage $selector $selector }}
{{- $labels := list }}
{{- range $key, $value := .Values.node.selector }}
{{- $labels = append $labels (print $key "=" $value) }}
{{- end }}
# A kubelet could otherwise make its machine look like a storage machine, and so get a pod with the cluster's secrets.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: holdfast-kubelets}
spec: {policyName: holdfast-kubelets, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: holdfast-kubelets}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [nodes, nodes/status]}
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  matchConditions:
    - name: kubelets
      expression: {{ $isKubelet }}
  validations:
    - expression: >-
        request.operation == "CREATE" ? !object.metadata.?labels[?{{ $storage }}].hasValue() :
        object.metadata.?labels[?{{ $storage }}] == oldObject.metadata.?labels[?{{ $storage }}]
      message: a kubelet may not change the label with which Holdfast marks its storage machines
    - expression: >-
        request.operation == "CREATE" || {{ $gained }} == []
      messageExpression: >-
        "a kubelet may not give its machine a label of Holdfast's node.selector; remove it from the machine's configuration, " +
        "or make this a storage machine with: kubectl label --overwrite node " + request.name + " {{ join " " $labels }}"
    - expression: >-
        request.kind.kind != "Pod" || object.metadata.?labels[?"app.kubernetes.io/name"].orValue("") != "holdfast"
      message: a kubelet may not create pods with Holdfast's labels
{{- $version := "" }}
{{- range list "admissionregistration.k8s.io/v1beta1" "admissionregistration.k8s.io/v1" }}
{{- if $.Capabilities.APIVersions.Has (print . "/MutatingAdmissionPolicy") }}
{{- $version = . }}
{{- end }}
{{- end }}
{{- with $version }}
---
# Talos and k3s send their configured labels with the kubelet's credentials, in one update with a cordon or with
# annotations that the machine needs. This policy takes the forbidden labels out, so that the rest is accepted.
apiVersion: {{ . }}
kind: MutatingAdmissionPolicyBinding
metadata: {name: holdfast-kubelets}
spec: {policyName: holdfast-kubelets}
---
apiVersion: {{ . }}
kind: MutatingAdmissionPolicy
metadata: {name: holdfast-kubelets}
spec:
  # The validating policy still denies what this one has missed.
  failurePolicy: Ignore
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes, nodes/status]}]
  matchConditions:
    - name: kubelets
      expression: {{ $isKubelet }}
    - name: gains-labels
      expression: >-
        {{ $gained }} != []
  mutations:
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          {{ $gained | replace "\n" "\n  " }}.map(key,
          oldObject.metadata.?labels[?key].hasValue() ?
          JSONPatch{op: "replace", path: "/metadata/labels/" + jsonpatch.escapeKey(key), value: oldObject.metadata.labels[key]} :
          JSONPatch{op: "remove", path: "/metadata/labels/" + jsonpatch.escapeKey(key)})
{{- end }}
{{- end }}
