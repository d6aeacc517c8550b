{{- if include "holdfast.restricted" . }}
# Each restricted node asks here for its token. This object also records the choice of `compute.restricted: auto`.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "holdfast.metadata" (list . "restricted") | nindent 2 }}
{{- if .Values.node.selector }}
{{- if eq (toString .Values.devices.kind) "nvme" }}
{{- fail "restricted nodes do not serve NVMe; choose another devices.kind, or set compute.restricted=false" }}
{{- end }}
{{- $standby := ne (toString .Values.node.standby) "false" }}
{{- $inherited := dict }}
{{- range $key, $value := .Values.node.podAnnotations }}
{{- if not (regexMatch `(?i)vault|openbao|identity|(^|[./])iam[./]` $key) }}
{{- $_ := set $inherited $key $value }}
{{- end }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list . "restricted") | nindent 2 }}
{{- include "holdfast.grant" (list . "restricted" .Release.Namespace) }}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [holdfast-restricted], verbs: [get, patch]}

{{- include "holdfast.policy" (list . "restricted" "restricted" "" "UPDATE" "configmaps") }}
  validations:
    - expression: >-
        {{- range list "labels" "annotations" "ownerReferences" "finalizers" }}
        object.metadata.?{{ . }} == oldObject.metadata.?{{ . }} &&
        {{- end }}
        !has(object.immutable) && !has(object.binaryData) &&
        {{ include "holdfast.changed" "?data" }}.all(key,
        key in request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([]) &&
        object.data[key].matches("^[0-9a-f]{64}$"))
      message: holdfast-restricted may request a token only for its own machine
---
# These pods get no Secret, no cloud identity, and none of `node.settings` and `node.env`, which can hold secrets.
# An annotation can ask a webhook for credentials, so they inherit none that concerns Vault or a cloud identity.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "compute") | nindent 2 }}
  {{ include "holdfast.confirmRemoval" . }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "compute" }}}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: {{ $standby | ternary "20%" "0" }}, maxUnavailable: {{ $standby | ternary "0" "20%" }}}
  template:
    metadata:
      labels: {{ merge (include "holdfast.labels" "compute" | fromYaml) (.Values.node.podLabels | default dict) | toJson }}
      annotations: {{ merge (include "holdfast.nodeAnnotations" . | fromYaml) $inherited | toJson }}
    spec:
      {{- include "holdfast.machinePod" . | nindent 6 }}
      affinity: {{- include "holdfast.offStorage" . | nindent 8 }}
      serviceAccountName: holdfast-restricted
      terminationGracePeriodSeconds: 60
      initContainers:
        - name: prepare
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, kubernetes, request-token]
          args: [--node=$(NODE), --join-token-file=/scratch/join.token, --data-dir=/var/lib/holdfast/node]
          env: &env
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: HOLDFAST_DATA_DIR, value: /var/lib/holdfast/node}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: scratch, mountPath: /scratch}
      containers:
        - name: node
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast, kubernetes, standby, --ip=$(IP), --marker=/scratch/standby, --]
          args: [holdfast, node, --role=restricted, --name=$(NODE), "--seed=holdfast-peers:10819", --join-token-file=/scratch/join.token]
          {{- if $standby }}
          lifecycle:
            preStop:
              exec: {command: [sh, -c, 'test -e /scratch/standby || holdfast kubernetes await-standby']}
          {{- end }}
          env: *env
          # As in node.yaml, a node that has been ready stays ready.
          readinessProbe:
            exec:
              command: [sh, -c, 'test -e /scratch/standby || test -e /scratch/level || { holdfast kubernetes check level && touch /scratch/level; }']
            periodSeconds: 2
            successThreshold: 3
            failureThreshold: 1
            timeoutSeconds: 20
          resources: {{ (.Values.compute).resources | default .Values.resources | toJson }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            {{ include "holdfast.seLinux" . }}
            # As in node.yaml, the node protects itself against memory pressure, and then drops the capability.
            capabilities: {drop: [ALL]{{ if ne (toString .Values.node.protectMemory) "false" }}, add: [SYS_RESOURCE]{{ end }}}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts: *mounts
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: scratch, emptyDir: {}}
{{- end }}
{{- end }}
