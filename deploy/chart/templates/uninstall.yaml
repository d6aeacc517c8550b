# This hook fails `helm uninstall` unless a node confirms that no volume or snapshot exists.
# `--no-hooks` skips it.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.metadata" (list . "uninstall") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # One retry allows for a network plugin that is slow to admit a new pod.
  backoffLimit: 1
  activeDeadlineSeconds: 120
  template:
    metadata:
      labels: {{ include "holdfast.labels" "uninstall" }}
    spec:
      {{- include "holdfast.freePod" . | nindent 6 }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: uninstall
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 65534) | nindent 10 }}
          env:
            - {name: HOLDFAST_TOKEN, valueFrom: {secretKeyRef: {name: {{ include "holdfast.tokens" . }}, key: viewer, optional: true}}}
          command: [holdfast, kubernetes, check, empty, "--api=holdfast-api:10829"]
