{{- $plugin := printf "%s/plugins/csi.holdfast.internal" .Values.kubeletDir }}
{{- $seLinux := include "holdfast.switchedOn" (list . .Values.seLinuxMount "security.openshift.io/v1") }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.internal
  {{ include "holdfast.confirmRemoval" . }}
spec:
  attachRequired: true
  storageCapacity: true
  fsGroupPolicy: File
  {{- if $seLinux }}
  seLinuxMount: true
  {{- end }}
  volumeLifecycleModes: [Persistent]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . "driver") | nindent 2 }}
  {{ include "holdfast.confirmRemoval" . }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "driver" }}}
  # No I/O passes through the driver, so it can update quickly. That also pulls a new image on each
  # machine before its node stops for the upgrade.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 50%}}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "driver" }}
    spec:
      {{- include "holdfast.machinePod" . | nindent 6 }}
      serviceAccountName: holdfast-driver
      # The kernel's NBD client can be configured only from the machine's own network namespace. The
      # pod opens no port there.
      hostNetwork: true
      # This leaves time for a running mkfs to finish.
      terminationGracePeriodSeconds: 120
      containers:
        - name: driver
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast, csi, --part=node, --keeper, --endpoint=/sockets/csi.sock, {{ include "holdfast.api" . }}]
          args:
            - --node-name=$(NODE)
            - --report-fallback
            {{- if include "holdfast.shares" . }}
            - --shares
            {{- end }}
            {{- with .Values.devices.trimEvery }}
            - --trim-every={{ . }}
            {{- end }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: HOLDFAST_DEVICE_KIND, value: {{ .Values.devices.kind | default "auto" | quote }}}
          resources: {{ toJson .Values.resources }}
          # Kubernetes allows bidirectional mount propagation only in privileged containers.
          securityContext: {privileged: true}
          volumeMounts:
            - {name: sockets, mountPath: /sockets}
            - {name: kubelet, mountPath: {{ quote .Values.kubeletDir }}, mountPropagation: Bidirectional}
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: run, mountPath: /run/holdfast}
            - {name: dev, mountPath: /dev}
            {{- if $seLinux }}
            # mount(8) silently drops the option `context` unless it finds both, and the second is writable.
            - {name: selinux-config, mountPath: /etc/selinux, readOnly: true}
            - {name: selinux, mountPath: /sys/fs/selinux}
            {{- end }}
        - name: registrar
          image: {{ quote .Values.sidecars.registrar }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          args:
            - --csi-address=/sockets/csi.sock
            - --plugin-registration-path=/registration
            - {{ printf "--kubelet-registration-path=%s/csi.sock" $plugin | quote }}
            - --timeout=30s
          volumeMounts:
            - {name: sockets, mountPath: /sockets}
            - {name: registration, mountPath: /registration}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: sockets, hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}}
        - {name: registration, hostPath: {path: {{ printf "%s/plugins_registry" .Values.kubeletDir | quote }}, type: Directory}}
        - {name: kubelet, hostPath: {path: {{ quote .Values.kubeletDir }}, type: Directory}}
        - {name: run, hostPath: {path: /run/holdfast-csi, type: DirectoryOrCreate}}
        - {name: dev, hostPath: {path: /dev}}
        {{- if $seLinux }}
        - {name: selinux-config, hostPath: {path: /etc/selinux, type: Directory}}
        - {name: selinux, hostPath: {path: /sys/fs/selinux, type: Directory}}
        {{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "holdfast.metadata" (list . "driver") | nindent 2 }}
{{- include "holdfast.grant" (list . "driver" "") }}
  # The condition and the event HoldfastDeviceFallback.
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get]}
