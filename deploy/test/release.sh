# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# The chart: install, upgrade, uninstall.

refuse_a_used_cluster() {
    local found
    k get nodes "${nodes[@]}"
    found=$(k get csidriver/csi.holdfast.internal namespace/"$NAMESPACE" storageclass/holdfast{,-sync,-local} --ignore-not-found -o name)
    [ -z "$found" ] || fail "the cluster has ${found//$'\n'/, } already; this test needs one without Holdfast"
    silent k get nodes "${nodes[@]}" -o 'jsonpath={.items[*].spec.unschedulable}' || fail "one of the nodes is cordoned"
}

# chart install|upgrade IMAGE [HELM_OPTION...]
chart() {
    h "$1" holdfast "$here/../chart" "${values[@]}" --wait --timeout "${timeout_s}s" \
        --set-string "image.repository=${2%:*},image.tag=${2##*:}" "${@:3}" >/dev/null
}

await_daemons() {
    local name
    for name in $(system get daemonsets -o 'jsonpath={.items[?(@.spec.updateStrategy.type=="RollingUpdate")].metadata.name}'); do
        system rollout status --timeout "${timeout_s}s" "daemonset/$name" >/dev/null
    done
}

# pod_of COMPONENT NODE: the newest, because an old pod and its successor overlap.
pod_of() {
    system get pods -l "app.kubernetes.io/component=$1" --field-selector "spec.nodeName=$2" \
        --sort-by .metadata.creationTimestamp -o name | tail -1
}

is_healthy() { system exec "$(pod_of node "$spared")" -c node -- holdfast kubernetes check healthy 2>/dev/null; }

# Returns when every volume has all its replicas.
await_health() { eventually is_healthy; }

# What users see: `status` says healthy, and no condition or alert remains.
has_healthy_status() {
    local json
    json=$(holdfast status -o json) && [[ $(holdfast status) = healthy* && $(jq -c .conditions <<<"$json") = '[]' ]] &&
        bash -c "$no_alerts" <<<"$json"
}

step_install() {
    # The namespace may exist already, with a secret for pulling the image.
    if is_gone "namespace/$SYSTEM"; then k create namespace "$SYSTEM"; fi
    k label --overwrite namespace "$SYSTEM" pod-security.kubernetes.io/enforce=privileged
    chart install "$image"
    await_daemons
    k create namespace "$NAMESPACE" --dry-run=client -o yaml | create_marked
    k label namespace "$NAMESPACE" pod-security.kubernetes.io/enforce=baseline
    eventually matches serviceaccount/default .metadata.name default
}

# A repeated upgrade alternates between the two images.
upgrade() {
    local previous=$image
    image=${upgrade_image:-$image} upgrade_image=$previous
    chart upgrade "$image"
    if [ "$image" = "$previous" ]; then system rollout restart daemonsets; fi
    await_daemons
    [ "$image" = "$previous" ] || eventually is_unused "$previous"
    await_health
}

# is_unused IMAGE
is_unused() {
    local images
    images=$(system get pods --field-selector status.phase=Running -o 'jsonpath={.items[*].spec.containers[*].image}') &&
        [[ " $images " != *" $1 "* ]]
}

step_upgrade() {
    have_examples
    await_health
    undisturbed "helm upgrade" upgrade
}

refuse_uninstall() {
    if h uninstall holdfast --timeout "${timeout_s}s"; then fail "Holdfast was uninstalled while it had volumes"; fi
    [[ $(system get pods -l app.kubernetes.io/component=uninstall -o 'jsonpath={.items[*].status.phase}') = *Failed* ]] ||
        fail "helm uninstall failed, but not because of the chart's hook"
    h rollback holdfast "$(h history holdfast --max 1 | awk 'NR == 2 { print $1 }')"
    await_daemons
}

step_refused_uninstall() { undisturbed "refused uninstall" refuse_uninstall; }

# I/O waits while Holdfast is absent, and continues on the same cluster when it is back.
reinstall() {
    local cluster
    cluster=$(holdfast status -o json | jq -r .cluster.id)
    h uninstall holdfast --no-hooks --timeout "${timeout_s}s"
    eventually silent system get pods -l app.kubernetes.io/component=node -o name
    chart install "$image"
    await_daemons
    await_health
    [ "$(holdfast status -o json | jq -r .cluster.id)" = "$cluster" ] || fail "the installation formed a new cluster"
}

step_reinstall() {
    undisturbed "uninstall and install" reinstall
    step_move
}

change_class() {
    local default='storageclass\.kubernetes\.io/is-default-class' uid
    chart upgrade "$image" --set-string storageClasses.holdfast.parameters.replicas=2
    matches storageclass/holdfast '.parameters.replicas}/{.parameters.minReplicas' '^2/1$' || fail "the class has not changed"
    chart upgrade "$image"
    matches storageclass/holdfast '.parameters.replicas}/{.parameters.minReplicas' '^3/2$' || fail "the class has not changed back"
    uid=$(uids_of storageclass/holdfast)
    k annotate --overwrite storageclass/holdfast "${default//\\/}=true"
    chart upgrade "$image"
    matches storageclass/holdfast ".metadata.uid}/{.metadata.annotations.$default" "^$uid/true\$" ||
        fail "an upgrade replaced an unchanged class, or undid its choice as the default"
    k annotate storageclass/holdfast "${default//\\/}-"
}

step_class_change() { undisturbed "class changed" change_class; }

step_uninstall() {
    local volumes
    read -ra volumes <<<"$(field persistentvolumes ".items[?(@.spec.claimRef.namespace==\"$NAMESPACE\")].metadata.name")"
    remove "namespace/$NAMESPACE"
    delete_volumes "${volumes[@]}"
    k delete storageclasses -l "$MARK"
    h uninstall holdfast --wait --timeout "${timeout_s}s"
    is_gone csidriver/csi.holdfast.internal
    echo "The namespace $SYSTEM and Holdfast's directories on the nodes remain."
}
