{{/* What a node needs for its wrapping keys, as JSON: `env` has its variables, and `secrets` has the Secret of each
directory in /keys. The node reads these files at every use, so a changed Secret needs no restart. */}}
{{- define "holdfast.keys" -}}
{{- $encryption := .Values.encryption | default dict }}
{{- $vault := $encryption.vault | default dict }}
{{- $sources := list }}
{{- $env := dict }}
{{- $secrets := dict }}
{{- if $vault.url }}
{{- if eq (empty $vault.tokenSecret) (empty $vault.tokenFile) }}
{{- fail "encryption.vault needs either tokenSecret or tokenFile" }}
{{- end }}
{{- $sources = append $sources (print "vault:" $vault.url) }}
{{- $_ := set $env "VAULT_TOKEN_FILE" ($vault.tokenFile | default "/keys/vault-token/token") }}
{{- with $vault.tokenSecret }}
{{- $_ := set $secrets "vault-token" . }}
{{- end }}
{{- with $vault.caSecret }}
{{- $_ := set $secrets "vault-ca" . }}
{{- $_ := set $env "VAULT_CACERT" "/keys/vault-ca/ca.crt" }}
{{- end }}
{{- with $vault.namespace }}
{{- $_ := set $env "VAULT_NAMESPACE" . }}
{{- end }}
{{- end }}
{{- with $encryption.secret }}
{{- $sources = append $sources "file:/keys/wrapping/keys" }}
{{- $_ := set $secrets "wrapping" . }}
{{- end }}
{{- if $sources }}
{{- if eq (toString $encryption.primary) "secret" }}
{{- $sources = reverse $sources }}
{{- end }}
{{- /* The sources in node.settings come last, so that their volumes can be rewrapped. */}}
{{- $_ := set $env "HOLDFAST_WRAPPING_KEY" (append $sources (.Values.node.settings).wrapping_key | compact | join ",") }}
{{- end }}
{{- range .Values.node.env }}
{{- if hasKey $env .name }}
{{- fail (printf "the values under `encryption` set %s; remove it from node.env" .name) }}
{{- end }}
{{- end }}
{{- dict "env" $env "secrets" $secrets | toJson }}
{{- end }}
