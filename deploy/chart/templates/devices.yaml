# The processes behind the machine's block devices. No upgrade and no probe ends them: delete the pod while its machine
# is drained.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "devices") | nindent 2 }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "devices" }}}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "devices" }}
    spec:
      {{- include "holdfast.machinePod" . | nindent 6 }}
      automountServiceAccountToken: false
      # As the driver.
      hostNetwork: true
      containers:
        - name: devices
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast, device, keep]
          resources: {{ toJson .Values.devices.resources }}
          # Loads the module nbd, and opens devices of the machine.
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: run, mountPath: /run/holdfast}
            - {name: dev, mountPath: /dev}
            - {name: modules, mountPath: /lib/modules, readOnly: true}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: run, hostPath: {path: /run/holdfast-csi, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev}}
        - {name: modules, hostPath: {path: /lib/modules}}
