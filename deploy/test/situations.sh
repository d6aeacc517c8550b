# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # It shares the variables of ./cluster, and quotes scripts for pods.
# Mistakes and unusual requests that occur in daily use.

MOUNTED='volumeMounts: [{name: data, mountPath: /data}]'
# Without Holdfast's failover, Kubernetes waits six minutes for the volumes of a deleted node.
DELETED_NODE_MAX_S=180

volume_of() { field "pvc/$1" .spec.volumeName; }
cloned() { echo "dataSource: {kind: PersistentVolumeClaim, name: $1}"; }
have_xfs_class() { if is_gone storageclass/holdfast-test-xfs; then class xfs 'csi.storage.k8s.io/fstype: xfs'; fi; }
is_larger() { inside "$1" "test \$(df -BM --output=size /data | tr -dc 0-9) -gt $2"; }
# discard KIND/NAME...: deletes objects while the next step runs. The uninstallation fails if their volumes remain.
discard() { k delete --wait=false "$@"; }

# filled NAME NODE ACCESS [CLASS [MORE [SIZE]]]: a claim with a file, and its pod.
filled() {
    claim "$1" "${@:3}"
    ready_pod "$1" "$2" "$(claimed "$1")"
    fill "$1" 1
}

# filled_set NAME: the same with a StatefulSet, whose pod starts on the first node.
filled_set() {
    steer_to "$victim"
    claim "$1" ReadWriteOnce
    replicated_pod "$1" "$MOUNTED"
    eventually is_ready "pod/$1-0"
    fill "$1-0" 1
}

# claim_has_event CLAIM TEXT
claim_has_event() {
    k get events --field-selector "involvedObject.kind=PersistentVolumeClaim,involvedObject.name=$1" \
        --no-headers -o custom-columns=:message | grep -F "$2"
}

node_pods() { system get pods -l app.kubernetes.io/component=node --no-headers -o "custom-columns=:metadata.name${1:+,:$1}"; }
has_node_pods() { [ "$(node_pods)" = "$1" ]; }

# has_refused OLD_PODS: whether a new node pod has restarted, and has logged the value. It sets `refused`.
has_refused() {
    refused=$(node_pods 'status.containerStatuses[0].restartCount' | grep -vF "$1" | awk '$2 + 0 > 0 { print $1 }') &&
        [ -n "$refused" ] && system logs "$refused" -c node | grep 30minuts
}

step_bad_setting() {
    local before refused
    before=$(node_pods)
    chart upgrade "$image" --wait=false --set node.settings.replace_after=30minuts
    eventually has_refused "$before"
    filled setting "$(system get pod "$refused" -o 'jsonpath={.spec.nodeName}')" ReadWriteOnce
    chart upgrade "$image"
    eventually has_node_pods "$before"
    discard {pod,pvc}/setting
}

step_longhorn_class() {
    class longhorn 'numberOfReplicas: "2", staleReplicaTimeout: "30"'
    claim longhorn ReadWriteOnce holdfast-test-longhorn
    pod longhorn "$victim" "$(claimed longhorn)"
    eventually claim_has_event longhorn "replace numberOfReplicas with replicas"
    discard {pod,pvc}/longhorn storageclass/holdfast-test-longhorn
}

# A clone is larger than its source and has a class with another file system. Another is larger than every disk.
step_large_clones() {
    local gib
    have_xfs_class
    filled small "$victim" ReadWriteOnce holdfast-test-xfs '' 300Mi
    claim larger ReadWriteOnce holdfast "$(cloned small)" 600Mi
    gib=$(holdfast status -o json | jq '[.. | .available_bytes? | numbers] | max / 1073741824 + 8 | floor')
    claim huge ReadWriteOnce holdfast-test-xfs '' "${gib}Gi"
    pod larger "$victim" "$(claimed larger)"
    ready_pod huge "$refuge" "$(claimed huge)"
    fill huge 1
    claim huge-clone ReadWriteOnce holdfast-test-xfs "$(cloned huge)" "${gib}Gi"
    ready_pod huge-clone "$refuge" "$(claimed huge-clone)"
    verify huge-clone
    eventually is_ready pod/larger
    verify larger
    is_larger larger 500 || fail "the clone's file system has kept the size of its source"
    discard {pod,pvc}/{small,larger,huge,huge-clone}
}

# The files are flushed one by one, so the clone has their metadata only in its journal.
step_read_only_clone() {
    local i
    claim busy ReadWriteOnce
    ready_pod busy "$victim" "$(claimed busy)"
    inside busy 'for i in {1..200}; do echo $i >/data/f$i; done; sync /data/f*'
    claim copied ReadOnlyMany holdfast "$(cloned busy)"
    for i in 0 1; do
        ready_pod "copied$i" "${nodes[i]}" "$(claimed copied)"
        inside "copied$i" 'test "$(sort -n /data/f*)" = "$(seq 200)"' || fail "the read-only clone lacks flushed files"
    done
    discard pod/{busy,copied0,copied1} pvc/{busy,copied}
}

step_static_volume() {
    local volume
    have_xfs_class
    filled retained "$victim" ReadWriteOnce holdfast-test-xfs
    volume=$(volume_of retained)
    reclaim "$volume" Retain
    remove {pod,pvc}/retained "persistentvolume/$volume"
    create_marked <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: holdfast-test-static, annotations: {pv.kubernetes.io/provisioned-by: csi.holdfast.internal}}
spec:
  storageClassName: holdfast-test-xfs
  accessModes: [ReadWriteOnce]
  capacity: {storage: 1Gi}
  persistentVolumeReclaimPolicy: Delete
  csi: {driver: csi.holdfast.internal, volumeHandle: $volume}
END
    claim static ReadWriteOnce holdfast-test-xfs 'volumeName: holdfast-test-static'
    eventually matches pvc/static .status.phase Bound
    k patch pvc/static -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
    ready_pod static "$refuge" "$(claimed static)"
    verify static
    eventually has_grown static
    discard {pod,pvc}/static
}

step_sub_path() {
    local home=$victim uid kind
    steer_to "$home"
    claim nested ReadWriteOnce
    pod_security='{runAsUser: 1000, fsGroup: 2000}' replicated_pod nested 'volumeMounts: [{name: data, mountPath: /data, subPath: a/b}]'
    eventually is_ready pod/nested-0
    fill nested-0 1
    inside nested-0 'stat -c %u:%g /data/file | grep -x 1000:2000'
    uid=$(uids_of pod/nested-0) kind=$(kill_helper nested)
    if [ "$kind" = fuse ]; then eventually are_replaced "$uid" pod/nested-0; fi
    eventually is_ready pod/nested-0
    verify nested-0
    fill nested-0 1
    remove statefulset/nested
    eventually is_detached nested
    discard pvc/nested
}

# Deleting a VolumeAttachment fences the pod's device, so Holdfast has to replace the pod.
step_deleted_attachment() {
    local uid began
    filled_set unplugged
    uid=$(uids_of pod/unplugged-0) began=$SECONDS
    remove "volumeattachment/$(field volumeattachments \
        ".items[?(@.spec.source.persistentVolumeName==\"$(volume_of unplugged)\")].metadata.name")"
    eventually are_replaced "$uid" pod/unplugged-0
    eventually is_ready pod/unplugged-0
    note "$((SECONDS - began)) s after its VolumeAttachment was deleted: the pod is ready again"
    verify unplugged-0
    fill unplugged-0 1
    discard {statefulset,pvc}/unplugged
}

# take_snapshot CLAIM: the VolumeSnapshot has the claim's name.
take_snapshot() {
    k create -f - <<END
{"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": "$1"},
 "spec": {"source": {"persistentVolumeClaimName": "$1"}}}
END
    await_snapshot "volumesnapshot/$1"
}

# A namespace is deleted while a claim waits for a restore that cannot succeed.
step_pending_restore() {
    local NAMESPACE=$NAMESPACE-pending
    k create namespace "$NAMESPACE" --dry-run=client -o yaml | create_marked
    class sectors 'blockSize: "4096"'
    eventually matches serviceaccount/default .metadata.name default
    filled origin "$victim" ReadWriteOnce
    take_snapshot origin
    restore pending origin 1Gi holdfast-test-sectors
    pod pending "$victim" "$(claimed pending)"
    eventually claim_has_event pending "block size"
    # The VolumeSnapshot can outlast the pending claim by several minutes.
    timeout_s=$((timeout_s + 300)) remove "namespace/$NAMESPACE" storageclass/holdfast-test-sectors
    eventually silent field volumesnapshotcontents ".items[?(@.spec.volumeSnapshotRef.namespace==\"$NAMESPACE\")].metadata.name"
    eventually has_no_snapshots
}

# No share may exist yet, because its servers would keep their working image.
step_missing_share_image() {
    chart upgrade "$image" --set shares.image.tag=missing
    claim unserved ReadWriteMany
    pod unserved "$victim" "$(claimed unserved)"
    eventually claim_has_event unserved "${image%:*}-share:missing cannot be pulled"
    chart upgrade "$image"
    eventually is_ready pod/unserved
    fill unserved 1
    discard {pod,pvc}/unserved
}

step_device_fallback() {
    local home=$spared condition='.status.conditions[?(@.type=="HoldfastDeviceFallback")].message'
    filled fallback "$home" ReadWriteOnce
    eventually read_device "$(volume_of fallback)"
    if jq -e '.kind == "fuse" and .order.kind == null' "$scratch/device"; then
        eventually matches "node/$home" "$condition" 'module nbd'
        eventually has_event "$home" HoldfastDeviceFallback devices.kind
        eventually claim_warns fallback HoldfastDeviceFallback "kind fuse on node $home: the kernel module nbd"
        remove pod/fallback
    else
        note "the device has not fallen back to FUSE"
    fi
    eventually silent field "node/$home" "$condition"
    discard --ignore-not-found {pod,pvc}/fallback
    # The chart's nodes do not serve NVMe by default.
    class striped 'stripes: "2"'
    filled striped "$home" ReadWriteOnce holdfast-test-striped
    eventually claim_warns striped HoldfastDeviceFallback 'all stripes share one queue'
    discard {pod,pvc}/striped storageclass/holdfast-test-striped
}

used_mib() { holdfast volume show "$(volume_of "$1")" -o json | jq -e '[.replicas[].used_bytes] | max / 1048576 | floor'; }

is_applied() { holdfast volume show "$(volume_of "$1")" -o json | jq -e '.applied_lsn >= .commit_lsn' >/dev/null; }

# uses_less CLAIM MIB
uses_less() {
    local mib
    mib=$(used_mib "$1") && ((mib < $2))
}

# Deleted files free their space, and the volumes can move while trims run. XFS is large enough for several steps.
step_trim() {
    local name names=(trim-ext4 trim-xfs trim-share)
    local -A full
    chart upgrade "$image" --set devices.trimEvery=10s
    await_daemons
    have_xfs_class
    claim trim-ext4 ReadWriteOnce
    claim trim-xfs ReadWriteOnce holdfast-test-xfs '' 13Gi
    claim trim-share ReadWriteMany
    for name in "${names[@]}"; do pod "$name" "$victim" "$(claimed "$name")"; done
    for name in "${names[@]}"; do
        eventually is_ready "pod/$name"
        # XFS spreads directories over the volume.
        inside "$name" 'for i in {1..4}; do mkdir /data/d$i; dd if=/dev/urandom of=/data/d$i/f bs=1M count=2 conv=fsync status=none; done'
        fill "$name" 1
    done
    for name in "${names[@]}"; do
        eventually is_applied "$name"
        full[$name]=$(used_mib "$name")
        inside "$name" 'rm -r /data/d?; sync -f /data'
    done
    for name in "${names[@]}"; do
        eventually uses_less "$name" $((${full[$name]} - 5))
        note "$name used ${full[$name]} MiB, and $(used_mib "$name") MiB after 8 MiB of files were deleted"
    done
    # A new mount cannot read from the page cache.
    remove "${names[@]/#/pod/}"
    for name in "${names[@]}"; do pod "$name" "$refuge" "$(claimed "$name")"; done
    for name in "${names[@]}"; do
        eventually is_ready "pod/$name"
        verify "$name"
    done
    discard "${names[@]/#/pod/}" "${names[@]/#/pvc/}"
    chart upgrade "$image"
}

# The machine and its Node object go together. Meanwhile, a pod on another node keeps writing to a volume of the chart's
# class with two replicas, of which that machine has one.
step_deleted_node() {
    local began volume
    filled_set orphan
    chart upgrade "$image" --set-string storageClasses.holdfast.parameters.replicas=2
    holdfast node cordon "$spared"
    filled pair "$refuge" ReadWriteOnce
    volume=$(volume_of pair)
    await_health
    has_voter_on "$victim" || fail "the volume has no replica on $victim"
    steer_to "$refuge"
    excuse_boot
    undo=$power_on began=$SECONDS
    to_victim "$power_off"
    k delete node "$victim"
    inside pair "timeout $DELETED_NODE_MAX_S dd if=/dev/urandom of=/data/more count=1 conv=fsync status=none"
    note "$((SECONDS - began)) s after the power cut: the volume with two replicas has taken a write"
    holdfast node uncordon "$spared"
    timeout_s=$DELETED_NODE_MAX_S eventually runs_on orphan-0 "$refuge"
    note "$((SECONDS - began)) s after the power cut: the pod is ready on $refuge"
    is_gone "node/$victim" || fail "the Node $victim was created again"
    verify orphan-0
    fill orphan-0 1
    await_victim
    chart upgrade "$image"
    verify pair
    discard {statefulset,pvc}/orphan {pod,pvc}/pair
}

await_victim() {
    restore_victim
    eventually is_ready "node/$victim"
    eventually is_untainted
    eventually are_in_service
    await_daemons
    await_health
    excuse_controllers
}
