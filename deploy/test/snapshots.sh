# shellcheck shell=bash disable=SC2016,SC2034,SC2154 # It shares the variables of ./cluster, and quotes scripts for pods.
# Snapshots, clones and group snapshots of a PostgreSQL server that is being written to.

has_snapshot_crds() {
    k get crd volumesnapshots.snapshot.storage.k8s.io volumegroupsnapshots.groupsnapshot.storage.k8s.io &>/dev/null
}

# The step deletes its server, so it has its own namespace and leaves the examples alone.
step_snapshots() {
    local NAMESPACE=$NAMESPACE-snapshots volumes name
    k create namespace "$NAMESPACE" --dry-run=client -o yaml | create_marked
    eventually matches serviceaccount/default .metadata.name default
    k create configmap clients --from-file "$here/clients"
    k create secret generic postgresql --from-literal "password=$(new_password)"
    start_postgresql postgresql
    start_client postgresql
    eventually is_ready pod/postgresql-client

    mark before-snapshot
    k create -f "$here/../examples/snapshots.yaml"
    await_snapshot volumesnapshot/postgresql
    mark after-snapshot
    mark before-clone
    start_postgresql postgresql-restored
    start_postgresql postgresql-clone
    mark after-clone
    check_copy postgresql-restored snapshot "VolumeSnapshot"
    check_copy postgresql-clone clone "PVC clone"
    matches pvc/data-postgresql-restored-0 .status.capacity.storage '^4Gi$'

    snapshot_group
    check_origin

    volumes=("$(field pvc/data-postgresql-0 .spec.volumeName)")
    remove statefulset/postgresql pvc/data-postgresql-0
    delete_volumes "${volumes[@]}"
    restore data-postgresql-late-0 postgresql 2Gi
    start_postgresql postgresql-late
    check_copy postgresql-late snapshot "VolumeSnapshot, origin deleted"

    k delete --wait=false volumesnapshot/postgresql volumegroupsnapshot/all
    eventually has_no_snapshots
    eventually is_gone volumesnapshots,volumegroupsnapshots
    for name in restored clone; do
        # A new pod mounts the volume again, so it cannot read from the page cache.
        remove "pod/postgresql-$name-0"
        eventually is_ready "pod/postgresql-$name-0"
    done
    check_copy postgresql-restored snapshot "VolumeSnapshot, origin and snapshot deleted"
    check_copy postgresql-clone clone "PVC clone, origin deleted"

    mapfile -t volumes < <(k get pvc --no-headers -o custom-columns=:spec.volumeName)
    remove "namespace/$NAMESPACE"
    delete_volumes "${volumes[@]}"
}

# start_postgresql NAME: the example under this name. It adopts the claim data-NAME-0 if that exists.
start_postgresql() {
    sed -E "s/([nN]ame: )postgresql(\}?)$/\1$1\2/" "$here/../examples/postgresql.yaml" | k create -f -
    eventually is_ready "pod/$1-0"
}

await_snapshot() { eventually matches "$1" .status.readyToUse true; }

# restore CLAIM SNAPSHOT SIZE [CLASS]
restore() {
    k create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec:
  storageClassName: ${4:-holdfast}
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: $3}}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: $2}
END
}

# mark NAME: lets the client write more, and saves the ids that are acknowledged by then. It includes the write that was
# in flight at the call, and the client starts 20 further writes before the function returns.
mark() {
    inside postgresql-client "bash /clients/client await 2; cut -d' ' -f2 /tmp/acknowledged >/tmp/$1; bash /clients/client await 20"
}

# check_copy SERVER MARK EVENT: the server has every write of before-MARK, and none that began after after-MARK.
check_copy() {
    local acknowledged found later
    # The Service can still lead to a replaced pod, whose address does not even refuse a connection.
    eventually inside postgresql-client "PGCONNECT_TIMEOUT=10 SERVER=$1 bash /clients/client list >/tmp/copy"
    inside postgresql-client "cd /tmp; last=\$(tail -1 after-$2); later=0
        while read -r id; do ((id <= last)) || ((++later)); done <copy
        echo \$(wc -l <before-$2) \$(grep -cxFf copy before-$2) \$later >result"
    eventually read_result postgresql-client
    read -r acknowledged found later <"$scratch/result"
    record postgresql "$3" '' "$acknowledged" "$found"
    ((acknowledged > 0 && found == acknowledged)) || fail "$1 lacks writes that were acknowledged before its $2"
    ((later == 0)) || fail "$1 has $later writes that began after its $2"
}

# read_result POD: copies /tmp/result. It fails if `kubectl exec` has lost the output, which can happen.
read_result() { k exec "$1" -- cat /tmp/result >"$scratch/result" && [ -s "$scratch/result" ]; }

check_origin() {
    local examples=(postgresql)
    local -A checked=()
    check_examples "snapshots and clones"
}

# Snapshots the server's volume together with two others, on which a pod appends each line to the first, then the second.
snapshot_group() {
    local first second acknowledged
    claim first ReadWriteOnce
    claim second ReadWriteOnce
    two_volume_pod ordered first second \
        'while echo >>/first/log && sync /first/log && echo >>/second/log && sync /second/log; do echo >>/tmp/acknowledged; done'
    eventually inside ordered 'test -s /tmp/acknowledged'
    k label pvc first second data-postgresql-0 group=all
    mark before-group
    inside ordered 'wc -l </tmp/acknowledged >/tmp/result'
    k create -f - <<END
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata: {name: all}
spec: {source: {selector: {matchLabels: {group: all}}}}
END
    await_snapshot volumegroupsnapshot/all
    mark after-group
    eventually read_result ordered
    acknowledged=$(<"$scratch/result")
    remove pod/ordered

    restore_member data-postgresql-0 data-postgresql-group-0 2Gi
    restore_member first first-restored 1Gi
    restore_member second second-restored 1Gi
    two_volume_pod restored first-restored second-restored 'echo $(wc -l </first/log) $(wc -l </second/log) >/tmp/result; sleep infinity'
    start_postgresql postgresql-group
    check_copy postgresql-group group VolumeGroupSnapshot
    eventually read_result restored
    read -r first second <"$scratch/result"
    echo "The restored volumes have $first and $second lines, of which $acknowledged were acknowledged before the snapshot."
    ((acknowledged > 0 && second >= acknowledged)) || fail "the group snapshot lacks acknowledged writes"
    ((first == second || first == second + 1)) || fail "the group snapshot does not preserve the order of writes"
    remove pod/restored statefulset/postgresql-group
}

# two_volume_pod NAME FIRST_CLAIM SECOND_CLAIM SCRIPT
two_volume_pod() {
    k create -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: tools
      image: $TOOLS_IMAGE
      command: [bash, -c, '$4']
      volumeMounts: [{name: first, mountPath: /first}, {name: second, mountPath: /second}]
  volumes: [{name: first, $(claimed "$2")}, {name: second, $(claimed "$3")}]
END
    eventually is_ready "pod/$1"
}

# restore_member SOURCE_CLAIM NEW_CLAIM SIZE: from the source's snapshot in the group.
restore_member() {
    local member
    member=$(k get volumesnapshots --no-headers -o custom-columns=:metadata.name,:spec.source.persistentVolumeClaimName |
        awk -v claim="$1" '$1 != "postgresql" && $2 == claim { print $1 }')
    await_snapshot "volumesnapshot/$member"
    restore "$2" "$member" "$3"
}

has_no_snapshots() {
    local listed
    listed=$(system exec "$(pod_of node "$spared")" -c node -- holdfast snapshot list -o json) && [ "$listed" = '[]' ]
}
