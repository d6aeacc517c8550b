# shellcheck shell=bash disable=SC2154 # A part of ./lab, whose variables it shares.
# Machines that return with the only replica of a volume (ADR 0101).

# only_on N: creates the volume `single`, whose only replica is on nodeN.
only_on() {
    local name others
    others=$(hf node list -o json | jq -r ".[].name | select(. != \"node$1\")")
    for name in $others; do eventually hf node cordon "$name"; done
    hf volume import single db.raw --replicas 1 &>/dev/null
    for name in $others; do hf node uncordon "$name" &>/dev/null; done
}

has_single() {
    eventually hf volume export single back.raw --overwrite
    cmp db.raw back.raw
}

delete_machine() { stop "node$1" && k delete "node/node$1" pod/holdfast-{node,guard}-"$1" --force &>/dev/null; }
boot_fourth() { boot 4 dir4 "--devices=$work/bay4/*"; }

# A fourth machine has the volume `single` on a raw device.
fourth_with_single() {
    mkdir bay{3,4} && device drive && mv drive bay4/
    machine 4 && boot_fourth
    eventually says bay4/drive hf disk list
    eventually is_listed 4
    only_on 4
}

# The drive of a removed node has gone to another member, and is then put back into its old machine.
part_moved_drive() {
    cluster
    fourth_with_single
    delete_machine 4
    mv bay4/drive bay3/
    eventually hf disk add "$work/bay3/drive" --node node3 --take-over
    eventually says 'node4 +StorageNodeRemoved' events
    machine 4 && boot_fourth
    eventually grep 'no block device' node4.log
    stop node3
    mv bay3/drive bay4/
    # Release 0.7 left this permission behind.
    hf disk list -o json | jq -r '.[].id' >dir4/erased-disks
    boot 3 dir3 && boot_fourth
    eventually grep 'rejected a disk.*--take-over' node4.log
    [ ! -e dir4/erased-disks ]
    eventually hf disk add "$work/bay4/drive" --node node4 --take-over
    has_single
}

# A removed machine returns with a volume that the recovered catalogue has never known.
part_unlisted_volume() {
    cluster
    hf volume delete db --trash 0s --yes &>/dev/null
    eventually not says '"replicas": *[1-9]' hf disk list -o json
    stop node3
    only_on 2
    has_single
    stop control
    delete_machine 1 && delete_machine 2
    "$HOLDFAST_BIN" cluster recover --data-dir dir3/node --majority-is-lost &>/dev/null
    mv dir1 lost && ln -s dir3 dir1
    boot 3 dir3
    control 5s
    eventually says 'node2 +StorageNodeRemoved' events
    machine 2 && boot 2 dir2
    eventually id_of node2
    sleep 5
    eventually hf volume adopt single
    has_single
}

# A machine of a secure cluster loses its node.dir, first under a controller that removes nodes, and then under one
# that waits for the operator.
part_reinstalled() {
    local id
    cluster
    hf cluster secure &>/dev/null
    HOLDFAST_JOIN_TOKEN=$(hf token create --role join -o json 2>/dev/null | jq -r .token)
    export HOLDFAST_JOIN_TOKEN
    fourth_with_single
    id=$(id_of node4)
    hf volume attach single --node node4 &>/dev/null
    stop node4 && rm -r dir4 && boot_fourth
    eventually says "StorageNodeRemoved.*$id" events
    has_single
    eventually not is_tainted node4
    control never
    id=$(id_of node4)
    stop node4 && rm -r dir4 && boot_fourth
    eventually says "node tag $id machine-reinstalled" events
    sleep "$LONG_S"
    not id_of node4
    hf node tag "$id" machine-reinstalled &>/dev/null
    eventually id_of node4
    has_single
    eventually hf node remove "lost-$id" --force
    eventually has_healthy_status hf
}
