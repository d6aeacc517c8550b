{{/* A CSI driver's name is unique in a cluster, so object names omit the release name. */}}
{{- define "holdfast.labels" -}}
{app.kubernetes.io/name: holdfast, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "holdfast.metadata" -}}
name: holdfast-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{ include "holdfast.labels" (last .) }}
{{- end }}

{{/* Argo CD runs no hook when it prunes, so it asks before it removes an object that volumes need. */}}
{{- define "holdfast.confirmRemoval" -}}
annotations: {argocd.argoproj.io/sync-options: "Prune=confirm,Delete=confirm"}
{{- end }}

{{/* A value as text. Helm reads every number in a file as a float, and would print a million as 1e+06. */}}
{{- define "holdfast.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{- define "holdfast.image" -}}
{{- $repository := required "set image.repository, or install the chart that dist/release has pushed" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion | include "holdfast.text") | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The settings that all pods share. */}}
{{- define "holdfast.pod" -}}
enableServiceLinks: false
nodeSelector: {{ toJson .Values.nodeSelector }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The terms that match storage machines: those that `node.selector` chooses, and those that the controller has
labelled because they run a storage node. Takes the root and further expressions. */}}
{{- define "holdfast.storageTerms" -}}
{{- $chosen := rest . }}
{{- range $key, $value := (first .).Values.node.selector }}
{{- $chosen = append $chosen (dict "key" $key "operator" "In" "values" (list $value)) }}
{{- end }}
{{- $labelled := append (rest .) (dict "key" "csi.holdfast.internal/storage" "operator" "Exists") }}
{{- list (dict "matchExpressions" $chosen) (dict "matchExpressions" $labelled) | toJson }}
{{- end }}

{{- define "holdfast.onStorage" -}}
nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: {{ include "holdfast.storageTerms" (list .) }}}}
{{- end }}

{{- define "holdfast.offStorage" -}}
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms:
      {{- range $key, $value := .Values.node.selector }}
      - matchExpressions:
          - {key: {{ quote $key }}, operator: NotIn, values: [{{ quote $value }}]}
          - {key: csi.holdfast.internal/storage, operator: DoesNotExist}
      {{- end }}
{{- end }}

{{/* The feature level is the newest of this release, for the policy in takeover.yaml. */}}
{{- define "holdfast.nodeAnnotations" -}}
{kubectl.kubernetes.io/default-container: node, csi.holdfast.internal/feature-level: "9"}
{{- end }}

{{/* Not empty if compute nodes are restricted. `auto` keeps the role of an existing installation, and must assume
that there is one if it cannot see the cluster. */}}
{{- define "holdfast.restricted" -}}
{{- $switch := toString (.Values.compute).restricted }}
{{- if eq $switch "true" }}true
{{- else if ne $switch "false" }}
{{- $isNew := and (lookup "v1" "Namespace" "" "kube-system") (not (lookup "v1" "ConfigMap" .Release.Namespace "holdfast-founder")) }}
{{- $fits := and .Values.secure (not .Values.tokenSecret) (ne (toString .Values.devices.kind) "nvme") }}
{{- if or (and $isNew $fits) (lookup "v1" "ConfigMap" .Release.Namespace "holdfast-restricted") }}true{{ end }}
{{- end }}
{{- end }}

{{- define "holdfast.freePod" -}}
{{ include "holdfast.pod" . }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* The settings of per-machine pods, which a lost machine needs to return to service. */}}
{{- define "holdfast.machinePod" -}}
priorityClassName: system-node-critical
{{ include "holdfast.pod" . }}
tolerations:
  {{- range .Values.tolerations }}
  - {{ toJson . }}
  {{- end }}
  - {key: csi.holdfast.internal/lost, operator: Exists}
  - {key: node.kubernetes.io/out-of-service, operator: Exists}
  # Karpenter evicts even the pods of DaemonSets unless they tolerate this, and volumes need them to unmount.
  - {key: karpenter.sh/disrupted, operator: Exists}
{{- end }}

{{/* The confined type container_t can use neither host paths nor the sockets of privileged containers. */}}
{{- define "holdfast.seLinux" -}}
seLinuxOptions: {{ if .Values.seLinuxType }}{type: {{ quote .Values.seLinuxType }}}{{ else }}{}{{ end }}
{{- end }}

{{/* A small container without privileges. Takes the root and its user: 0 to reach root's sockets. */}}
{{- define "holdfast.confined" -}}
resources: {{ toJson (first .).Values.resources }}
securityContext:
  runAsUser: {{ last . }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
  {{- if eq (last .) 0 }}
  {{ include "holdfast.seLinux" (first .) }}
  {{- end }}
{{- end }}

{{- define "holdfast.dataVolume" -}}
{name: data, hostPath: {path: {{ quote .Values.node.dir }}, type: DirectoryOrCreate}}
{{- end }}

{{- define "holdfast.api" -}}
--api=/var/lib/holdfast/node/api.sock
{{- end }}

{{/* The Secret with the tokens. It is empty while the cluster is not secure. */}}
{{- define "holdfast.tokens" -}}
{{ .Values.tokenSecret | default "holdfast-managed-tokens" | quote }}
{{- end }}

{{/* Not empty if a switch is true, or is auto and the cluster has the API. Takes the root, the switch and the API. */}}
{{- define "holdfast.switchedOn" -}}
{{- $switch := toString (index . 1) }}
{{- if or (eq $switch "true") (and (eq $switch "auto") ((first .).Capabilities.APIVersions.Has (last .))) }}true{{ end }}
{{- end }}

{{/* `helm upgrade --reuse-values` of an earlier chart has neither `shares` nor `snapshots`. */}}
{{- define "holdfast.shares" -}}
{{ if (.Values.shares).enabled }}true{{ end }}
{{- end }}

{{- define "holdfast.snapshots" -}}
{{ include "holdfast.switchedOn" (list . (.Values.snapshots).enabled "snapshot.storage.k8s.io/v1") }}
{{- end }}

{{- define "holdfast.groupSnapshots" -}}
{{- if include "holdfast.snapshots" . }}
{{- include "holdfast.switchedOn" (list . .Values.snapshots.groups "groupsnapshot.storage.k8s.io/v1") }}
{{- end }}
{{- end }}

{{- define "holdfast.snapshotMetadata" -}}
{{- if ((.Values.snapshots).metadata).enabled }}
{{- include "holdfast.snapshots" . | required "snapshots.metadata needs VolumeSnapshots: see docs/kubernetes-snapshots.md" }}
{{- end }}
{{- end }}
