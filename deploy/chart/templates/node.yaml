{{- $profile := .Files.Get "files/seccomp.json" }}
{{- $standby := ne (toString .Values.node.standby) "false" }}
{{- $anyDevices := .Values.node.devices }}
{{- range .Values.node.pools }}
{{- $anyDevices = or $anyDevices .devices }}
{{- end }}
{{- /* Pods without the network could not reach the first node that moves to it. */}}
{{- $networks := "k8s.v1.cni.cncf.io/networks" }}
{{- with and .Values.node.replicationSubnet (lookup "apps/v1" "DaemonSet" .Release.Namespace "holdfast-node") }}
{{- if and (hasKey ($.Values.node.podAnnotations | default dict) $networks) (not (hasKey (.spec.template.metadata.annotations | default dict) $networks)) }}
{{- fail "attach the network with node.podAnnotations first, and set node.replicationSubnet when that rollout has finished" }}
{{- end }}
{{- end }}
{{- $annotations := include "holdfast.nodeAnnotations" . | fromYaml }}
{{- /* A cloud's webhook gives a pod its identity only when the pod is created. */}}
{{- with .Values.node.serviceAccountAnnotations }}
{{- $_ := set $annotations "checksum/service-account" (toJson . | sha256sum) }}
{{- end }}
# The nodes record here which of them forms the cluster, and which node each machine runs.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "holdfast.metadata" (list . "founder") | nindent 2 }}
{{- if not .Values.tokenSecret }}
---
# The nodes fill this Secret. Helm renders no token, so an upgrade or a GitOps sync changes none.
apiVersion: v1
kind: Secret
metadata: {{- include "holdfast.metadata" (list . "managed-tokens") | nindent 2 }}
{{- end }}
{{- /* restricted.yaml has the pods of restricted nodes. */}}
{{- range $component := or (empty .Values.node.selector) (eq (include "holdfast.restricted" .) "true") | ternary (list "node") (list "node" "compute") }}
{{- $stores := eq $component "node" }}
{{- $devices := and $stores $anyDevices }}
{{- $confined := and $stores $.Values.node.ioUring (not $devices) }}
{{- $mountsToken := not (or $stores $.Values.tokenSecret) }}
{{- $keys := include "holdfast.keys" $ | fromJson }}
{{- $batch := $stores | ternary "1" "20%" }}
{{- with $ }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "holdfast.metadata" (list . $component) | nindent 2 }}
  {{ include "holdfast.confirmRemoval" . }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" $component }}}
  # With a surge, the new pod waits as a standby, and starts the node the moment the old one has stopped.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: {{ $standby | ternary $batch "0" }}, maxUnavailable: {{ $standby | ternary "0" $batch }}}
  template:
    metadata:
      labels: {{ merge (include "holdfast.labels" $component | fromYaml) (.Values.node.podLabels | default dict) | toJson }}
      annotations: {{ merge $annotations (.Values.node.podAnnotations | default dict) $keys.annotations | toJson }}
    spec:
      {{- include "holdfast.machinePod" . | nindent 6 }}
      {{- if not $stores }}
      affinity: {{- include "holdfast.offStorage" . | nindent 8 }}
      {{- else if .Values.node.selector }}
      affinity: { {{- include "holdfast.onStorage" . -}} }
      {{- end }}
      serviceAccountName: holdfast-node
      # Half of the grace period is for the preStop hook.
      terminationGracePeriodSeconds: 60
      initContainers:
        {{- if $confined }}
        - name: seccomp
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [sh, -c, 'echo "$PROFILE" >/profiles/node.json']
          env:
            - {name: PROFILE, value: {{ fromJson $profile | toJson | quote }}}
          volumeMounts:
            - {name: profiles, mountPath: /profiles}
        {{- end }}
        - name: prepare
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [sh, -c, 'rm -f /scratch/level && holdfast kubernetes prepare "$@" >/scratch/node.toml', sh]
          args:
            - --name=$(NODE)
            - --ip=$(IP)
            - --selector=app.kubernetes.io/name=holdfast,app.kubernetes.io/component=node
            - --config-map=holdfast-founder
            - --lot=/var/lib/holdfast/lot
            - --data-dir=/var/lib/holdfast/node
            - --nodes=holdfast-node
            {{- if .Values.node.nvme }}
            - --nvme-port=4420
            {{- else if eq (toString .Values.devices.kind) "nvme" }}
            {{- fail "devices.kind=nvme needs node.nvme=true" }}
            {{- end }}
            {{- if not .Values.tokenSecret }}
            - --secret=holdfast-managed-tokens
            - --join-token-file={{ $stores | ternary "/scratch/join.token" "/tokens/join" }}
            {{- if .Values.secure }}
            - --secure
            {{- end }}
            {{- end }}
            {{- with .Values.node.replicationSubnet }}
            - {{ printf "--replication-subnet=%s" . | quote }}
            {{- end }}
            {{- if $stores }}
            {{- range .Values.node.devices }}
            - {{ printf "--devices=%s" . | quote }}
            {{- end }}
            {{- range $name, $pool := .Values.node.pools }}
            - {{ merge (dict "name" $name) $pool | toJson | printf "--pool=%s" | quote }}
            {{- end }}
            {{- else }}
            - --compute=holdfast-peers
            {{- end }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: scratch, mountPath: /scratch}
            {{- if $mountsToken }}
            - {name: tokens, mountPath: /tokens, readOnly: true}
            {{- end }}
            {{- range $name, $_ := $keys.secrets }}
            - {name: keys-{{ $name }}, mountPath: /keys/{{ $name }}, readOnly: true}
            {{- end }}
            {{- if $devices }}
            - {name: dev, mountPath: /dev}
            {{- end }}
      containers:
        - name: node
          {{- include "holdfast.image" . | nindent 10 }}
          command: [holdfast, kubernetes, standby, --ip=$(IP), --marker=/scratch/standby, --]
          args: [holdfast, node, --config=/scratch/node.toml, --nbd=none]
          {{- if $standby }}
          # The node of a deleted pod keeps serving until its successor is waiting.
          lifecycle:
            preStop:
              exec: {command: [sh, -c, 'test -e /scratch/standby || holdfast kubernetes await-standby']}
          {{- end }}
          env:
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: HOLDFAST_DATA_DIR, value: /var/lib/holdfast/node}
            {{- with .Values.tokenSecret }}
            - {name: HOLDFAST_JOIN_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: join, optional: true}}}
            {{- end }}
            {{- if eq (.Values.featureLevel | default "auto") "manual" }}
            - {name: HOLDFAST_FEATURE_LEVEL, value: manual}
            {{- end }}
            {{- if and .Values.node.selector .Values.controller.forgetAfter (not (.Values.node.settings).forget_after) }}
            - {name: HOLDFAST_FORGET_AFTER, value: {{ quote .Values.controller.forgetAfter }}}
            {{- end }}
            {{- with and $stores .Values.node.shards }}
            - {name: HOLDFAST_SHARDS, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.node.mapCacheMiB }}
            - {name: HOLDFAST_MAP_CACHE_MIB, value: {{ quote (int .) }}}
            {{- end }}
            {{- if gt (int .Values.node.diskParts) 1 }}
            - {name: HOLDFAST_DISK_PARTS, value: {{ quote .Values.node.diskParts }}}
            {{- end }}
            {{- range $key, $value := .Values.node.settings }}
            {{- if not (hasKey $keys.env (print "HOLDFAST_" (upper $key))) }}
            - {name: HOLDFAST_{{ upper $key }}, value: {{ include "holdfast.text" $value | quote }}}
            {{- end }}
            {{- end }}
            {{- range $name, $value := $keys.env }}
            - {name: {{ $name }}, value: {{ quote $value }}}
            {{- end }}
            {{- range .Values.node.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: peers, containerPort: 10819}
            - {name: api, containerPort: 10829}
          # /healthz does not depend on disks or on other nodes.
          startupProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 900}
          livenessProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 20, timeoutSeconds: 20, failureThreshold: 9}
          # A standby is ready, and so lets Kubernetes delete the old pod, when all other nodes have
          # caught up. A node is ready when it has caught up itself. It then stays ready, because
          # Kubernetes replaces all unready pods at the same time. Deleting the lot file keeps the
          # founder from forming a second cluster.
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  if test -e /scratch/standby; then {{ $stores | ternary "holdfast kubernetes check others" "true" }}
                  elif ! test -e /scratch/level; then
                    holdfast kubernetes check level && rm -f /var/lib/holdfast/lot && touch /scratch/level
                  fi
            periodSeconds: 2
            # This replaces minReadySeconds, whose end the DaemonSet controller can miss for a surge
            # pod, which stalls the rollout.
            successThreshold: 3
            failureThreshold: 1
            timeoutSeconds: 20
          resources: {{ $stores | ternary .Values.node.resources ((.Values.compute).resources | default .Values.resources) | toJson }}
          securityContext:
            readOnlyRootFilesystem: true
            {{- if $devices }}
            # Only a privileged container can open the machine's block devices.
            privileged: true
            {{- else }}
            allowPrivilegeEscalation: false
            {{ include "holdfast.seLinux" . }}
            # io_uring needs IPC_LOCK to pin its registered buffers. The node uses SYS_RESOURCE to protect itself
            # against memory reclaim and the OOM killer, and then drops it.
            capabilities: {drop: [ALL], add: [IPC_LOCK{{ if ne (toString .Values.node.protectMemory) "false" }}, SYS_RESOURCE{{ end }}]}
            {{- if $confined }}
            seccompProfile: {type: Localhost, localhostProfile: holdfast/node.json}
            {{- else }}
            seccompProfile: {type: RuntimeDefault}
            {{- end }}
            {{- end }}
          volumeMounts: *mounts
        {{- if and $stores (not .Values.tokenSecret) }}
        - name: tokens
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, kubernetes, tokens, {{ include "holdfast.api" . }}]
          args: [--secret=holdfast-managed-tokens, --join-token-file=/scratch/join.token]
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: scratch, mountPath: /scratch}
        {{- end }}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: scratch, emptyDir: {}}
        {{- if $mountsToken }}
        - {name: tokens, secret: {secretName: holdfast-managed-tokens, optional: true, items: [{key: join, path: join}]}}
        {{- end }}
        {{- /* A node without its keys must still start, to keep its replicas and serve other volumes. */}}
        {{- range $name, $secret := $keys.secrets }}
        - {name: keys-{{ $name }}, secret: {secretName: {{ quote $secret }}, optional: true, defaultMode: 256}}
        {{- end }}
        {{- if $confined }}
        - {name: profiles, hostPath: {path: {{ printf "%s/seccomp/holdfast" .Values.kubeletDir | quote }}, type: DirectoryOrCreate}}
        {{- end }}
        {{- if $devices }}
        - {name: dev, hostPath: {path: /dev}}
        {{- end }}
{{- end }}
{{- end }}
