# Volume keys that Vault wraps, with a token from Vault's agent injector. See docs/kubernetes-volumes.md.
encryption:
  vault:
    url: https://vault.example:8200/v1/transit/keys/holdfast
    tokenFile: /vault/secrets/token

node:
  podAnnotations:
    vault.hashicorp.com/agent-inject: "true"
    vault.hashicorp.com/agent-inject-token: "true"
    vault.hashicorp.com/agent-inject-containers: node
    # Bind this role to the service account holdfast-node alone.
    vault.hashicorp.com/role: holdfast
