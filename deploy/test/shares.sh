# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# ReadWriteMany file systems, and the failover of their NFS servers.

SHARE_SELECTOR=app.kubernetes.io/component=share

# share_field CLAIM KIND PATH: a field of the Service or EndpointSlice of a claim's share.
share_field() {
    local handle
    handle=$(field "pv/$(field "pvc/$1" .spec.volumeName)" .spec.csi.volumeHandle)
    system get "$2/holdfast-share-${handle#*.}" --ignore-not-found -o "jsonpath={$3}"
}

server_of() { share_field "$1" endpointslice '.endpoints[0].nodeName'; }
is_served_on() { [ "$(server_of "$1")" = "$2" ]; }
is_detached() { holdfast volume show "$(field "pvc/$1" .spec.volumeName)" -o json | grep -q '"state": *"detached"'; }

# Prints the kubelet's figure for the capacity of a pod's volume, in MiB.
reported_mib() {
    k get --raw "/api/v1/nodes/$2/proxy/stats/summary" | tr -d ' \n' |
        grep -oP '"capacityBytes":\K\d+(?=[^{}]*"pvcRef":\{"name":"'"$1"'")' | awk '{ print int($1 / 1048576); exit }'
}

is_reported() { [ "$(reported_mib "$1" "$2")" -gt 1536 ] 2>/dev/null; }

# is_admitted NODE CLAIM [HOST_NETWORK]: whether the NFS server accepts a call from a pod on that node. The probe
# is the NULL call of NFS 4, and byte 16 of the reply is 0 if the call was accepted.
is_admitted() {
    local reply
    # shellcheck disable=SC2016 # The variables are the container's.
    reply=$(system run "probe-$RANDOM" --quiet --rm --attach --restart Never --image "$TOOLS_IMAGE" \
        --overrides "{\"spec\": {\"nodeName\": \"$1\", \"hostNetwork\": ${3-true}}}" --command -- bash -c '
        exec 3<>"/dev/tcp/$0/2049"
        printf "\x80\0\0\x28\0\0\0\1\0\0\0\0\0\0\0\2\0\1\x86\xa3\0\0\0\4" >&3; head -c 20 /dev/zero >&3
        sleep 2; head -c 16 <&3 | od -An -j15 -tu1' "$(share_field "$2" service .spec.clusterIP)" | tr -dc 0-9)
    [[ $reply =~ ^[01]$ ]] || fail "the NFS server's reply to $1 was \"$reply\""
    [ "$reply" = 0 ]
}

step_shares() {
    local address
    class shared 'csi.storage.k8s.io/fstype: xfs'
    claim shared ReadWriteMany holdfast-test-shared
    ready_pod first "$victim" "$(claimed shared)"
    ready_pod second "$refuge" "$(claimed shared)"
    fill first
    verify second
    address=$(share_field shared service .spec.clusterIP)

    is_admitted "$refuge" shared || fail "a node that has the claim published is refused"
    if is_admitted "$spared" shared; then fail "a node that does not have the claim published is admitted"; fi
    if is_admitted "$refuge" shared false; then fail "a pod is admitted under its own address"; fi

    k patch pvc/shared -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
    eventually matches pvc/shared .status.capacity.storage '^2Gi$'
    has_grown second || fail "the claim has grown, but its file system has not"
    eventually is_reported shared "$victim"

    # A clone has its source's UUID, and its server may run in the same pod.
    claim copy ReadWriteMany holdfast-test-shared 'dataSource: {kind: PersistentVolumeClaim, name: shared}' 2Gi
    pod_security='{runAsUser: 1234, fsGroup: 5678}' ready_pod third "$spared" "$(claimed copy)"
    verify third
    inside third 'echo changed >/data/sum; touch /data/new; stat -c %u:%g /data/new | grep -x 1234:5678'
    verify first

    remove pod/second
    eventually silent attachments_of shared "$refuge"
    sleep 2
    if is_admitted "$refuge" shared; then fail "a node is still admitted after its last pod has left"; fi
    remove pod/first pod/third
    eventually is_detached shared
    eventually silent system get endpointslices -l $SHARE_SELECTOR -o name
    ready_pod first "$spared" "$(claimed shared)"
    verify first
    [ "$(share_field shared service .spec.clusterIP)" = "$address" ] || fail "the share's address has changed"
    remove pod/first pvc/shared pvc/copy storageclass/holdfast-test-shared
    eventually silent system get services -l $SHARE_SELECTOR -o name
}

# attachments_of CLAIM NODE
attachments_of() {
    k get volumeattachments --no-headers -o custom-columns=:spec.source.persistentVolumeName,:spec.nodeName |
        awk -v volume="$(field "pvc/$1" .spec.volumeName)" -v node="$2" '$1 == volume && $2 == node'
}

# The example with a share, once it runs.
SHARED=wordpress-shared

# Starts WordPress with a replica on the second and on the third node, and moves its NFS server to the first node.
have_shared_example() {
    local node
    if is_gone "deployment/$SHARED"; then
        have_clients
        k create secret generic $SHARED --from-literal "password=$(new_password)" --from-literal "root-password=$(new_password)"
        k cordon "$victim"
        k create -f "$here/../examples/$SHARED.yaml"
        k rollout status --timeout "${timeout_s}s" deployment/$SHARED
        k rollout status --timeout "${timeout_s}s" statefulset/$SHARED-database
        k uncordon "$victim"
        start_client $SHARED
        eventually is_ready pod/$SHARED-client
    fi
    await_health
    if ! is_served_on $SHARED "$victim"; then
        # The controller moves a share off cordoned nodes. Guards stay, so nothing else moves.
        k cordon "$refuge" "$spared"
        eventually is_served_on $SHARED "$victim"
        k uncordon "$refuge" "$spared"
    fi
    check_shared_example "preparation"
}

check_shared_example() {
    local examples=("$SHARED")
    check_examples "$1"
}

# survives WHAT COMMAND...: WordPress writes through the command, and none of its containers restarts.
survives() {
    local before
    before=$(incarnations)
    "${@:2}"
    check_shared_example "$1"
    [ "$(incarnations)" = "$before" ] || fail "\"$1\" restarted an application"
}

has_left_victim() { [[ $(server_of $SHARED) =~ ^($refuge|$spared)$ ]]; }

# lose_server COMMAND UNDO
lose_server() {
    undo=$2
    to_victim "$1"
    eventually has_left_victim
}

recover_server_node() {
    restore_victim
    eventually is_ready "node/$victim"
    eventually is_untainted
    await_daemons
    await_health
    check_shared_example "node returned"
}

step_share_power_cut() {
    have_shared_example
    excuse_boot
    survives "server's power cut" lose_server "$power_off" "$power_on"
    recover_server_node
}

step_share_partition() {
    have_shared_example
    excuse_restarts "$UNLIMITED"
    survives "server partitioned" lose_server "$partition" "$heal"
    recover_server_node
}

drain_server() {
    cordoned=yes
    k drain "$victim" --ignore-daemonsets --delete-emptydir-data --timeout "${timeout_s}s"
    eventually has_left_victim
}

step_share_drain() {
    have_shared_example
    survives "server drained" drain_server
    restore_victim
}

step_share_upgrade() {
    have_shared_example
    survives "helm upgrade" upgrade
}

kill_server() {
    excuse_restarts 1 app.kubernetes.io/component=shares
    # SIGKILL does not reach a container's first process from inside, but this limit does.
    system debug "$(pod_of shares "$victim")" --image "$TOOLS_IMAGE" --target shares --profile sysadmin -- prlimit --pid 1 --cpu=0
    eventually has_restarted "$(pod_of shares "$victim")"
}

has_restarted() { [ "$(system get "$1" -o 'jsonpath={.status.containerStatuses[0].restartCount}')" -gt 0 ]; }

step_share_kill() {
    have_shared_example
    survives "server killed" kill_server
}

replica_on() { k get pods -l app.kubernetes.io/name=$SHARED --field-selector "spec.nodeName=$1" -o name; }

has_replica_on() {
    local pod
    pod=$(replica_on "$1") && [ -n "$pod" ] && is_ready "$pod"
}

# The first node has a replica of WordPress as well as the server, so one NFS client never returns.
step_share_client_power_cut() {
    have_shared_example
    k cordon "$refuge" "$spared"
    remove "$(replica_on "$refuge")"
    eventually has_replica_on "$victim"
    k uncordon "$refuge" "$spared"
    check_shared_example "replica moved"
    excuse_boot
    lose_server "$power_off" "$power_on"
    eventually has_replica_on "$refuge"
    check_shared_example "power cut of the server and a replica"
    recover_server_node
}

# Restores the share and the database from one group snapshot, as `step_restore` does for the other examples.
step_share_restore() {
    local claim snapshot volumes=() database=data-$SHARED-database-0
    local -A modes=(["$SHARED"]=ReadWriteMany ["$database"]=ReadWriteOnce)
    have_shared_example
    k label --overwrite pvc "${!modes[@]}" app.kubernetes.io/name=$SHARED
    snapshot_under_writes $SHARED
    k scale deployment/$SHARED statefulset/$SHARED-database --replicas 0
    for claim in "${!modes[@]}"; do volumes+=("$(field "pvc/$claim" .spec.volumeName)"); done
    k delete pvc "${!modes[@]}" --timeout "${timeout_s}s"
    to_client $SHARED roll-back
    for claim in "${!modes[@]}"; do
        snapshot=$(field volumesnapshots ".items[?(@.spec.source.persistentVolumeClaimName==\"$claim\")].metadata.name")
        await_snapshot "volumesnapshot/$snapshot"
        claim "$claim" "${modes[$claim]}" holdfast "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: $snapshot}" 2Gi
    done
    k cordon "$victim"
    k scale statefulset/$SHARED-database --replicas 1
    k scale deployment/$SHARED --replicas 2
    k rollout status --timeout "${timeout_s}s" deployment/$SHARED
    k uncordon "$victim"
    check_shared_example "restore from a snapshot"
    delete_volumes "${volumes[@]}"
    k delete --timeout "${timeout_s}s" volumegroupsnapshots -l "$MARK"
}
