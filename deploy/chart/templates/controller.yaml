apiVersion: apps/v1
kind: Deployment
metadata: {{- include "holdfast.metadata" (list . "controller") | nindent 2 }}
  {{ include "holdfast.confirmRemoval" . }}
spec:
  replicas: {{ .Values.controller.replicas }}
  selector: {matchLabels: {{ include "holdfast.labels" "controller" }}}
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "controller" }}
    spec:
      {{- include "holdfast.freePod" . | nindent 6 }}
      {{- if .Values.node.selector }}
      affinity: { {{- include "holdfast.onStorage" . -}} }
      {{- end }}
      # The controllers share a node only if no other admits them, and separate when one does.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {{ include "holdfast.labels" "controller" }}}
      priorityClassName: system-cluster-critical
      serviceAccountName: holdfast-controller
      containers:
        # Both Holdfast containers use the node on their own machine, because a Service would keep
        # routing to a node that has just lost power.
        - name: controller
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, csi, --part=controller, --endpoint=/sockets/csi.sock, {{ include "holdfast.api" . }}]
          args: [--gone-after={{ .Values.controller.goneAfter }}, --token-file=/tokens/viewer{{ if include "holdfast.shares" . }}, --shares{{ end }}]
          # An image of release 0.8 ignores this variable, but would refuse the flag --claims.
          env: [{name: CSI_CLAIMS, value: "true"}]
          startupProbe:
            exec: {command: [holdfast, node, list, {{ include "holdfast.api" . }}]}
            periodSeconds: 3
            timeoutSeconds: 20
            failureThreshold: 600
          # If the local node stays unreachable, this container restarts. The sidecars exit with it,
          # and those of another pod take over.
          livenessProbe:
            exec: {command: [holdfast, node, list, {{ include "holdfast.api" . }}]}
            periodSeconds: 20
            timeoutSeconds: 20
            failureThreshold: 6
          volumeMounts:
            - {name: sockets, mountPath: /sockets}
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: tokens, mountPath: /tokens, readOnly: true}
        - name: control
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, kubernetes, control, {{ include "holdfast.api" . }}]
          args:
            - --gone-after={{ .Values.controller.goneAfter }}
            - --lost-nodes={{ .Values.controller.lostNodes }}
            - --token-file=/tokens/viewer
            - --controllers=holdfast-controller
            - --nodes=holdfast-node
            - --config-map=holdfast-founder
            {{- if and .Values.node.selector (include "holdfast.restricted" .) }}
            - --restricted
            {{- end }}
            {{- with .Values.trash }}
            - --trash={{ . }}
            {{- end }}
            {{- if ne (.Values.controller.forgetAfter | default "never") "never" }}
            - --forget-after={{ .Values.controller.forgetAfter }}
            {{- end }}
            {{- if include "holdfast.shares" . }}
            - --shares
            {{- end }}
            {{- if .Values.guard.enabled }}
            - --guards=holdfast-guard
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: tokens, mountPath: /tokens, readOnly: true}
        {{- $sidecars := list "provisioner" "attacher" "resizer" }}
        {{- if include "holdfast.snapshots" . }}
        {{- $sidecars = append $sidecars "snapshotter" }}
        {{- end }}
        {{- range $name := $sidecars }}
        - name: {{ $name }}
          image: {{ index $.Values.sidecars $name | quote }}
          {{- /* The sidecars cache all claims and volumes. Resources that the user has chosen stay as they are. */}}
          {{- $resources := deepCopy ($.Values.resources | default dict) }}
          {{- if and (eq (toString ($resources.requests).memory) "80Mi") (not ($resources.limits).memory) }}
          {{- $_ := set $resources.requests "memory" (eq $name "provisioner" | ternary "160Mi" "112Mi") }}
          {{- end }}
          {{- include "holdfast.confined" (list (dict "Values" (dict "resources" $resources "seLinuxType" $.Values.seLinuxType)) 0) | nindent 10 }}
          args:
            - --csi-address=/sockets/csi.sock
            - --timeout=90s
            {{- /* Each failed claim makes the provisioner ask for the capacity of every node again. */}}
            - --retry-interval-max={{ eq $name "provisioner" | ternary "30s" "10s" }}
            # Each claim takes several requests, and the default allows five per second.
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --leader-election
            - --leader-election-namespace=$(NAMESPACE)
            # This lease is short, so that a leader on a lost machine is replaced before the
            # failover starts.
            - --leader-election-lease-duration=10s
            - --leader-election-renew-deadline=8s
            - --leader-election-retry-period=1s
            {{- if eq $name "provisioner" }}
            - --default-fstype=ext4
            - --extra-create-metadata
            # With the default of 100, the creations of a burst of claims time out on a busy disk.
            - --worker-threads=16
            - --enable-capacity
            - --capacity-ownerref-level=2
            # A node that has just joined gets no new claims until the next poll.
            - --capacity-poll-interval=15s
            # A change of capacity updates an object for each node and class, by default one per second,
            # and a new node waits behind those. The driver limits the average to 25 per second.
            - --kube-api-capacity-qps=200
            - --kube-api-capacity-burst=400
            - --capacity-threads=4
            {{- else if eq $name "attacher" }}
            # The attacher lists all volumes each minute, and gRPC limits a reply to 4 MiB.
            - --max-entries=8192
            {{- else if eq $name "resizer" }}
            - --handle-volume-inuse-error=false
            {{- else if eq $name "snapshotter" }}
            - --extra-create-metadata
            {{- if not (include "holdfast.groupSnapshots" $) }}
            - --feature-gates=CSIVolumeGroupSnapshot=false
            {{- end }}
            {{- end }}
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          volumeMounts:
            - {name: sockets, mountPath: /sockets}
        {{- end }}
        {{- if include "holdfast.snapshotMetadata" . }}
        - name: snapshot-metadata
          image: {{ required "set sidecars.snapshotMetadata" .Values.sidecars.snapshotMetadata | quote }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          args: [--csi-address=/sockets/csi.sock, --port=50051, --tls-cert=/tls/tls.crt, --tls-key=/tls/tls.key]
          ports:
            - {name: metadata, containerPort: 50051}
          volumeMounts:
            - {name: sockets, mountPath: /sockets}
            - {name: tls, mountPath: /tls, readOnly: true}
        {{- end }}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: sockets, emptyDir: {}}
        # The viewer token lets the controller ask other nodes whether they can still reach a lost
        # one.
        - name: tokens
          secret: {secretName: {{ include "holdfast.tokens" . }}, optional: true, items: [{key: viewer, path: viewer}]}
        {{- if include "holdfast.snapshotMetadata" . }}
        # If the Secret is missing, only the sidecar fails, and attaching and failover continue.
        - name: tls
          secret: {secretName: {{ required "set snapshots.metadata.tlsSecret" .Values.snapshots.metadata.tlsSecret | quote }}, optional: true}
        {{- end }}
{{- /* This budget would block the drain of a cluster's only machine. */}}
{{- if .Values.guard.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "holdfast.metadata" (list . "controller") | nindent 2 }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "controller" }}}
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
{{- end }}
