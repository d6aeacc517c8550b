# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# The chart: install, upgrade, uninstall.

refuse_a_used_cluster() {
    local found
    k get nodes "${nodes[@]}"
    found=$(k get csidriver/csi.holdfast.internal namespace/"$NAMESPACE" storageclass/holdfast{,-sync} --ignore-not-found -o name)
    [ -z "$found" ] || fail "the cluster has ${found//$'\n'/, } already; this test needs one without Holdfast"
    silent k get nodes "${nodes[@]}" -o 'jsonpath={.items[*].spec.unschedulable}' || fail "one of the nodes is cordoned"
}

# chart install|upgrade IMAGE [FLAG…]
chart() {
    h "$1" holdfast "$here/../chart" "${values[@]}" "${@:3}" --timeout "${PATIENCE_S}s" \
        --set-string "image.repository=${2%:*},image.tag=${2##*:}"
}

await_daemons() {
    system rollout status --timeout "${PATIENCE_S}s" daemonset/holdfast-node
    system rollout status --timeout "${PATIENCE_S}s" daemonset/holdfast-driver
}

# Guards are ready when no volume lacks a replica.
await_health() {
    silent system get deployment/holdfast-guard --ignore-not-found -o name ||
        eventually system wait --for condition=Ready pods -l app.kubernetes.io/component=guard
}

install_release() {
    # It may be there already, with a secret for pulling the image.
    if is_gone "namespace/$SYSTEM"; then k create namespace "$SYSTEM"; fi
    k label --overwrite namespace "$SYSTEM" pod-security.kubernetes.io/enforce=privileged
    chart install "$image" --wait
    await_daemons
    k create namespace "$NAMESPACE" --dry-run=client -o yaml | create_marked
    k label namespace "$NAMESPACE" pod-security.kubernetes.io/enforce=baseline
    eventually matches serviceaccount/default .metadata.name default
}

upgrade_while_writing() {
    local before
    before=$(incarnations)
    # Without --wait: the pods of holdfast-devices are not replaced.
    chart upgrade "${upgrade_image:-$image}"
    if [ "${upgrade_image:-$image}" = "$image" ]; then system rollout restart daemonset/holdfast-{node,driver}; fi
    await_daemons
    check_examples "helm upgrade"
    [ "$(incarnations)" = "$before" ] || fail "the upgrade restarted an application"
}

uninstall_is_refused() {
    if h uninstall holdfast --timeout "${PATIENCE_S}s"; then fail "Holdfast was uninstalled while it had volumes"; fi
    # It was the chart's hook that refused, and nothing else that failed.
    [[ $(system get pods -l app.kubernetes.io/component=uninstall -o 'jsonpath={.items[*].status.phase}') = *Failed* ]] ||
        fail "helm uninstall failed, but not by the chart's hook"
    system logs -l app.kubernetes.io/component=uninstall
    h rollback holdfast 2
    await_daemons
    check_examples "refused uninstall"
}

uninstall_release() {
    remove namespace "$NAMESPACE"
    # The chart's class may retain them.
    local volume
    for volume in $(field persistentvolumes ".items[?(@.spec.claimRef.namespace==\"$NAMESPACE\")].metadata.name"); do
        reclaim "$volume" Delete || is_gone "persistentvolume/$volume"
        eventually is_gone "persistentvolume/$volume"
    done
    remove storageclasses -l "$MARK"
    h uninstall holdfast --wait --timeout "${PATIENCE_S}s"
    is_gone csidriver/csi.holdfast.internal
    echo "The namespace $SYSTEM and Holdfast's directories on the nodes stay."
}
