apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list . "api") | nindent 2 }}
spec:
  selector: {{ include "holdfast.labels" "node" }}
  ports:
    - {name: api, port: 10829, targetPort: api}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (list . "node") | nindent 2 }}
spec:
  podSelector: &nodes
    matchLabels: {app.kubernetes.io/name: holdfast}
    matchExpressions: [{key: app.kubernetes.io/component, operator: In, values: [node, compute]}]
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 10819}]
      from:
        - podSelector: *nodes
    - ports: [{port: 10829}]
      from:
        - podSelector: {matchLabels: {app.kubernetes.io/name: holdfast}}
        {{- range .Values.networkPolicy.apiFrom }}
        - {{ toJson . }}
        {{- end }}
        {{- if ((.Values.monitoring).serviceMonitor).enabled }}
        {{- range .Values.monitoring.serviceMonitor.from }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
{{- end }}
{{- /* Policies add up, so these are optional: they would widen those that an operator has written. */}}
{{- if .Values.networkPolicy.defaultDeny }}
{{- if not .Values.networkPolicy.enabled }}
{{- fail "networkPolicy.defaultDeny needs networkPolicy.enabled=true" }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (list . "egress") | nindent 2 }}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: holdfast}}
  policyTypes: [Egress]
  egress:
    - to: [{podSelector: {matchLabels: {app.kubernetes.io/name: holdfast}}}]
    {{- range .Values.networkPolicy.egress }}
    - {{ toJson . }}
    {{- else }}
    # No selector matches DNS and the API server on every cluster, so this rule names only their usual ports.
    - ports: [{port: 53, protocol: UDP}, {port: 53}, {port: 443}, {port: 6443}, {port: 8443}, {port: 16443}]
    {{- end }}
{{- if include "holdfast.shares" . }}
---
# NFS clients are machines, which no selector matches. Each server admits only the machines that use its claim.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (list . "shares") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ include "holdfast.labels" "shares" }}}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: 20000, endPort: 29999}]}]
{{- end }}
{{- if include "holdfast.snapshotMetadata" . }}
---
# The sidecar authenticates and authorises each client.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "holdfast.metadata" (list . "snapshot-metadata") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ include "holdfast.labels" "controller" }}}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: 50051}]}]
{{- end }}
{{- end }}
