# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-local.sh: devices that reach their node through its Unix socket.
set -euo pipefail
. ./lib.sh
. ./load.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; tail /run/holdfast/device/*.log /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/tmp/node HOLDFAST_DISK_SHARDS=$STRIPES HOLDFAST_SHARDS=$STRIPES
# The node is emulated too, so the load is light.
export RATE=128k LINES_EACH=4
REQUESTS=1000

NODE=(holdfast node --wal-segment-mib 4 --wal-segments 16 --poll-us 0)

start_node() {
    "${NODE[@]}" --name node1 --nvme "${nvme_ip:-127.0.0.1}:4420" >>/tmp/node.log 2>&1 &
    node=$!
}
stop_node() {
    kill "-$1" $node
    wait $node || true
}
volume() { holdfast volume "$@" >/dev/null; }
attach() { holdfast device attach db --kind "$kind" "$@" >/dev/null; }
kernel_is() { printf '%s\n' "$1" "$(uname -r)" | sort -VC; }

stop_helper() {
    kill -STOP "$(helper_pid)"
    goes_on "its process is stopped, and the kernel does not need it"
    kill -CONT "$(helper_pid)"
}

# A reply of 1 MiB takes several sends, so a kill is likely to cut one off.
only_nbd_direct() {
    stop_helper
    local expected reader attempt
    read_large() { dd if=/srv/db/large bs=1M iflag=direct status=none | cksum; }
    head -c 4M /dev/urandom >/srv/db/large
    expected=$(read_large)
    (until [ -e /tmp/enough ]; do [ "$(read_large)" = "$expected" ] || exit 1; done) &
    reader=$!
    for attempt in $(seq 20); do
        stop_node KILL
        start_node
        goes_on "its node is killed under large reads, attempt $attempt"
        if dmesg | grep 'Receive data failed'; then break; fi
    done
    touch /tmp/enough
    wait $reader || fail "a read has failed or returned other data"
    says 'Receive data failed' dmesg || say "no reply was cut off"
    rm /srv/db/large
}

# Every tag is in flight when the helper dies, so the kernel has no command left to cancel.
only_ublk() {
    [ -d "$(echo /sys/block/ublkb*/mq/$((STRIPES - 1)))" ] || fail "it lacks a queue for each stripe"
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

# In Kubernetes, each new pod of a node has another address.
only_nvme() {
    stop_helper
    for nvme_ip in 127.0.0.8 127.0.0.9; do
        stop_node TERM && start_node
        goes_on "its node returns at $nvme_ip"
        soon has_one_controller
    done
    if says 'reconnect attempt|reconnected' dmesg; then fail "the kernel has dialled an address that the helper did not check"; fi
}
has_one_controller() { [ "$(cat /sys/class/nvme/*/state)" = live ]; }

prove() {
    say "=== $kind"
    start_supervisor
    attach --mount /srv/db
    start_load
    replace_supervisor
    if dmesg | grep -E 'nbd|ublk|nvme' | grep -v 'Possible stuck request'; then fail "the kernel has noticed a handover"; fi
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
    if [ "$kind" != ublk ] || kernel_is 6.16; then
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
    if says /srv/db cat /proc/mounts; then fail "it is still mounted"; fi

    say "it stays while it is open, and discards and zeroes ranges"
    attach
    for flag in --zeroout --force; do
        write_block db
        blkdiscard $flag --offset $((140000 * 4096)) --length 4096 /dev/holdfast/db
        dd if=/dev/holdfast/db bs=4096 skip=140000 count=1 iflag=direct status=none | cmp -n 4096 - /dev/zero
    done
    if [ "$kind" != nbd-direct ] && holdfast device detach db 3</dev/holdfast/db; then fail "it went while it was open"; fi

    say "by force it goes without a process and without a node"
    attach --mount /srv/db
    rm /srv/db/{late,lines,load}
    sync
    echo unsynced >/srv/db/later
    kill_helper
    stop_node KILL
    if holdfast device detach db; then fail "it went with what was in memory"; fi
    holdfast device detach db --force --keep-attached
    soon test ! -e /sys/block/nbd0/pid -a ! -e /dev/ublkc0 -a ! -e /dev/nvme0 -a ! -e /dev/holdfast-nvme/db
    start_node
    soon volume show db
}

# A striped volume gets a kind of device that has several queues.
auto() {
    local expected=nbd
    [ "$STRIPES" = 1 ] || expected=nvme
    attach --mount /srv/db
    says "$expected" readlink /dev/holdfast/db || fail "the device is not of the kind $expected"
    write_block db
    soon holdfast device detach db --keep-attached
}

# start_peer N
start_peer() {
    "${NODE[@]}" --name "node$1" --data-dir "/tmp/node$1" --listen "127.0.0.$1:10819" \
        --api "127.0.0.$1:10829" --nbd "127.0.0.$1:10809" --seed 127.0.0.1:10819 >>"/tmp/node$1.log" 2>&1 &
    peers[$1]=$!
}
is_healthy() { streams db; }

# The default kind of device, on a volume with three replicas.
cluster() {
    kind=auto
    say "=== three nodes"
    for n in 2 3; do start_peer $n; done
    soon thrice 'node[123]' holdfast disk list
    volume attach db
    soon volume replicas db 3
    soon is_healthy
    attach --mount /srv/db
    start_load
    stop_helper
    kill -KILL "${peers[@]}"
    soon says waiting holdfast device list
    sleep 10
    say "the other nodes start again"
    for n in 2 3; do start_peer $n; done
    goes_on "no quorum for more than 10 s"
    soon is_healthy
    goes_on "the replicas catch up"
    soon volume move db node2
    goes_on "the engine moves to another node"
    stop_helper
    kill -KILL "${peers[2]}"
    goes_on "that node is killed, and the engine fails over"
    start_peer 2
    soon is_healthy
    soon volume move db node3
    soon volume move db node1
    goes_on "the engine moves away and back"
    stop_load
    if dmesg | grep -E 'I/O error|WARNING|EXT4-fs error'; then fail "an error has got through"; fi
    holdfast device detach db
    attach --mount /srv/db
    seq "$(acknowledged)" | cmp - /srv/db/lines
    say "$(acknowledged) lines acknowledged, $(wc -l </srv/db/lines) found"

    say "it fails when another node takes the volume over"
    volume attach db --node node3
    if write_block db; then fail "it still writes"; fi
    holdfast device detach db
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

# Measures all kinds in turn, each on a volume of its own. This step runs only if it is named.
compare() {
    local kinds=(nbd-direct nvme ublk nbd fuse) jobs=() job pattern size depth
    for kind in "${kinds[@]}"; do
        volume create "$kind" --size 16MiB --replicas 1
        holdfast device attach "$kind" --kind "$kind" >/dev/null
        dd if=/dev/urandom "of=/dev/holdfast/$kind" bs=1M count=16 oflag=direct status=none
    done
    for job in {1..3}:{rand{read,write}:4k:{1,32},read:1M:4}; do
        IFS=: read -r _ pattern size depth <<<"$job"
        for kind in "${kinds[@]}"; do
            jobs+=("[${job#*:}:$kind]" "filename=/dev/holdfast/$kind" "rw=$pattern" "bs=$size" "iodepth=$depth")
        done
    done
    say "medians and ranges of three rounds, in requests per second"
    printf '%s\n' '[global]' stonewall thread direct=1 ioengine=libaio time_based runtime=2 "${jobs[@]}" >/tmp/jobs
    fio --minimal --eta=never /tmp/jobs | awk -F';' '{ print $3, $8 + $49 }' | medians
    for kind in "${kinds[@]}"; do holdfast device detach "$kind" >/dev/null; done
}

# A secure cluster admits the local NVMe host without a list of hosts.
secure() {
    holdfast cluster secure >/dev/null
    kind=nvme attach --take-over --fail-after 3s
    write_block db
    stop_node KILL
    if write_block db; then fail "it writes without a node"; fi
    start_node
    soon write_block db
    soon holdfast device detach db
    say "an NVMe device works in a secure cluster, and its I/O times out on request"
}

uname -r
modprobe -a fuse loop
size_mib=640
start_node
soon says "^ready" cat /tmp/node.log
say "the node is ready"
volume create db --size ${size_mib}MiB --replicas 1 --stripes "$STRIPES"
for kind in "$@"; do
    case $kind in
    auto | count | compare | cluster | secure) "$kind" ;;
    *) prove ;;
    esac
done
say "all is well"
