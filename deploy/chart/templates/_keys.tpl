{{/* What a node needs for its wrapping keys, as JSON: `env` has its variables, `secrets` has the Secret of each
directory in /keys, and `annotations` has defaults for its pod. The node reads these files at every use, so a changed Secret needs no restart. */}}
{{- define "holdfast.keys" -}}
{{- $encryption := .Values.encryption | default dict }}
{{- $vault := $encryption.vault | default dict }}
{{- $sources := list }}
{{- $env := dict }}
{{- $secrets := dict }}
{{- $annotations := dict }}
{{- if $vault.url }}
{{- if eq (empty $vault.tokenSecret) (empty $vault.tokenFile) }}
{{- fail "encryption.vault needs either tokenSecret or tokenFile" }}
{{- end }}
{{- $sources = append $sources (print "vault:" $vault.url) }}
{{- $_ := set $env "VAULT_TOKEN_FILE" ($vault.tokenFile | default "/keys/vault-token/token") }}
{{- $given := .Values.node.podAnnotations | default dict }}
{{- if and $vault.tokenFile (hasKey $given "vault.hashicorp.com/agent-inject") }}
{{- /* The agent writes its token with mode 0640, and the node is root without the capability to override that. */}}
{{- $_ := set $annotations "vault.hashicorp.com/agent-run-as-group" "0" }}
{{- /* The agent's init container would wait for Vault, and keep the node's replicas offline meanwhile. */}}
{{- if ne (get $given "vault.hashicorp.com/agent-pre-populate-only") "true" }}
{{- $_ := set $annotations "vault.hashicorp.com/agent-pre-populate" "false" }}
{{- end }}
{{- end }}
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
{{- dict "env" $env "secrets" $secrets "annotations" $annotations | toJson }}
{{- end }}
