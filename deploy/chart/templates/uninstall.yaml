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
  # One retry allows for a node that restarts during the check.
  backoffLimit: 1
  activeDeadlineSeconds: 120
  template:
    metadata:
      labels: {{ include "holdfast.labels" "uninstall" }}
    spec:
      {{- include "holdfast.freePod" . | nindent 6 }}
      {{- if and .Values.node.selector (include "holdfast.restricted" .) }}
      # The viewer token must not reach a restricted machine.
      affinity: { {{- include "holdfast.onStorage" . -}} }
      {{- end }}
      automountServiceAccountToken: false
      restartPolicy: Never
      containers:
        - name: uninstall
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 65534) | nindent 10 }}
          env:
            - {name: HOLDFAST_TOKEN, valueFrom: {secretKeyRef: {name: {{ include "holdfast.tokens" . }}, key: viewer, optional: true}}}
          # A network plugin can take seconds to admit a new pod, so this one waits up to 30 s for a node's answer.
          command:
            - sh
            - -c
            - |
              for pause in 1 2 4 8 15; do
                holdfast node list --api=holdfast-api:10829 >/dev/null && break
                sleep $pause
              done
              exec holdfast kubernetes check empty --api=holdfast-api:10829
