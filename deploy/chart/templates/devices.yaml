{{- $restart := ne (toString .Values.devices.restartPods) "false" }}
# The helper processes behind each machine's block devices. A new pod takes the devices over from the old one.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "devices") | nindent 2 }}
  {{ include "holdfast.confirmRemoval" . }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "devices" }}}
  # With a surge, Kubernetes also starts the successor of a deleted pod while that pod is terminating. All machines
  # surge at once, so that one whose old pod cannot hand over does not hold up the others.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "devices" }}
      annotations: {kubectl.kubernetes.io/default-container: devices}
    spec:
      {{- include "holdfast.machinePod" . | nindent 6 }}
      {{- if $restart }}
      serviceAccountName: holdfast-devices
      {{- else }}
      automountServiceAccountToken: false
      {{- end }}
      # The kernel's NBD client can be configured only from the machine's own network namespace.
      hostNetwork: true
      # The pod exits as soon as it has no device left, so this only bounds the wait for a successor.
      terminationGracePeriodSeconds: 3600
      initContainers:
        # udev notices the new rule by itself. Devices work without it, so a failure must not stop the pod.
        - name: udev
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command:
            - sh
            - -c
            - |
              cd /rules && rm -f holdfast.new && printf %s "$RULES" >holdfast.new && ln -f holdfast.new 12-holdfast.rules ||
                echo "cannot install the udev rule, so this machine may activate what volumes contain" >&2
              rm -f /rules/holdfast.new || true
          env:
            - {name: RULES, value: {{ .Files.Get "files/12-holdfast.rules" | quote }}}
          volumeMounts:
            - {name: udev-rules, mountPath: /rules}
      containers:
        - name: devices
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast, device, keep, --hand-over]
          # Kubernetes deletes the old pod when this one is ready. The probe must never restart the container.
          startupProbe:
            exec: {command: [holdfast, device, keep, --check]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 1000000000
          resources: {{ toJson .Values.devices.resources }}
          # The container needs privileges to load the nbd module and to open the machine's devices.
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: run, mountPath: /run/holdfast}
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            # Some kernels need a ublk helper's process id on the machine. Devices outlast a change of devices.kind.
            - {name: proc, mountPath: /host/proc, readOnly: true}
        {{- if $restart }}
        # This has its own container, so that its failure cannot end the helpers.
        - name: restart-pods
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, kubernetes, restart-pods, --name=$(NODE), --pod-logs=/pod-logs]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          volumeMounts:
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: HostToContainer, readOnly: true}
            - {name: pod-logs, mountPath: /pod-logs, readOnly: true}
            - {name: run, mountPath: /run/holdfast, readOnly: true}
            - {name: dev, mountPath: /dev}
        {{- end }}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: run, hostPath: {path: /run/holdfast-csi, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev}}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: proc, hostPath: {path: /proc}}
        - {name: udev-rules, hostPath: {path: /run/udev/rules.d, type: DirectoryOrCreate}}
        {{- if $restart }}
        - {name: pod-logs, hostPath: {path: {{ .Values.podLogsDir | default "/var/log/pods" | quote }}}}
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list . "devices") | nindent 2 }}
{{- include "holdfast.grant" (list . "devices" "") }}
  - {apiGroups: [""], resources: [pods], verbs: [delete]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
{{- end }}
