# shellcheck shell=bash disable=SC2034,SC2154 # A part of ./cluster, whose variables it shares.
# A machine whose system is reinstalled, and whose raw devices stay as they are.

# disks_of NODE FIELD
disks_of() { holdfast disk list -o json | jq -r "[.[] | select(.node == \"$1\").$2] | sort[]"; }
has_disks() { [ "$(disks_of "$1" id)" = "$2" ]; }

# The examples' volumes have their only replica on the first node when it loses its power, so every row that they
# have afterwards comes from its devices. They get their other replicas back at the end.
step_reinstalled_machine() {
    local id disks volume began name
    local -A counts=()
    have_examples "$victim"
    await_health
    if disks_of "$victim" path | grep -v '^/dev/'; then fail "reinstalled-machine needs node.devices in --values"; fi
    id=$(id_of "$victim") disks=$(disks_of "$victim" id)
    holdfast node tag "$victim" only-copy
    for name in "${examples[@]}"; do
        for volume in $(field "pod/$name-0" '.spec.volumes[*].persistentVolumeClaim.claimName'); do
            volume=$(field "persistentvolume/$(field "pvc/$volume" .spec.volumeName)" .spec.csi.volumeHandle)
            volume=${volume%%.*}
            counts[$volume]=$(holdfast volume show "$volume" -o json | jq -r '"\(.replicas_wanted) \(.min_replicas)"')
            holdfast volume replicas "$volume" 1 --min-replicas 1
            holdfast volume place "$volume" --tags only-copy
            eventually is_only_on "$victim"
            holdfast volume place "$volume" --tags none
        done
    done
    check_examples "one replica"
    for volume in "${!counts[@]}"; do is_only_on "$victim" || fail "$volume has left $victim"; done

    excuse_boot
    excuse_joins
    steer_to "$refuge"
    undo=$power_on
    to_victim "$power_off"
    for name in "${examples[@]}"; do eventually matches "pod/$name-0" .spec.nodeName "^$refuge\$"; done
    to_victim "$wipe"
    restore_victim
    began=$SECONDS
    eventually has_new_id "$victim" "$id"
    eventually has_disks "$victim" "$disks"
    note "$((SECONDS - began)) s after the power returned: $victim is a new node with its old devices"
    await_examples_on "$refuge"
    check_examples "machine reinstalled, one replica"

    for volume in "${!counts[@]}"; do
        holdfast volume replicas "$volume" "${counts[$volume]% *}" --min-replicas "${counts[$volume]#* }"
    done
    eventually has_none_of "$id"
    recover_victim
    excuse_controllers
}
