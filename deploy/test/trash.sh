# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# The examples' namespace is deleted while their clients write, and its claims return from the trash.

undelete() { plugin undelete --namespace "$NAMESPACE" "$@"; }
deleted_volumes() { holdfast volume list --deleted -o json | jq -r ".[].$1"; }
bindings() { k get pvc -o 'jsonpath={range .items[*]}{.metadata.name} {.spec.volumeName}{"\n"}{end}'; }

# The examples and their clients run again afterwards, so any step can follow.
step_deleted_namespace() {
    local name before volumes followers=()
    have_examples
    # Earlier steps may have deleted claims on purpose.
    for name in $(deleted_volumes id); do holdfast volume purge "$name"; done
    undelete_one_claim

    before=$(bindings)
    mapfile -t volumes < <(cut -d' ' -f2 <<<"$before")
    k get secrets -o json | jq '.items[] | .metadata |= {name}' >"$scratch/secrets"
    for name in "${examples[@]}"; do
        k exec "$name-client" -- tar -cC /tmp rolled-back written-after-snapshot >"$scratch/$name.tar"
        : >"$scratch/$name.ledger"
        k exec "$name-client" -- tail -n +1 -s 0.1 -f /tmp/acknowledged >"$scratch/$name.ledger" 2>/dev/null &
        followers+=($!)
        eventually has_ledger "$name"
    done
    remove "namespace/$NAMESPACE"
    wait "${followers[@]}" || true
    delete_volumes "${volumes[@]}"
    undelete --dry-run
    [ "$(deleted_volumes name | sort)" = "$(printf '%s\n' "${volumes[@]}" | sort)" ] || fail "the trash lacks volumes of the namespace"

    undelete
    undelete
    [ "$(bindings)" = "$before" ] || fail "the claims have not returned with their volumes"
    apply_examples_again
    check_examples "namespace deleted"
}

has_ledger() { (($(wc -l <"$scratch/$1.ledger") >= ${checked[$1]})); }

# The claim is deleted as soon as it has data, so it must have been recorded by then.
undelete_one_claim() {
    local volume
    claim mistake ReadWriteOnce
    ready_pod mistake "$spared" "$(claimed mistake)"
    fill mistake 1
    volume=$(volume_of mistake)
    remove {pod,pvc}/mistake
    delete_volumes "$volume"
    undelete --claim mistake
    ready_pod mistake "$spared" "$(claimed mistake)"
    verify mistake
    remove {pod,pvc}/mistake
    delete_volumes "$volume"
    holdfast volume purge "$volume"
}

# Each new client continues with unused ids, and also checks the writes of its predecessor.
apply_examples_again() {
    local name first_id=$((SECONDS * 1000))
    k label namespace "$NAMESPACE" "$MARK=yes" pod-security.kubernetes.io/enforce=baseline
    eventually matches serviceaccount/default .metadata.name default
    k create -f "$scratch/secrets"
    have_clients
    steer_to "$home"
    for name in "${examples[@]}"; do steerable "$name" | k apply -f -; done
    await_examples_on "$home"
    for name in "${examples[@]}"; do
        start_client "$name"
        eventually is_ready "pod/$name-client"
        k exec -i "$name-client" -- tar -xC /tmp <"$scratch/$name.tar"
        # Whole lines are appended one by one, because the client appends to the file too.
        k exec -i "$name-client" -- bash -c "while read -r at id; do echo \$at \$id; echo \$at >/tmp/checked; done >>/tmp/acknowledged" \
            <"$scratch/$name.ledger"
    done
}
