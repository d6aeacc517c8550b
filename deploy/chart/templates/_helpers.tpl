{{/* A cluster has one driver of a name, so names do not follow the release's. */}}
{{- define "holdfast.labels" -}}
{app.kubernetes.io/name: holdfast, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{/* Takes the root and a component. */}}
{{- define "holdfast.metadata" -}}
name: holdfast-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{ include "holdfast.labels" (last .) }}
{{- end }}

{{- define "holdfast.image" -}}
{{- $repository := required "set image.repository to where you have pushed what deploy/image/build made" .Values.image.repository -}}
image: {{ printf "%s:%v" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* Of every pod. */}}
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

{{- define "holdfast.freePod" -}}
{{ include "holdfast.pod" . }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* Of pods that belong to their machine: it comes back into service through them. */}}
{{- define "holdfast.machinePod" -}}
priorityClassName: system-node-critical
{{ include "holdfast.pod" . }}
tolerations:
  {{- range .Values.tolerations }}
  - {{ toJson . }}
  {{- end }}
  - {key: csi.holdfast.internal/lost, operator: Exists}
  - {key: node.kubernetes.io/out-of-service, operator: Exists}
{{- end }}

{{/* No two pods of a component on one machine. */}}
{{- define "holdfast.apart" -}}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {{ include "holdfast.labels" . }}}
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
{{- end }}

{{- define "holdfast.dataVolume" -}}
{name: data, hostPath: {path: {{ quote .Values.node.dir }}, type: DirectoryOrCreate}}
{{- end }}

{{- define "holdfast.api" -}}
--api=/var/lib/holdfast/node/api.sock
{{- end }}

{{- define "holdfast.viewer" -}}
env: [{{ with .Values.tokenSecret }}{name: HOLDFAST_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: viewer}}}{{ end }}]
{{- end }}
