#!/bin/bash
# The guest's side of prove-nvme.sh. Each argument names a part to run.
# shellcheck source-path=SCRIPTDIR disable=SC2016 # Quoted variables belong to prove-nvme.sh.
set -eEuo pipefail
. ./lib.sh
trap 'say "FAILED: line $LINENO: $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || dmesg | tail -40' EXIT

# outside COMMAND: runs a command in prove-nvme.sh, and prints its output.
outside() {
    echo "$*" >request.new && mv request.new request
    while [ -e request ]; do sleep 0.5; done
    cat reply
}
holdfast() { outside holdfast "$@" >/dev/null; }

# create NAME [OPTION…]: attaches a new volume to node2, and sets $printed to its connect command.
create() {
    holdfast volume create "$@" --size 384MiB --stripes "$STRIPES"
    printed=$(outside holdfast volume attach "$1" --node node2 | grep -o 'nvme connect .* 10.0.0.2 .*')
    volume=$1 nqn=${printed##* }
}
connect() { nvme connect -t tcp -a "10.0.0.$1" -s 4420 -n "$nqn" --reconnect-delay 1 "${@:2}" >/dev/null; }
disconnect() { nvme disconnect -n "$nqn" >/dev/null; }
find_disk() { disk=$(echo /dev/nvme*n1) && [ -b "$disk" ]; }
# blackhole add|del N: drops everything that the guest sends to node N, or stops doing so.
blackhole() { ip route "$1" blackhole "10.0.0.$2"; }

# has_path N STATE: succeeds if the controller on node N is live and has this ANA state.
has_path() {
    local it
    for it in /sys/class/nvme/nvme*/nvme*n1; do
        [[ $(paste -d' ' "$it"/{../address,../state,ana_state}) != traddr=10.0.0.$1,*" live "$2 ]] || return 0
    done
    return 1
}
healthy() {
    for n in 2 3 4; do soon has_path $n '*'; done
    outside in_sync "$volume"
}
move() { holdfast volume move "$volume" "node$1" && soon has_path "$1" optimized; }

verify() {
    fio --name=verify --size=8M --rw=randwrite --bssplit=4k/50:16k/20:68k/25:1M/5 --direct=1 --ioengine=libaio \
        --iodepth=16 --verify=crc32c --verify_fatal=1 --verify_state_save=0 --output=/dev/null --eta=never "$@"
}
put() { echo "$1" | dd of="$disk" bs=4k conv=sync oflag=direct status=none; }
holds() { [ "$(dd if="$disk" bs=4k count=1 iflag=direct status=none | tr -d '\0')" = "$1" ]; }

basics() {
    create basics
    says "subnqn: +$nqn" nvme discover -t tcp -a 10.0.0.3 -s 4420
    $printed --hdr-digest --data-digest >/dev/null
    soon find_disk
    local id
    id=$(cut -d: -f3 <<<"$nqn")
    says "nguid +: ${id//-/}" nvme id-ns "$disk"
    for log in smart-log error-log fw-log; do nvme $log "$disk" >/dev/null; done
    verify --filename="$disk" --numjobs=2 --offset=512 --offset_increment=16M --cpus_allowed=0,1 --cpus_allowed_policy=split
    for option in --force --zeroout; do
        put data
        blkdiscard $option --length 4M "$disk" 2>/dev/null
        holds ''
    done
    say "discovery, the printed command, digests, two queues, deallocation and zeroes work"

    mkfs.xfs -q "$disk"
    mount "$disk" /mnt
    verify --filename=/mnt/file
    holdfast volume resize basics --size 512MiB
    soon says "^$((512 << 20))$" blockdev --getsize64 "$disk"
    xfs_growfs /mnt >/dev/null
    nvme reset /dev/nvme?
    verify --filename=/mnt/file --verify_only
    umount /mnt
    xfs_repair -n "$disk" &>/dev/null
    disconnect
    say "XFS survives growth and a controller reset"
}

# Appends and syncs one line at a time, and records each latency in milliseconds.
append() {
    local line=0 began
    until [ -e /tmp/stop ]; do
        began=${EPOCHREALTIME/./}
        echo $((++line)) >>/mnt/lines
        sync /mnt/lines
        echo $(((${EPOCHREALTIME/./} - began) / 1000)) >>/tmp/waits
        sleep 0.1
    done
}
is_beyond() { [ "$(wc -l </tmp/waits)" -gt "$1" ] || ! kill -0 "$appender"; }
# continues EVENT: checks that writes continue after the event, and prints the longest pause.
continues() {
    soon is_beyond $(($(wc -l </tmp/waits) + 4))
    kill -0 "$appender"
    kill -0 "$load"
    say "$1: longest wait $(tail -n +$((seen + 1)) /tmp/waits | sort -n | tail -1) ms"
    seen=$(wc -l </tmp/waits)
}

multipath() {
    create multipath
    nvme connect-all -t tcp -a 10.0.0.3 -s 4420 --reconnect-delay 1 >/dev/null
    # Discovery has also found the volumes of earlier parts.
    sort -u /sys/class/nvme/*/subsysnqn | sed "/$nqn/d" | xargs -rn1 nvme disconnect -n >/dev/null
    soon has_path 2 optimized
    for n in 3 4; do soon has_path $n non-optimized; done
    soon find_disk
    mkfs.ext4 -q "$disk"
    mount "$disk" /mnt
    : >/tmp/waits
    append &
    appender=$! seen=0
    until [ -e /tmp/stop ]; do verify --filename=/mnt/load --rate=1m --randrepeat=0; done &
    load=$!
    continues "no fault"

    move 4
    soon has_path 2 non-optimized
    continues "the engine moves"

    blackhole add 4
    continues "the host is cut off from the engine's node"
    blackhole del 4
    healthy
    continues "the path returns"

    outside isolate 4
    continues "the engine's node is cut off from the other nodes"
    outside rejoin 4
    healthy
    move 4
    continues "the partition heals"

    outside end KILL 4
    continues "the engine's node is killed"
    outside start 4
    healthy
    move 2
    continues "it returns"

    outside signal STOP 2
    continues "the engine's node hangs"
    outside signal CONT 2
    healthy
    continues "it resumes"

    for node in 2 3 4; do
        outside "end TERM $node && start $node"
        healthy
    done
    continues "all nodes restart in turn"

    touch /tmp/stop
    wait $appender
    wait $load
    umount /mnt
    e2fsck -fn "$disk" &>/dev/null
    mount "$disk" /mnt
    seq "$(wc -l </tmp/waits)" | cmp - /mnt/lines
    umount /mnt
    disconnect
    say "ext4 is consistent and has every acknowledged line"
}

# The host alternates between two relays, which keep taking the claim from each other.
round_robin() {
    create alternating
    for n in 3 4; do
        connect $n
        soon has_path $n non-optimized
    done
    soon find_disk
    echo round-robin | tee /sys/class/nvme-subsystem/*/iopolicy >/dev/null
    local began=$SECONDS
    verify --filename="$disk" --size=2M
    disconnect
    say "2 MiB of writes that alternate between relays are correct, and take $((SECONDS - began)) s"
}

# A relay hangs with a write in its socket, and never learns that the host has given it up.
late_write() {
    create late
    connect 4
    soon find_disk
    put first
    outside signal STOP 4
    put late &
    soon says ' [1-9]' cat /sys/class/nvme/nvme*/nvme*n1/inflight
    sleep 0.5
    blackhole add 4
    connect 2
    wait $!
    put newer
    outside "signal CONT 4 && sleep 3 && in_sync late"
    holds newer || fail "the late write has overwritten newer data"
    blackhole del 4
    disconnect
    say "a late write on a lost path does not land"
}

# The guest acts as two hosts, one after the other.
reservations() {
    local other=11111111-2222-4333-8444-555555555555
    create reserved
    connect 3
    soon find_disk
    nvme resv-register "$disk" --nrkey 1 --rrega 0
    nvme resv-acquire "$disk" --crkey 1 --rtype 1 --racqa 0
    put first
    disconnect
    holdfast volume move reserved node4
    connect 2 --hostid $other --hostnqn nqn.2025-01.example:other
    soon find_disk
    says 'Reservation Conflict' nvme write-zeroes "$disk"
    holds first
    nvme resv-register "$disk" --nrkey 2 --rrega 0
    nvme resv-acquire "$disk" --crkey 2 --prkey 1 --rtype 3 --racqa 2
    put second
    disconnect
    connect 4
    soon find_disk
    for line in 'rtype +: 3' 'regctl +: 1' 'rcsts +: 1' 'rkey +: 2' "hostid +: ${other//-/}"; do
        says "$line" nvme resv-report "$disk" --eds --numd 63
    done
    says 'Reservation Conflict' nvme write-zeroes "$disk"
    holds second
    nvme resv-register "$disk" --nrkey 1 --rrega 0
    put third
    nvme resv-release "$disk" --crkey 1 --rrela 1
    says 'regctl +: 0' nvme resv-report "$disk" --eds --numd 63
    say "a reservation holds on every node, survives an engine move, and can be preempted"

    holdfast volume attach reserved --node node3
    soon test ! -e "$disk"
    disconnect
    say "a takeover removes the former host's disk"
}

# kernel_reserves COMMAND: changes a reservation through the block layer, with the key 1. Debian 12 lacks
# `blkpr`, so Perl makes its system call there.
kernel_reserves() {
    if command -v blkpr >/dev/null; then
        blkpr --command "$1" --key 1 --type write-exclusive "$disk"
    else
        perl -e 'my %calls = (register => [0x401870c8, 0, 1, 0], reserve => [0x401070c9, 1, 1],
                release => [0x401070ca, 1, 1], clear => [0x401070cd, 1, 0]);
            my ($call, @fields) = @{$calls{$ARGV[0]}};
            exit !(ioctl(STDIN, $call, my $argument = pack("Q*", @fields)) eq "0 but true")' "$1" <>"$disk"
    fi
}

kernel_reservations() {
    create fenced
    connect 2
    soon find_disk
    for step in 'register regctl 1' 'reserve rtype 1' 'release rtype 0' 'reserve rtype 1' 'clear regctl 0'; do
        read -r command field value <<<"$step"
        kernel_reserves "$command" || fail "the kernel cannot $command"
        says "$field +: $value" nvme resv-report "$disk" --eds --numd 63
    done
    disconnect
    say "the kernel's own Register, Reserve, Release and Clear work"
}

# The host keeps the old subsystem, because its path there leads to a node that it cannot reach.
new_attachment() {
    create again
    connect 4 --ctrl-loss-tmo -1
    soon find_disk
    put kept
    local old_nqn=$nqn old_disk=$disk
    blackhole add 4
    holdfast volume detach again
    nqn=$(outside holdfast volume attach again --node node2 | grep -om1 'nqn\..*')
    connect 2
    soon has_scanned
    [ -b "$disk" ] || fail "the new attachment has no disk"
    [ -b "$old_disk" ]
    holds kept
    disconnect
    blackhole del 4
    nqn=$old_nqn disconnect
    say "a new attachment gets its disk beside that of the old one"
}

has_scanned() { disk=$(printf '%s\n' /dev/nvme*n1 | grep -vx "$old_disk") || says 'duplicate IDs' dmesg; }

# The volume goes away while the host is between two reconnects, with a write outstanding.
ended() {
    check_log
    for end in detach delete; do
        create $end
        connect 2 --ctrl-loss-tmo -1
        soon find_disk
        put data
        blackhole add 2
        holdfast volume detach $end
        [ $end = detach ] || holdfast volume delete $end
        soon says connecting cat /sys/class/nvme/nvme*/state
        (! put late 2>/dev/null) &
        blackhole del 2
        timeout 60 tail --pid $! -f /dev/null || fail "a write hangs after the $end"
        wait $!
        soon test ! -e "$disk"
        disconnect
        say "after a $end, the write fails and the disk is removed"
    done
    dmesg --clear
}

check_log() {
    # When Linux resets a lost path, it cancels read-ahead there (flag 0x80000) and does not retry it on another.
    local read_ahead='dev nvme[0-9]+c[0-9]+n1, .*READ. flags 0x[0-9a-f]*[89a-f][0-9a-f]{4} '
    if dmesg | grep -vE "$read_ahead" | grep -E 'I/O error|EXT4-fs (error|warning)|Corruption|WARNING:|BUG:'; then
        fail "the kernel has logged errors"
    fi
}

# Runs the tests of blktests that need no control over the target. This part runs only if it is named.
blktests() {
    create blktests
    mkdir /tmp/blktests
    tar -C /tmp/blktests -xf blktests.tar
    modprobe -a configfs loop
    mount -t configfs none /sys/kernel/config
    local tests=(nvme/0{04,05,08,10,14,18,19,21,22,23,26,27,28,29,40})
    case $(uname -r) in
    *+*) say "nvme/047 is left out, because it cannot parse this kernel's version; use --suite bookworm" ;;
    *) tests+=(nvme/047) ;;
    esac
    NQN=$nqn NVME_TARGET_CONTROL=$PWD/blktests-target NVMET_TRTYPES=tcp NVME_IMG_SIZE=16M \
        env -C /tmp/blktests ./check "${tests[@]}"
    # Some tests provoke I/O errors, and blktests has checked the log itself.
    dmesg --clear
}

# refused REASON [OPTION…]: checks that a connection fails, and that node2 logs this reason.
refused() {
    if connect 2 "${@:2}" 2>/dev/null; then fail "admitted despite: $1"; fi
    outside "soon grep '$1' \$work/node2.log"
}

access() {
    local host secret controller
    host=$(</etc/nvme/hostnqn)
    secret=$(nvme gen-dhchap-key --hmac 2 --nqn "$host")
    controller=$(nvme gen-dhchap-key)
    create unlisted
    create access --block-size 4096
    holdfast cluster secure
    refused 'start the node with --nvme-hosts'
    : >hosts
    outside 'end TERM 2 && start 2 --nvme-hosts $share/hosts && in_sync access'
    refused 'list it in the file'
    echo "$host access" >hosts
    refused 'give it a secret'
    echo "$host other $secret" >hosts
    refused 'not listed for volume access' --dhchap-secret "$secret"
    echo "$host access $secret $controller" >hosts
    if connect 2 2>/dev/null; then fail "admitted without a secret"; fi
    refused 'secret is wrong' --dhchap-secret "$controller"
    refused 'did not accept' --dhchap-secret "$secret" --dhchap-ctrl-secret "$(nvme gen-dhchap-key)"
    # Discovery lists several paths, but only those of the host's volume.
    [ "$(nvme discover -t tcp -a 10.0.0.2 -s 4420 | sed -n 's/^subnqn: *//p' | sort -u)" = "$nqn" ]
    connect 2 --dhchap-secret "$secret"
    soon find_disk
    put authenticated
    disconnect
    connect 2 --dhchap-secret "$secret" --dhchap-ctrl-secret "$controller" --hdr-digest --data-digest
    soon find_disk
    holds authenticated
    says 'controller authenticated' dmesg
    disconnect
    say "a secure cluster admits only listed hosts that know their secret"
}

# Compares 4 KiB requests with those of the kernel's NBD client. This part runs only if it is named.
compare() {
    local before rate
    create compare --replicas 3
    connect 2
    soon find_disk
    modprobe nbd
    nbd-client 10.0.0.2 /dev/nbd0 -N compare >/dev/null
    dd if=/dev/urandom of="$disk" bs=1M count=8 oflag=direct status=none
    say "medians and ranges of three rounds: requests per second, and µs of node2's CPU for each"
    for job in {1..3}:rand{read,write}:{1,32}:{/dev/nbd0,"$disk"}; do
        IFS=: read -r _ pattern depth device <<<"$job"
        before=$(outside cpu_us 2)
        rate=$(fio --name=compare --filename="$device" --size=8M --io_size=32000k --rw="$pattern" --iodepth="$depth" \
            --direct=1 --ioengine=libaio --minimal --eta=never | cut -d';' -f8,49)
        echo "${job#*:} $((${rate/;/+})) $((($(outside cpu_us 2) - before) / 8000))"
    done | medians
    nbd-client -d /dev/nbd0
    disconnect
}

ip address add 10.0.0.1/24 dev eth1
ip link set eth1 up
mkdir -p /etc/nvme
cat /proc/sys/kernel/random/uuid >/etc/nvme/hostid
echo "nqn.2014-08.org.nvmexpress:uuid:$(</etc/nvme/hostid)" >/etc/nvme/hostnqn
if [ $# = 0 ]; then
    set -- basics multipath round_robin late_write reservations kernel_reservations new_attachment ended
    if grep -q '^CONFIG_NVME.*_AUTH=' /boot/config-*; then set -- "$@" access; else say "SKIPPED: access, because this kernel has no DH-HMAC-CHAP"; fi
fi
for part in "$@"; do $part; done
check_log
say "passed on Linux $(uname -r)"
