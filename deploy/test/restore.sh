# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Snapshots each example while its client writes, and restores it in place of the original.

# The new claims take the names of the old ones, so the examples and their clients need no other configuration.
step_restore() {
    local name volumes pods=("${examples[@]/%/-0}")
    have_examples
    for_all_examples snapshot_under_writes
    k get pvc -l "$(selector_of "${examples[@]}")" --no-headers \
        -o custom-columns=:metadata.name,:spec.resources.requests.storage,:spec.storageClassName,:spec.volumeName >"$scratch/claims"
    mapfile -t volumes < <(awk '{ print $4 }' "$scratch/claims")
    k scale statefulsets "${examples[@]}" --replicas 0
    eventually is_gone pods "${pods[@]}"
    k delete pvc -l "$(selector_of "${examples[@]}")" --timeout "${timeout_s}s"
    for name in "${examples[@]}"; do to_client "$name" roll-back; done
    restore_claims
    k scale statefulsets "${examples[@]}" --replicas 1
    await_examples_on "$home"
    check_examples "restore from a snapshot"

    delete_volumes "${volumes[@]}"
    k delete --wait=false volumegroupsnapshots,volumesnapshots -l "$MARK"
    eventually is_gone volumegroupsnapshots,volumesnapshots
}

to_client() { k exec "$1-client" -- bash /clients/client "${@:2}"; }

snapshot_under_writes() {
    to_client "$1" mark before-snapshot
    snapshot_example "$1"
    # A write that was in flight during the snapshot may be in it, and is acknowledged by now.
    to_client "$1" await 10
    to_client "$1" mark after-snapshot
    to_client "$1" await 10
}

# selector_of EXAMPLE...: a StatefulSet gives its claims the labels of its selector.
selector_of() {
    local IFS=,
    echo "app.kubernetes.io/name in ($*)"
}

# Several claims need a group snapshot, which captures them at the same instant.
snapshot_example() {
    local claims kind=VolumeGroupSnapshot api=groupsnapshot source="selector: {matchLabels: {app.kubernetes.io/name: $1}}"
    claims=$(k get pvc -l "$(selector_of "$1")" -o 'jsonpath={.items[*].metadata.name}')
    if [[ $claims != *' '* ]]; then kind=VolumeSnapshot api=snapshot source="persistentVolumeClaimName: $claims"; fi
    create_marked <<END
apiVersion: $api.storage.k8s.io/v1
kind: $kind
metadata: {name: $1}
spec: {source: {$source}}
END
    await_snapshot "$kind/$1"
}

restore_claims() {
    local claim size class snapshot
    while read -ru 3 claim size class _; do
        snapshot=$(field volumesnapshots ".items[?(@.spec.source.persistentVolumeClaimName==\"$claim\")].metadata.name")
        await_snapshot "volumesnapshot/$snapshot"
        restore "$claim" "$snapshot" "$size" "$class"
        # The label lets this step run again. The name of a claim is TEMPLATE-EXAMPLE-0.
        k label "pvc/$claim" "app.kubernetes.io/name=$(cut -d- -f2 <<<"$claim")"
    done 3<"$scratch/claims"
}
