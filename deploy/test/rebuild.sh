# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # It shares the variables of ./cluster, and quotes scripts for pods.
# Kubernetes loses all its objects, and the claims return from the surviving disks.

RAW='volumeDevices: [{name: data, devicePath: /disk}]'

# plugin ARGUMENT...: the plugin uses the current context, so it gets a configuration with only the test's.
plugin() {
    k config view --minify --flatten >"$scratch/kubeconfig"
    KUBECONFIG=$scratch/kubeconfig HOLDFAST_NAMESPACE=$SYSTEM "$here/../kubectl-holdfast" "$@"
}

rebind() { plugin rebind "$@" 2>&1 | tee "$scratch/rebind"; }
rebind_said() { grep -q "$1" "$scratch/rebind" || fail "rebind did not say: $1"; }
attachments() { holdfast volume list -o json | jq -c 'map(select(.attached) | [.name, .attached.users])'; }
is_recorded() { holdfast volume show "$(volume_of "$1")" -o json | jq -e '.labels["kubernetes-objects"]' >/dev/null; }
has_only_new_tokens() { [ "$(holdfast token list -o json | jq -r '.[].name' | grep ^kubernetes- | sort | xargs)" = "$(token_name join) $(token_name viewer)" ]; }

# The step erases the cluster's objects, including the examples and the snapshot CRDs, so it has to come last.
step_rebuild() {
    [ -z "$home" ] || fail "rebuild cannot follow the steps that start the examples"
    local name i cluster before original mounted=(files recreated pending shared)
    # Earlier steps may have deleted claims of the same names.
    for name in $(deleted_volumes id); do holdfast volume purge "$name"; done
    for name in files recreated pending; do claim $name ReadWriteOnce; done
    claim shared ReadWriteMany
    claim raw ReadWriteMany holdfast 'volumeMode: Block'
    for name in "${mounted[@]}"; do pod "$name" "$victim" "$(claimed "$name")"; done
    for i in 0 1; do pod raw$i "${nodes[i]}" "$(claimed raw)" "$RAW"; done
    for name in "${mounted[@]}" raw0 raw1; do eventually is_ready "pod/$name"; done
    for name in "${mounted[@]}"; do fill "$name" 1; done
    inside raw0 'echo kept | dd of=/disk conv=fsync status=none'
    for name in "${mounted[@]}" raw; do eventually is_recorded "$name"; done
    cluster=$(holdfast status -o json | jq -r .cluster.id)
    original=$(volume_of recreated)

    bash -c "$rebuild"
    is_gone persistentvolumes || fail "the rebuild has kept Kubernetes' objects"
    step_install
    [ "$(holdfast status -o json | jq -r .cluster.id)" = "$cluster" ] || fail "the installation formed a new cluster"
    eventually has_only_new_tokens
    before=$(attachments)
    rebind --dry-run
    rebind_said "/files would be detached from $victim"
    [[ $(attachments) = "$before" && -z $(k get persistentvolumes -o name) ]] || fail "the dry run has changed something"

    # Two applications were applied too early, and one of them already has an empty volume.
    for name in recreated pending; do claim $name ReadWriteOnce; done
    ready_pod recreated "$refuge" "$(claimed recreated)"
    if rebind; then fail "rebind did not report the recreated claim"; fi
    rebind_said "/recreated cannot be bound: the claim has been created again"
    name=$(volume_of recreated)
    remove {pod,pvc}/recreated
    delete_volumes "$name"
    # A cluster that was upgraded from an earlier chart has no trash.
    if [ -n "$(deleted_volumes id)" ]; then
        if rebind; then fail "rebind did not report the claim's volume in the trash"; fi
        rebind_said "$name (in the trash"
    fi
    rebind --volume "$original"

    for name in "${mounted[@]}"; do pod "$name" "$refuge" "$(claimed "$name")"; done
    ready_pod raw "$spared" "$(claimed raw)" "$RAW"
    inside raw 'head -c 4 /disk | grep -x kept' || fail "the raw block volume has lost its data"
    for name in "${mounted[@]}"; do
        eventually is_ready "pod/$name"
        verify "$name"
    done
    before=$(attachments)
    rebind
    [ "$(attachments)" = "$before" ] || fail "a repeated rebind has changed an attachment"
    fill files 1
}
