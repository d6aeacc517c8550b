# Refuses node pods that could not replace the running ones. The controller records what those need. Helm deletes
# objects only after all updates have succeeded, so this also stops a rollback to a chart that lacks the policy.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-takeover
  annotations: {argocd.argoproj.io/sync-options: PruneLast=true}
spec: {policyName: holdfast-takeover, validationActions: [Deny]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-takeover
  annotations: {argocd.argoproj.io/sync-options: PruneLast=true}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [daemonsets], resourceNames: [holdfast-node, holdfast-compute]}
  matchConditions:
    - name: new-pods
      expression: request.namespace == "{{ .Release.Namespace }}" && object.spec.template != oldObject.spec.template
  variables:
    - name: level
      expression: oldObject.metadata.?annotations[?"csi.holdfast.internal/needs-feature-level"].orValue("0")
    - name: device
      expression: oldObject.metadata.?annotations[?"csi.holdfast.internal/needs-device"].orValue("")
  validations:
    # The charts up to 0.7 state no level.
    - expression: >-
        int(object.spec.template.metadata.?annotations[?"csi.holdfast.internal/feature-level"].orValue("7")) >= int(variables.level)
      messageExpression: >-
        "the nodes of this chart cannot run at the cluster's feature level " + variables.level + "; return to the newer chart"
    - expression: >-
        variables.device == "" || object.spec.template.spec.?volumes.orValue([]).exists(it, it.?hostPath.path.orValue("") == "/dev")
      messageExpression: >-
        "the new pods could not see the disk " + variables.device + "; keep node.devices, or first drain and remove every raw device"
