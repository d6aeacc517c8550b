# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Claims with Holdfast's own encryption: copies, growth, a share, a key rotation, and the loss of the key.

# claim_warns CLAIM REASON TEXT: selects by UID, as `kubectl describe` does.
claim_warns() {
    [[ $(k get events --field-selector "involvedObject.uid=$(uids_of "pvc/$1"),reason=$2" \
        -o 'jsonpath={.items[*].message}') = *"$3"* ]]
}

# has_keys NODE
has_keys() {
    [ "$(system exec "$(pod_of node "$1")" -c node -- sh -c 'cksum </keys/wrapping/keys')" = "$(cksum <"$scratch/keys")" ]
}

# set_keys NAME...: puts these keys into the Secret, and waits until every node has them.
set_keys() {
    local name
    for name; do
        [ -e "$scratch/$name.key" ] || head -c 32 /dev/urandom | base64 >"$scratch/$name.key"
        cat "$scratch/$name.key"
    done >"$scratch/keys"
    system create secret generic holdfast-keys --from-file "$scratch/keys" --dry-run=client -o yaml | system apply -f -
    # A change of a pod makes the kubelet refresh its files without waiting for the next period.
    system annotate --overwrite pods -l app.kubernetes.io/component=node "$MARK=$SECONDS"
    for name in "${nodes[@]}"; do eventually has_keys "$name"; done
}

# wrapping_key CLAIM: fails unless the claim's volume is encrypted.
wrapping_key() { holdfast volume show "$(volume_of "$1")" -o json | jq -er .wrapped_by; }

step_encryption() {
    local name old new names=(sealed sealed-restored sealed-clone sealed-share)
    # Later upgrades keep these values, because the volumes in the trash still need the key.
    values+=(--values "$here/../values/encryption.yaml")
    chart upgrade "$image"
    await_daemons

    # The nodes run without the Secret, and the claim waits for it.
    claim sealed ReadWriteOnce holdfast-encrypted
    pod sealed "$victim" "$(claimed sealed)"
    eventually claim_warns sealed ProvisioningFailed 'wrapping key'
    set_keys old
    eventually is_ready pod/sealed
    fill sealed
    old=$(wrapping_key sealed)

    k create -f - <<END
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: sealed}
spec: {source: {persistentVolumeClaimName: sealed}}
END
    await_snapshot volumesnapshot/sealed
    restore sealed-restored sealed 1Gi holdfast-encrypted
    claim sealed-clone ReadWriteOnce holdfast-encrypted "$(cloned sealed)"
    for name in sealed-restored sealed-clone; do
        ready_pod "$name" "$victim" "$(claimed "$name")"
        verify "$name"
    done
    filled sealed-share "$victim" ReadWriteMany holdfast-encrypted
    grows_and_moves sealed-growing xfs 'encryption: holdfast'

    set_keys new old
    holdfast cluster rewrap
    for name in "${names[@]}"; do
        new=$(wrapping_key "$name")
        [ "$new" != "$old" ] || fail "the volume of $name still has the old wrapping key"
    done

    # Without their key, attached volumes keep serving, and others wait.
    set_keys unrelated
    for name in "${names[@]}"; do eventually claim_warns "$name" EncryptionKeyUnavailable "$new"; done
    fill sealed
    remove "${names[@]/#/pod/}"
    for name in "${names[@]}"; do
        eventually is_detached "$name"
        pod "$name" "$refuge" "$(claimed "$name")"
    done
    eventually matches volumeattachments '.items[*].status.attachError.message' 'cannot unwrap'

    set_keys new
    for name in "${names[@]}"; do
        eventually is_ready "pod/$name"
        verify "$name"
    done
    remove volumesnapshot/sealed "${names[@]/#/pod/}" "${names[@]/#/pvc/}"
    eventually has_healthy_status
}
