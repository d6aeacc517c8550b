# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-discard.sh: a node on a raw device that can discard, but cannot write zeroes.
set -euo pipefail
. ./lib.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; tail /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/tmp/node
disk=/dev/nullb0

discarded_mib() { awk '{ print int($14 / 2048) }' /sys/block/nullb0/stat; }
has_discarded() { [ "$(discarded_mib)" -ge "$1" ]; }
start_node() {
    holdfast node --name node1 --disk $disk --backend uring --wal-segment-mib 4 --wal-segments 16 --poll-us 0 >>/tmp/node.log 2>&1 &
    node=$!
}

uname -r
modprobe null_blk nr_devices=1 gb=1 memory_backed=1 discard=1
if fallocate --punch-hole --length 1M $disk; then fail "the control has failed: the device can punch holes"; fi

say "the node discards the free space of a new disk"
start_node
soon holdfast volume create db --size 16MiB
holdfast device attach db >/dev/null
head -c 4M /dev/urandom >/tmp/data
dd if=/tmp/data of=/dev/holdfast/db bs=1M oflag=direct status=none
until has_discarded 512; do
    if says 'not returned|cannot return' cat /tmp/node.log; then fail "the node has given up after $(discarded_mib) MiB"; fi
    [ $SECONDS -lt 400 ] || fail "the node has discarded only $(discarded_mib) MiB"
    sleep 1
done
say "$(discarded_mib) MiB are discarded"

say "the node stops, and the data is intact"
kill $node
wait $node
start_node
dd if=/dev/holdfast/db bs=1M count=4 iflag=direct status=none | cmp - /tmp/data
say "all is well"
