#!/bin/bash
# automation.sh PHASE: commands as people automate them, which automation.rs runs with every release.
# HOLDFAST names the program, and the script uses only what release 0.RELEASE offers. The phases share
# the working directory. Each step prints its name, its exit status and its result, separated by tabs.
set -uo pipefail

holdfast() { timeout 60 "$HOLDFAST" "$@"; }
since() { ((RELEASE >= $1)); }
# Release 0.5 restores with `volume restore`.
if since 6; then restorer=backup; else restorer=volume; fi
# step NAME COMMAND...: a step whose result is only its exit status.
step() { "${@:2}" >&2; printf '%s\t%s\t\n' "$1" $?; }
# result NAME COMMAND...: a step whose result is its output.
result() {
    local output
    output=$("${@:2}")
    printf '%s\t%s\t%s\n' "$1" $? "${output//$'\n'/ }"
}
# json FILTER ARGUMENT...
json() { holdfast "${@:2}" -o json | jq -cS "$1"; }
io() { timeout 60 qemu-io -f raw -c "$2" "nbd+unix:///$1?socket=$HOLDFAST_DATA_DIR/nbd.sock"; }
fill() { holdfast volume attach "$1" && io "$1" "write -P $2 0 1M" && holdfast volume detach "$1"; }
first_byte() {
    holdfast volume attach "$1" >&2 && io "$1" 'read -v 0 1' | awk 'NR == 1 { print $2 }' &&
        holdfast volume detach "$1" >&2
}
create() { holdfast volume create "$1" --size 16MiB; }
backups() { json '[.[].backups[].name] | sort' backup list "$1"; }
scheduled() { json '[.[].name] | sort' "$1" schedule list "$2"; }
add_target() { holdfast backup target add vault "file://$PWD/target" --key-file key; }
# restore_in_place VOLUME@BACKUP
restore_in_place() {
    holdfast volume delete "${1%@*}" && holdfast "$restorer" restore "$1" --with-schedules --wait
}
# Waits until the target can restore the last write of a detached volume.
shipped() {
    for _ in {1..300}; do
        [ "$(json .state volume protection "$1")" = '"idle"' ] && return
        sleep 0.2
    done
    return 1
}
# Deletes the volume and all its backups, so that a corrected result does not affect later steps.
discard() {
    holdfast volume delete "$1"
    holdfast backup list "$1" -o json | jq -r '.[].backups[] | .volume_id + "@" + .name' |
        while read -r backup; do holdfast backup delete "$backup"; done
} >&2

first_week() {
    step 'create' create db
    step 'create again' create db
    step 'refuse another size' holdfast volume create db --size 32MiB
    step 'write' fill db 1
    step 'resize' holdfast volume resize db --size 24MiB
    since 5 || return 0

    mkdir target
    (umask 077 && head -c 32 /dev/urandom | base64 >key)
    step 'add a target' add_target
    ! since 6 || step 'label' holdfast volume label db tier=gold 'note=a, b'
    # A restore with release 0.5 dropped the limits, so their fate would depend on the phase of the upgrade.
    ! since 6 || step 'limit' holdfast volume qos db --max-iops 5000 --max-bandwidth 100MiB/s
    step 'back up on Monday' holdfast backup create db --name monday
    step 'write on Tuesday' fill db 2
    step 'back up on Tuesday' holdfast backup create db --name tuesday
    step 'write by mistake' fill db 99
    step 'restore under the same name' restore_in_place db@tuesday
    result 'read the restored volume' first_byte db
    step 'write on Wednesday' fill db 3
    step 'back up on Wednesday' holdfast backup create db --name wednesday
    step 'create a second volume' create home
    ! since 6 || step 'label with spaces' holdfast volume label home 'team = big data'
    ! since 6 || step 'label with an equals sign' holdfast volume label home 'owner=Jo Doe id=7'
    step 'snapshot' holdfast snapshot create home first --label 'by=cron job'
    step 'back up a snapshot' holdfast backup create home@first
    step 'protect' eval 'create pg && holdfast volume protect pg --keep 1d && fill pg 6 && shipped pg'
    step 'note a time, and write later' eval 'fill pg 7 && shipped pg && holdfast volume attach pg &&
        io pg "write 2M 4k" && sleep 1 && date -u +%FT%T.%3NZ >moment && sleep 1 && fill pg 8 && shipped pg'
    since 6 || return 0

    step 'schedule by label' holdfast snapshot schedule set tier=gold yearly --cron '0 0 1 7 *' --keep 2
}

second_week() {
    result 'list' json '[.[] | select(.name == "db") | {name, size_bytes}]' volume list
    result 'read' first_byte db
    step 'create a scratch volume' create scratch
    step 'delete' holdfast volume delete scratch
    step 'refuse a missing volume' holdfast volume show scratch
    since 5 || return 0

    result 'labels' json .labels volume show db
    result 'snapshots by label' json '[.[].name]' snapshot list home --label 'by=cron job'
    step 'clone' holdfast volume clone home@first test
    ! since 6 || step 'label with a blank key' holdfast volume label test ' =x'
    step 'delete the clone' holdfast volume delete test
    step 'verify an old backup' holdfast backup verify db@monday
    step 'refuse a restore over a volume' holdfast "$restorer" restore db@monday
    step 'restore an old backup as a copy' holdfast "$restorer" restore db@monday --as copy --wait
    result 'read the copy' first_byte copy
    step 'limit the copy' holdfast volume qos copy --max-iops 700
    step 'repeat the restore' holdfast "$restorer" restore db@monday --as copy --wait
    result 'limit after the repeated restore' json .qos.max_iops volume show copy
    step 'delete the copy' holdfast volume delete copy
    step 'back up for a day' holdfast backup create db --name brief
    step 'expire a backup' holdfast backup delete db@brief
    step 'expire a backup from before the restore' holdfast backup delete db@monday
    result 'backups after retention' backups db
    step 'restore under the same name again' restore_in_place db@wednesday
    step 'write on Thursday' fill db 4
    step 'back up on Thursday' holdfast backup create db --name thursday

    step 'delete the protected volume' holdfast volume delete pg
    step 'restore a time under the same name' holdfast "$restorer" restore pg --at "$(<moment)" --with-schedules --wait
    result 'read the state of that time' first_byte pg
    step 'write to the protected volume' eval 'fill pg 9 && shipped pg'

    step 'create a volume twice' eval 'create logs && holdfast backup create logs --name nightly &&
        restore_in_place logs@nightly && holdfast backup create logs --name nightly'
    step 'expire one of two namesakes' holdfast backup delete logs@nightly
    result 'repeat that deletion' eval 'holdfast backup delete logs@nightly; backups logs'
    discard logs

    step 'delete a volume with a snapshot' eval 'create old && holdfast snapshot create old kept &&
        holdfast volume delete old'
    ! since 6 || result 'preview a drain' json '[.stuck[].volume | sub("^[0-9a-f-]{36}$"; "ID")] | sort' node drain node1 --dry-run
    since 6 || return 0

    local yearly=(--cron '0 0 1 7 *' --keep 2)
    step 'repeat a schedule' holdfast snapshot schedule set tier=gold yearly "${yearly[@]}"
    result 'schedules of the restored volume' scheduled snapshot db
    step 'select with spaces' holdfast snapshot schedule set 'team = big data' team "${yearly[@]}"
    result 'selected with spaces' scheduled snapshot home
    step 'select with an equals sign' holdfast backup schedule set 'owner=Jo Doe id=7' owner "${yearly[@]}"
    result 'selected with an equals sign' scheduled backup home
    step 'select before labelling' holdfast backup schedule set 'site=Room 1 row=2' site "${yearly[@]}"
    step 'label afterwards' eval 'create new && holdfast volume label new "site=Room 1 row=2"'
    result 'selected afterwards' scheduled backup new
    step 'remove the schedules' eval 'holdfast backup schedule remove "owner=Jo Doe id=7" owner &&
        holdfast backup schedule remove "site=Room 1 row=2" site'
    since 8 || return 0

    step 'select two labels' holdfast backup schedule set 'env=prod app=shop' shop "${yearly[@]}"
    step 'give two labels' holdfast volume label new env=prod app=shop
    result 'selected by two labels' scheduled backup new
    step 'delete into the trash' eval 'fill new 5 && holdfast volume delete new --trash 1h'
    step 'undelete' holdfast volume undelete new
    result 'read the undeleted volume' first_byte new
}

disaster() {
    step 'create on the new cluster' create other
    since 5 || return 0

    step 'add the old target' add_target
    result 'restore everything' json '[.[] | [.volume, .result]]' \
        "$restorer" restore --all --wait
    result 'read after the disaster' first_byte db
    result 'read the protected volume after the disaster' first_byte pg
    result 'settings after the disaster' json '[.size_bytes, .labels, .qos.max_iops]' volume show db
    step 'repeat the disaster script' holdfast "$restorer" restore --all --wait
    step 'back up after the disaster' holdfast backup create db --name friday
    step 'expire a backup of the lost cluster' holdfast backup delete db@tuesday
    # Release 0.8 has left Monday's backup behind.
    result 'backups after the disaster' eval 'backups db | jq -c "map(select(. != \"monday\"))"'
}

"$1"
