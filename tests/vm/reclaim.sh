# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-reclaim.sh. A memory cgroup stands for a small machine, which holds a node, a writer to
# the node's device, and applications that take all memory. The control is the same node without CAP_SYS_RESOURCE.
set -euo pipefail
. ./lib.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; tail /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/var/tmp/node
machine=/sys/fs/cgroup/machine trace=/sys/kernel/tracing
# PF_MEMALLOC_NOIO and PF_LOCAL_THROTTLE, which PR_SET_IO_FLUSHER sets.
FLUSHER=$((0x180000))
# The memory that the machine has beside the node, and the size of the file that the writer rewrites.
SPARE_MIB=24 FILE_MIB=32

# inside COMMAND…: replaces this shell with the command, in the small machine.
inside() { echo 0 >$machine/cgroup.procs && exec "$@"; }
# start_node [WRAPPER…]
start_node() {
    : >/tmp/node.log
    inside "$@" holdfast node --name node1 --wal-segment-mib 4 --wal-segments 16 --poll-us 0 >/tmp/node.log 2>&1 &
    node=$!
    soon grep -q '^ready' /tmp/node.log
}
is_alive() { says '^[^Z]' ps -o stat= -p $node; }
# counter FILE KEY
counter() { awk -v key="$2" '$1 == key { print $2 }' "$machine/$1"; }
dirty_mib() { echo $((($(counter memory.stat file_dirty) + $(counter memory.stat file_writeback)) >> 20)); }
is_dirty() { [ "$(dirty_mib)" -ge 4 ]; }
# threads yes|no: prints the node's threads that are, or are not, I/O flushers.
threads() {
    cat /proc/$node/task/*/stat 2>/dev/null |
        gawk -v mask=$FLUSHER -v wanted="$1" '(and($9, mask) == mask ? "yes" : "no") == wanted { print $2 }' | sort -u | xargs
}

write_file() { inside dd if=/tmp/data of=/srv/db/file bs=64k conv=notrunc status=none; }

# Fills the machine with dirty pages, and counts the node's entries into reclaim that may wait for I/O.
fill() {
    echo $(($(<$machine/memory.current) + (SPARE_MIB << 20))) >$machine/memory.max
    : >$trace/trace
    echo $node >$trace/set_event_pid
    for thread in "/proc/$node/task"/*; do echo "${thread##*/}" >>$trace/set_event_pid || true; done
    rm -f /tmp/stop
    # The OOM killer may choose the writer too, which then exits with 137.
    until [ -e /tmp/stop ]; do (write_file) || [ $? = 137 ] || exit; done &
    writer=$!
    soon is_dirty
    soon has_reclaimed
    reclaims=$(grep -c reclaim_begin $trace/trace)
    waiting=$(grep reclaim_begin $trace/trace | grep -vc GFP_NOIO || true)
    say "the node has entered reclaim $reclaims times, and could wait for I/O in $waiting of them"
}
# A request makes the node allocate memory.
has_reclaimed() { grep reclaim_begin $trace/trace || { holdfast status && false; }; }

# Starts applications, each smaller than the node, until the OOM killer has struck three times or has killed the node.
exhaust() {
    local enough=$(($(counter memory.events oom_kill) + 3)) deadline=$((SECONDS + 300)) readers=()
    soon is_dirty
    say "applications take all memory, of which $(dirty_mib) MiB are dirty"
    while is_alive && [ "$(counter memory.events oom_kill)" -lt $enough ]; do
        [ $SECONDS -lt $deadline ] || fail "the OOM killer has not struck"
        # dd keeps its buffer, because nothing reads the pipe.
        # shellcheck disable=SC2216
        inside dd if=/dev/zero bs=8M count=1 status=none | sleep 900 &
        readers+=($!)
        sleep 0.5
    done 2>/dev/null
    [ ${#readers[@]} = 0 ] || kill "${readers[@]}"
    echo max >$machine/memory.max
    touch /tmp/stop
}

uname -r
mount -t cgroup2 none /sys/fs/cgroup
mount -t tracefs none $trace
echo +memory >/sys/fs/cgroup/cgroup.subtree_control
mkdir $machine
echo 1 >$trace/events/vmscan/mm_vmscan_memcg_reclaim_begin/enable
sysctl -q vm.dirty_ratio=90 vm.dirty_background_ratio=50
head -c ${FILE_MIB}M /dev/urandom >/tmp/data
# This modprobe records whether the helper has passed its protection on.
mkdir /tmp/bin
printf '#!/bin/sh\ncat /proc/self/oom_score_adj /proc/self/stat >/tmp/child\nexec /usr/sbin/modprobe "$@"\n' >/tmp/bin/modprobe
chmod +x /tmp/bin/modprobe

say "the control: a node without CAP_SYS_RESOURCE"
start_node setpriv --bounding-set -sys_resource
says 'WARN.*CAP_SYS_RESOURCE' cat /tmp/node.log || fail "the node does not warn"
soon holdfast volume create db --size 128MiB
PATH=/tmp/bin:$PATH holdfast device attach db --mount /srv/db >/dev/null
gawk -v mask=$FLUSHER 'NR == 1 ? $1 != 0 : and($9, mask) { exit 1 }' /tmp/child || fail "modprobe is protected: $(</tmp/child)"
fill
[ "$waiting" -gt 0 ] || fail "the control has failed: the node never could wait for I/O"
exhaust
if is_alive; then fail "the control has failed: the node has survived"; fi
says "Killed process $node " dmesg || fail "the node has died of something else"
say "the OOM killer has killed the node"

say "a node with the capability"
start_node
wait $writer || true
rm /srv/db/file
if says CAP_SYS_RESOURCE cat /tmp/node.log; then fail "the node warns"; fi
[ "$(</proc/$node/oom_score_adj)" = -1000 ] || fail "the OOM killer may choose the node"
fill
[ "$waiting" = 0 ] || fail "the node could wait for I/O"
[ -z "$(threads no)" ] || fail "these threads are not protected: $(threads no)"
say "all threads are protected: $(threads yes)"
# Bit 24 is CAP_SYS_RESOURCE.
if ((0x$(awk '/^CapPrm/ { print $2 }' /proc/$node/status) >> 24 & 1)); then
    fail "the node has kept the capability"
fi
exhaust
is_alive || fail "the node has died"
wait $writer || fail "the writer has had an error"
(write_file)
sync /srv/db/file
dd if=/srv/db/file bs=1M iflag=direct status=none | cmp - /tmp/data
say "the node has survived, and the file is intact"

say "under a memory limit, the OOM killer may choose the node last"
kill $node
wait $node
echo 1G >$machine/memory.max
start_node
[ "$(</proc/$node/oom_score_adj)" = -999 ] || fail "the node would hang at its limit"
say "all is well"
