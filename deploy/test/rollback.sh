# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Rollbacks of the chart. A node is replaced only by one that can take over.

revision() { h history holdfast --max 1 -o json | jq '.[0].revision'; }
await_controllers() { system rollout status --timeout "${timeout_s}s" deployment/holdfast-controller >/dev/null; }

# roll_back REVISION
roll_back() {
    h rollback holdfast "$1" --wait --timeout "${timeout_s}s"
    await_daemons
    await_health
}

# Helm applies the other objects, so the earlier driver, devices and controller then work with the present nodes.
refuse_earlier_chart() {
    local said
    if said=$(h upgrade holdfast "$earlier_chart" "${values[@]}" --skip-schema-validation \
        --set-string "image.repository=${earlier_image%:*},image.tag=${earlier_image##*:}" 2>&1); then
        fail "the earlier chart was accepted"
    fi
    [[ $said = *"cannot run at the cluster's feature level"* ]] || fail "the earlier chart failed for another reason: $said"
    if h rollback holdfast "$(revision)"; then fail "the rollback to the earlier chart was accepted"; fi
    await_daemons
    await_controllers
}

has_held_standby() {
    [[ $(system get events --field-selector reason=Unhealthy -o custom-columns=:message) = *"waits to replace this one"* ]]
}

# The admission policy cannot tell an image's release, so the running node holds its successor back.
hold_earlier_image() {
    chart upgrade "$earlier_image" --wait=false
    eventually has_held_standby
}

step_rollback() {
    local good before
    have_examples
    await_health
    good=$(revision)
    chart upgrade "$image" --set node.settings.replace_after=31m
    await_daemons
    undisturbed "helm rollback" roll_back "$good"
    eventually has_one_node_pod_each
    before=$(node_pods)
    undisturbed "earlier chart refused" refuse_earlier_chart
    undisturbed "earlier image held back" hold_earlier_image
    undisturbed "return to this release" roll_back "$good"
    eventually has_node_pods "$before"
    eventually is_unused "$earlier_image"
}

has_one_node_pod_each() { [ -z "$(node_pods spec.nodeName | awk 'seen[$2]++')" ]; }
