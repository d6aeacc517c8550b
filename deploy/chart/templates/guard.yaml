{{- if .Values.guard.enabled }}
# A drain passes over pods of DaemonSets, so a guard stands for each node. One that was evicted has nowhere to go until
# its machine is back, and none is ready while a volume lacks a replica: either way the next drain waits.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "holdfast.metadata" (list . "guard") | nindent 2 }}
spec:
  # The controller sets `replicas`.
  selector: {matchLabels: {{ include "holdfast.labels" "guard" }}}
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "guard" }}
    spec:
      {{- include "holdfast.freePod" . | nindent 6 }}
      {{- include "holdfast.apart" "guard" | nindent 6 }}
      priorityClassName: system-cluster-critical
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers:
        - name: guard
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 65534) | nindent 10 }}
          {{- include "holdfast.viewer" . | nindent 10 }}
          command: [sleep, infinity]
          readinessProbe:
            exec: {command: [holdfast, kubernetes, check, healthy, "--api=holdfast-api:10829"]}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "holdfast.metadata" (list . "guard") | nindent 2 }}
spec:
  selector: {matchLabels: {{ include "holdfast.labels" "guard" }}}
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
{{- end }}
