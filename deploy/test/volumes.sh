# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# Tests each kind of volume with bare pods.

# claim_spec ACCESS [CLASS [MORE [SIZE]]]
claim_spec() { echo "{accessModes: [$1], storageClassName: ${2:-holdfast}, resources: {requests: {storage: ${4:-1Gi}}}${3:+, $3}}"; }

# claim NAME ACCESS [CLASS [MORE [SIZE]]]
claim() {
    k create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: $(claim_spec "${@:2}")
END
}

# pod NAME NODE SOURCE [USE]: uses node affinity instead of nodeName, because a claim binds only
# when the scheduler places its pod.
pod() {
    local mounted='volumeMounts: [{name: data, mountPath: /data}]'
    k create -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: ${pod_security-null}
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: ["$2"]}]}]
  containers: [{name: tools, image: "$TOOLS_IMAGE", command: [sleep, infinity], ${4:-$mounted}}]
  volumes: [{name: data, $3}]
END
}

ready_pod() {
    pod "$@"
    eventually is_ready "pod/$1"
}

claimed() { echo "persistentVolumeClaim: {claimName: $1}"; }
reclaim() { k patch persistentvolume "$1" -p "{\"spec\": {\"persistentVolumeReclaimPolicy\": \"$2\"}}"; }
inside() { k exec "$1" -- bash -eo pipefail -c "$2"; }
# fill POD [MIB]
fill() { inside "$1" "cd /data; dd if=/dev/urandom of=file bs=1M count=${2-32} iflag=fullblock status=none; sha256sum file >sum; sync -f ."; }
verify() { inside "$1" 'cd /data; sha256sum --check sum'; }
has_grown() { [ "$(inside "$1" 'df -BM --output=size /data | tr -dc 0-9')" -gt 1536 ]; }

# class NAME PARAMETERS
class() {
    create_marked <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: holdfast-test-$1}
provisioner: csi.holdfast.internal
parameters: {$2}
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
END
}

# grows_and_moves NAME FILE_SYSTEM [PARAMETERS]
grows_and_moves() {
    class "$1" "csi.storage.k8s.io/fstype: $2${3:+, $3}"
    claim "$1" ReadWriteOnce "holdfast-test-$1"
    ready_pod "$1" "$victim" "$(claimed "$1")"
    inside "$1" "grep ' /data $2 ' /proc/mounts"
    fill "$1"
    k patch "pvc/$1" -p '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
    eventually matches "pvc/$1" .status.capacity.storage '^2Gi$'
    eventually has_grown "$1"
    remove "pod/$1"
    ready_pod "$1" "$refuge" "$(claimed "$1")"
    verify "$1"
    remove "pod/$1" "pvc/$1" "storageclass/holdfast-test-$1"
}

step_file_systems() {
    local name
    for name in "${file_systems[@]}"; do grows_and_moves "$name" "$name"; done
}

step_luks() {
    local secret=csi.storage.k8s.io/node-stage-secret
    k create secret generic luks --from-literal "passphrase=$(new_password)"
    grows_and_moves luks xfs "encryption: luks, $secret-name: luks, $secret-namespace: $NAMESPACE"
    remove secret/luks
}

# has_limit VOLUME TEXT
has_limit() { [[ $(holdfast volume show "$1") = *"limits     $2"* ]]; }

step_limits() {
    local volume
    class limits 'maxIops: "500"'
    claim limited ReadWriteOnce holdfast-test-limits
    ready_pod limited "$victim" "$(claimed limited)"
    volume=$(field pvc/limited .spec.volumeName)
    has_limit "$volume" "500 IOPS" || fail "the volume lacks the limit of its StorageClass"
    create_marked <<END
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: holdfast-test-limits}
driverName: csi.holdfast.internal
parameters: {maxIops: "2000", maxBandwidth: 20Mi}
END
    k patch pvc/limited -p '{"spec": {"volumeAttributesClassName": "holdfast-test-limits"}}'
    eventually matches pvc/limited .status.currentVolumeAttributesClassName holdfast-test-limits
    eventually has_limit "$volume" "2000 IOPS, 20MiB/s"
    fill limited
    verify limited
    remove pod/limited pvc/limited {storageclass,volumeattributesclass}/holdfast-test-limits
}

step_access_modes() {
    read_write_once_pod
    read_only_many
    block_read_write_many
}

read_write_once_pod() {
    claim alone ReadWriteOncePod
    ready_pod first "$victim" "$(claimed alone)"
    fill first
    pod second "$victim" "$(claimed alone)"
    eventually matches pod/second '.status.conditions[?(@.type=="PodScheduled")].message' ReadWriteOncePod
    remove pod/first
    eventually is_ready pod/second
    verify second
    remove pod/second pvc/alone
}

# A volume is filled under one claim and read under another: the attacher refuses one that has both modes.
read_only_many() {
    local volume i
    claim written ReadWriteOnce
    ready_pod writer "$victim" "$(claimed written)"
    fill writer
    volume=$(field pvc/written .spec.volumeName)
    reclaim "$volume" Retain
    remove pod/writer pvc/written
    eventually silent field volumeattachments ".items[?(@.spec.source.persistentVolumeName==\"$volume\")].metadata.name"
    k patch persistentvolume "$volume" --type merge \
        -p '{"spec": {"accessModes": ["ReadOnlyMany"], "claimRef": {"name": "read", "uid": null, "resourceVersion": null}}}'
    claim read ReadOnlyMany holdfast "volumeName: $volume"
    # The pods do not ask for read-only, so that it is the driver that refuses their writes.
    for i in 0 1 2; do ready_pod "reader$i" "${nodes[i]}" "$(claimed read)"; done
    reclaim "$volume" Delete
    for i in 0 1 2; do
        verify "reader$i"
        inside "reader$i" '! touch /data/new'
    done
    remove pod/reader{0,1,2} pvc/read
}

block_read_write_many() {
    local i written found
    claim shared ReadWriteMany holdfast 'volumeMode: Block'
    for i in 0 1; do
        ready_pod "block$i" "${nodes[i]}" "$(claimed shared)" 'volumeDevices: [{name: data, devicePath: /dev/data}]'
    done
    # The third round rereads the same range on the same node, which would expose a stale cache.
    for i in 0 1 0; do
        written=$(inside "block$i" 'head -c 4M /dev/urandom >/tmp/new
            dd if=/tmp/new of=/dev/data bs=1M oflag=direct conv=fsync status=none; sha256sum </tmp/new')
        found=$(inside "block$((1 - i))" 'dd if=/dev/data bs=1M count=4 iflag=direct status=none | sha256sum')
        [ "$found" = "$written" ] || fail "${nodes[1 - i]} does not read what ${nodes[i]} wrote"
    done
    remove pod/block{0,1} pvc/shared
}

step_ephemeral() {
    local volume
    class ephemeral ''
    ready_pod ephemeral "$victim" "ephemeral: {volumeClaimTemplate: {spec: $(claim_spec ReadWriteOnce holdfast-test-ephemeral)}}"
    fill ephemeral
    verify ephemeral
    volume=$(field pvc/ephemeral-data .spec.volumeName)
    remove pod/ephemeral
    eventually is_gone pvc/ephemeral-data "persistentvolume/$volume"
    [[ $(deleted_volumes name) != *"$volume"* ]] || fail "the ephemeral volume is in the trash"
    remove storageclass/holdfast-test-ephemeral
}

# Times 20 claims, from their creation until all their pods are ready.
step_claims() {
    local i began elapsed volumes
    for i in {1..20}; do
        cat <<END
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: many$i, labels: {set: many}}, spec: $(claim_spec ReadWriteOnce)}
---
apiVersion: v1
kind: Pod
metadata: {name: many$i, labels: {set: many}}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: tools, image: "$TOOLS_IMAGE", command: [sleep, infinity], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, $(claimed "many$i")}]
END
    done >"$scratch/many.yaml"
    began=${EPOCHREALTIME/[.,]/}
    k create -f "$scratch/many.yaml" >/dev/null
    eventually are_many_ready
    elapsed=$(((${EPOCHREALTIME/[.,]/} - began) / 100000))
    record "20 claims" "creation, until their pods run" "$((elapsed / 10)).$((elapsed % 10))" '' ''
    mapfile -t volumes < <(k get pvc -l set=many --no-headers -o custom-columns=:spec.volumeName)
    k delete --wait=false pods,pvc -l set=many >/dev/null
    delete_volumes "${volumes[@]}"
}

are_many_ready() {
    [ "$(k get pods -l set=many -o 'jsonpath={.items[*].status.conditions[?(@.type=="Ready")].status}' | grep -o True | wc -l)" = 20 ]
}

# Waits until volumes whose claims were deleted are gone. The chart's class may be one that retains them.
delete_volumes() {
    [ $# -gt 0 ] || return 0
    k patch persistentvolume "$@" -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}' &>/dev/null || true
    eventually is_gone persistentvolumes "$@"
}
