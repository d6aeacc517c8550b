{{- /* `helm upgrade --reuse-values` of an earlier chart has no `monitoring`. */}}
{{- $monitoring := .Values.monitoring | default dict }}
{{- /* Takes the root, a component, and the values of an object with their `labels`. */}}
{{- define "holdfast.monitoringMetadata" -}}
name: holdfast-{{ index . 1 }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{ merge (include "holdfast.labels" (index . 1) | printf "labels: %s" | fromYaml).labels ((last .).labels | default dict) | toJson }}
{{- end }}
{{- if ($monitoring.serviceMonitor).enabled }}
{{- $tls := $monitoring.serviceMonitor.tls | toString }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "holdfast.monitoringMetadata" (list . "metrics" $monitoring.serviceMonitor) | nindent 2 }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "api" }}}
  {{- if .Values.node.selector }}
  # Both Services belong to one job, because the alerts group by it.
  jobLabel: csi.holdfast.internal/job
  {{- end }}
  endpoints:
    - port: api
      path: {{ $monitoring.serviceMonitor.full | default false | ternary "/metrics/full" "/metrics" }}
      {{- with $monitoring.serviceMonitor.interval }}
      interval: {{ quote . }}
      {{- end }}
      # A pod's address changes with each upgrade, and its machine's name does not.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
      {{- if or (eq $tls "true") (and (ne $tls "false") (or .Values.secure .Values.tokenSecret)) }}
      scheme: https
      authorization:
        credentials: {name: {{ include "holdfast.tokens" . }}, key: viewer}
      tlsConfig:
        # Every node's certificate has this name.
        serverName: holdfast
        ca:
          secret: {name: {{ include "holdfast.tokens" . }}, key: ca.crt}
      {{- end }}
{{- end }}
{{- if ($monitoring.prometheusRule).enabled }}
{{- $rules := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $group := $rules.groups }}
{{- $kept := list }}
{{- range $rule := $group.rules }}
{{- with $monitoring.prometheusRule.runbookUrl }}
{{- $_ := printf "%s#%s" . (lower $rule.alert) | set $rule.annotations "runbook_url" }}
{{- end }}
{{- if not (has $rule.alert ($monitoring.prometheusRule.disabled | default list)) }}
{{- $kept = append $kept $rule }}
{{- end }}
{{- end }}
{{- $_ := set $group "rules" $kept }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "holdfast.monitoringMetadata" (list . "alerts" $monitoring.prometheusRule) | nindent 2 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if ($monitoring.dashboard).enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "holdfast.monitoringMetadata" (list . "dashboard" $monitoring.dashboard) | nindent 2 }}
data:
  holdfast.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
