{{- if .Values.node.selector }}
{{- /* A storage pod that lost its machine to the selector would take its replicas offline. */}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- if and (eq (get (.metadata.labels | default dict) "app.kubernetes.io/component") "node") (eq .status.phase "Running") }}
{{- $name := .spec.nodeName }}
{{- $labels := ((lookup "v1" "Node" "" $name).metadata).labels }}
{{- range $key, $value := $.Values.node.selector }}
{{- if and $labels (ne (get $labels $key) $value) (not (hasKey $labels "csi.holdfast.internal/storage")) }}
{{- fail (printf "node.selector excludes the storage node %s; label it csi.holdfast.internal/storage=true first" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
# Compute nodes look up the storage nodes here when all of those have new addresses.
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list . "peers") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{ include "holdfast.labels" "node" }}
  publishNotReadyAddresses: true
  ports:
    - {name: peers, port: 10819}
{{- if not (include "holdfast.restricted" .) }}
---
# Prometheus finds the engines on compute nodes through this Service.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-compute
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: holdfast, app.kubernetes.io/component: api, csi.holdfast.internal/job: holdfast-api}
spec:
  clusterIP: None
  selector: {{ include "holdfast.labels" "compute" }}
  ports:
    - {name: api, port: 10829, targetPort: api}
{{- end }}
{{- end }}
