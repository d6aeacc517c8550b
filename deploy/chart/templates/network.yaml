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
