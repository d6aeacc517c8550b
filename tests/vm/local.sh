# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-local.sh: devices that reach their node through its Unix socket.
set -euo pipefail
. ./lib.sh
. ./load.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; tail /run/holdfast/device/*.log /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/tmp/node
# The node is emulated too, so the load is light.
export RATE=128k LINES_EACH=4
REQUESTS=1000

start_node() {
    holdfast node --name node1 --wal-segment-mib 4 --wal-segments 16 --poll-us 0 >>/tmp/node.log 2>&1 &
    node=$!
}
stop_node() {
    kill "-$1" $node
    wait $node || true
}
volume() { holdfast volume "$@" >/dev/null; }
attach() { holdfast device attach db --kind "$kind" "$@" >/dev/null; }
kernel_is() { printf '%s\n' "$1" "$(uname -r)" | sort -VC; }

only_nbd_direct() {
    kill -STOP "$(helper_pid)"
    goes_on "its process is stopped, and the kernel does not need it"
    kill -CONT "$(helper_pid)"
}

# Every tag is in flight when the helper dies, so the kernel has no command left to cancel.
only_ublk() {
    kill -STOP $node
    fio --name=full --filename=/dev/holdfast/db --rw=randread --bs=4k --direct=1 --ioengine=libaio \
        --iodepth=256 --number_ios=512 --invalidate=0 --eta=never --output=/dev/null &
    local full=$!
    # shellcheck disable=SC2016
    soon awk '{ exit $1 + $2 < 128 }' /sys/block/ublkb*/inflight
    say "the queue is full"
    kill_helper
    kill -CONT $node
    attach
    wait $full
    goes_on "its process is killed with a full queue"
}

prove() {
    say "=== $kind"
    start_supervisor
    attach --mount /srv/db
    start_load
    replace_supervisor
    if dmesg | grep -E 'nbd|ublk' | grep -v 'Possible stuck request'; then fail "the kernel has noticed a handover"; fi
    kill_supervisor
    stop_node TERM && start_node
    goes_on "its node is stopped and started"
    stop_node KILL
    soon says waiting holdfast device list
    start_node
    goes_on "its node is killed and started"
    kill_helper
    attach
    goes_on "its process is killed, and it is taken up"
    "only_${kind/-/_}"
    if [ "$kind" = nbd-direct ] || kernel_is 6.16; then
        volume resize db --size "$((size_mib += 128))MiB"
        attach
        write_block db
        [ "$(blockdev --getsize64 /dev/holdfast/db)" = $((size_mib << 20)) ] || fail "it has not grown"
        goes_on "it grows"
    fi
    if [ "$kind" = nbd-direct ] && [ -e older ]; then
        kill_helper
        start_supervisor
        soon says connected holdfast device list
        install older /tmp/holdfast
        PATH=/tmp:$PATH replace_supervisor
        replace_supervisor
        kill_supervisor
    fi
    stop_load
    dmesg | sed -n 's/.*block nbd0: \([A-Za-z ]*\).*/the kernel has logged: \1/p' | sort | uniq -c
    if dmesg | grep -E 'I/O error|WARNING|EXT4-fs error'; then fail "an error has got through"; fi

    say "without its process it is detached, and nothing is lost"
    echo unsynced >/srv/db/late
    kill_helper
    soon holdfast device detach db
    attach --mount /srv/db
    says unsynced cat /srv/db/late || fail "what was in memory is lost"
    seq "$(acknowledged)" | cmp - /srv/db/lines
    say "$(acknowledged) lines acknowledged, $(wc -l </srv/db/lines) found"
    fio --name=verify --filename=/srv/db/verify --size=4M --rw=randwrite --bsrange=4k-1M --direct=1 \
        --ioengine=libaio --iodepth=8 --verify=crc32c --verify_state_save=0 --eta=never --output=/dev/null

    say "it fails when its attachment ends"
    volume detach db
    if write_block db; then fail "it still writes"; fi
    holdfast device detach db

    say "it stays while it is open, and discards and zeroes ranges"
    attach
    for flag in --zeroout --force; do
        write_block db
        blkdiscard $flag --offset $((140000 * 4096)) --length 4096 /dev/holdfast/db
        dd if=/dev/holdfast/db bs=4096 skip=140000 count=1 iflag=direct status=none | cmp -n 4096 - /dev/zero
    done
    if [ "$kind" = ublk ] && holdfast device detach db 3</dev/holdfast/db; then fail "it went while it was open"; fi

    say "by force it goes without a process and without a node"
    attach --mount /srv/db
    rm /srv/db/{late,lines,load}
    sync
    echo unsynced >/srv/db/later
    kill_helper
    stop_node KILL
    if holdfast device detach db; then fail "it went with what was in memory"; fi
    holdfast device detach db --force --keep-attached
    soon test ! -e /sys/block/nbd0/pid -a ! -e /dev/ublkc0
    start_node
    soon volume show db
}

# The system calls that a tracing instance has seen.
calls() { awk '/^(entries|overrun):/ { n += $2 } END { print n }' "$tracing/$1"/per_cpu/*/stats; }
switches() { awk '$1 == "ctxt" { print $2 }' /proc/stat; }
# totals DEPTH COUNT: the helper's system calls, the machine's, and the machine's context switches.
totals() {
    local before
    before=$(switches)
    tee "$tracing"/{helper,all}/trace </dev/null
    fio --name=count --filename=/dev/holdfast/db --rw=randread --bs=4k --direct=1 --ioengine=libaio \
        --iodepth="$1" --number_ios="$2" --eta=never --output=/dev/null
    echo "$(calls helper) $(calls all) $(($(switches) - before))"
}
count() {
    local tracing=/sys/kernel/tracing/instances depth
    mount -t tracefs none /sys/kernel/tracing
    mkdir $tracing/{helper,all}
    say "for each 4k read: kind, depth, system calls of the helper and of all processes, context switches"
    for kind in fuse nbd ublk nbd-direct; do
        attach
        helper_pid >$tracing/helper/set_event_pid
        tee $tracing/{helper,all}/events/raw_syscalls/sys_enter/enable <<<1 >/dev/null
        for depth in 1 16; do
            # The shorter run cancels out the start of fio.
            echo "$kind $depth $(totals $depth 100) $(totals $depth $((100 + REQUESTS)))" |
                awk -v n=$REQUESTS '{ printf "%-12s %2d %5.1f %5.1f %5.1f\n", $1, $2, ($6 - $3) / n, ($7 - $4) / n, ($8 - $5) / n }'
        done
        tee $tracing/{helper,all}/events/raw_syscalls/sys_enter/enable <<<0 >/dev/null
        holdfast device detach db >/dev/null
    done
}

uname -r
modprobe -a fuse loop
size_mib=640
start_node
soon says "^ready" cat /tmp/node.log
say "the node is ready"
volume create db --size ${size_mib}MiB --replicas 1
for kind in "$@"; do
    if [ "$kind" = count ]; then count; else prove; fi
done
say "all is well"
