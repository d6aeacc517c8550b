{{- $targets := dict }}
{{- range $name, $target := .Values.backupTargets }}
{{- if kindIs "map" $target }}
{{- $_ := set $targets $name $target }}
{{- end }}
{{- end }}
{{- if $targets }}
# Adds the backup targets, and follows their Secrets. It is ready when all are added, so `helm --wait` reports a target
# that does not work. Backups do not depend on this pod.
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "holdfast.metadata" (list . "targets") | nindent 2 }}
spec:
  replicas: 1
  selector: {matchLabels: {{ include "holdfast.labels" "targets" }}}
  template:
    metadata:
      labels: {{ include "holdfast.labels" "targets" }}
    spec:
      {{- include "holdfast.freePod" . | nindent 6 }}
      {{- if .Values.node.selector }}
      affinity: { {{- include "holdfast.onStorage" . -}} }
      {{- end }}
      automountServiceAccountToken: false
      containers:
        - name: targets
          {{- include "holdfast.image" . | nindent 10 }}
          {{- include "holdfast.confined" (list . 0) | nindent 10 }}
          command: [holdfast, kubernetes, targets, {{ include "holdfast.api" . }}]
          args:
            - --secrets=/secrets
            - --ready-file=/scratch/ready
            {{- range $name, $target := $targets }}
            - {{ set (omit $target "secret") "name" $name | toJson | printf "--target=%s" | quote }}
            {{- end }}
          readinessProbe:
            exec: {command: [sh, -c, test -e /scratch/ready]}
            periodSeconds: 5
            timeoutSeconds: 20
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast, readOnly: true}
            - {name: scratch, mountPath: /scratch}
            {{- range $index, $name := keys $targets | sortAlpha }}
            - {name: secret-{{ $index }}, mountPath: /secrets/{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - {{ include "holdfast.dataVolume" . }}
        - {name: scratch, emptyDir: {}}
        {{- range $index, $name := keys $targets | sortAlpha }}
        - {name: secret-{{ $index }}, secret: {secretName: {{ (get $targets $name).secret | quote }}}}
        {{- end }}
{{- end }}
