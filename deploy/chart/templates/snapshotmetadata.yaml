{{- if include "holdfast.snapshotMetadata" . }}
# The sidecar has no leader, so either controller can answer.
apiVersion: v1
kind: Service
metadata: {{- include "holdfast.metadata" (list . "snapshot-metadata") | nindent 2 }}
spec:
  selector: {{ include "holdfast.labels" "controller" }}
  ports:
    - {name: metadata, port: 6443, targetPort: metadata}
---
# Backup applications look this up by the driver's name.
apiVersion: cbt.storage.k8s.io/v1beta1
kind: SnapshotMetadataService
metadata: {name: csi.holdfast.internal}
spec:
  address: holdfast-snapshot-metadata.{{ .Release.Namespace }}.svc:6443
  audience: csi.holdfast.internal
  caCert: {{ required "set snapshots.metadata.caCert: see docs/kubernetes-snapshots.md" .Values.snapshots.metadata.caCert | b64enc | quote }}
{{- end }}
