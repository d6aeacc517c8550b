# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# deploy/values/vault.yaml with Vault and its agent. These functions stand in for the injector (hashicorp/vault-k8s),
# and have its defaults.

VAULT=$KUBE_CACHE/vault/bin/vault
vault() { VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=lab "$VAULT" "$@"; }
template() { k get daemonset "holdfast-$1" -o json | jq -r ".spec.template | $2"; }
# annotation NAME [DEFAULT]
annotation() { template node ".metadata.annotations[\"vault.hashicorp.com/$1\"] // \"${2-}\""; }

# agent EXIT_AFTER_AUTH
agent() {
    jq -n --arg role "$(annotation role)" --arg dir "$work" --argjson once "$1" '{exit_after_auth: $once,
        vault: {address: "http://127.0.0.1:8200"}, auto_auth: {sink: [{type: "file", config: {path: "\($dir)/secrets/token"}}],
        method: {type: "kubernetes", max_backoff: "2s", config: {role: $role, token_path: "\($dir)/account"}}}}' >agent.json
    HOME=$work/secrets exec setpriv --reuid "$(annotation agent-run-as-user 100)" --regid "$(annotation agent-run-as-group 1000)" \
        --clear-groups "$VAULT" agent -config agent.json
}

# Like the chart's container, the node is root without capabilities.
injected_node() {
    [ "$(annotation agent-pre-populate true)" = false ] || (agent true)
    HOLDFAST_WRAPPING_KEY=$(template node '.spec.containers[0].env[] | select(.name == "HOLDFAST_WRAPPING_KEY").value') \
        VAULT_TOKEN_FILE=$work/secrets/token exec setpriv --bounding-set -all,+ipc_lock --inh-caps -all \
        "$HOLDFAST_BIN" node --name node1 --listen 127.0.1.1:10819 --api none --nbd none --data-dir "$work/dir1/node" \
        --wal-segment-mib 4 --wal-segments 8 --capacity 1GiB --poll-us 0
}

part_vault() {
    chart --values "$here/../../deploy/values/vault.yaml" --set encryption.vault.url=http://127.0.0.1:8200/v1/transit/keys/holdfast \
        --set compute.restricted=true,node.selector.a=b
    not says vault template compute .metadata
    [ "$(annotation agent-inject) $(annotation agent-inject-token)" = 'true true' ]
    says '^/vault/secrets/token$' template node '.spec.containers[0].env[] | select(.name == "VAULT_TOKEN_FILE").value'
    chmod 711 "$work" && mkdir -m 1777 secrets
    install -m 644 <(k create token "$(template node .spec.serviceAccountName)") account
    # Vault is down when the pod starts.
    start node1 injected_node
    start agent agent false
    eventually hf volume create plain --size 1MiB
    eventually grep -q 'connection refused' agent.log
    start vault vault server -dev -dev-root-token-id lab -dev-no-store-token
    eventually vault secrets enable transit
    {
        vault write -f transit/keys/holdfast
        vault policy write holdfast - <<<'path "transit/+/holdfast" { capabilities = ["update"] }'
        vault auth enable kubernetes
        k create serviceaccount vault
        vault write auth/kubernetes/config kubernetes_host=https://127.0.0.1:6443 kubernetes_ca_cert=@ca.crt \
            disable_local_ca_jwt=true "token_reviewer_jwt=$(k create token vault)"
        kubectl create clusterrolebinding vault --clusterrole system:auth-delegator --serviceaccount "$SYSTEM:vault"
        vault write auth/kubernetes/role/holdfast bound_service_account_names=holdfast-node \
            "bound_service_account_namespaces=$SYSTEM" token_policies=holdfast
    } &>/dev/null
    eventually test -s secrets/token
    hf volume create secret --size 1MiB --encrypted >/dev/null
    hf volume attach secret &>/dev/null
    qemu-io -f raw -c 'write -P 7 0 64k' -c 'read -P 7 0 64k' "nbd+unix:///secret?socket=$work/dir1/node/nbd.sock" >/dev/null
    says 'not authorized' vault write auth/kubernetes/login role=holdfast "jwt=$(k create token "$(template compute .spec.serviceAccountName)")"
}
