# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-pages.sh. It traces the requests that the block layer passes to each kind of device, and
# compares their number with the engine's. The node's files are in memory, so only the guest's disk has other requests.
set -euo pipefail
. ./lib.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; tail /run/holdfast/device/*.log /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/tmp/node
TRACE=/sys/kernel/tracing

kernel_is() { printf '%s\n' "$1" "$(uname -r)" | sort -VC; }
queue() { cat "/sys/block/${device##*/}/queue/$1"; }
send() { perl pages.pl "$device" "$@"; }
# Prints the engine's number of writes and their bytes.
counters() { holdfast volume show db --output json | gawk -F '[:,] *' '/"(writes|write_bytes)"/ { n[$1 ~ /bytes/] = $2 } END { print n[0], n[1] }'; }
has_counted() { [ "$(counters | cut -d ' ' -f 2)" -ge "$1" ]; }

# traced ARGUMENT…: runs pages.pl. Sets the number of write `requests`, their `bytes`, and how many `cuts` are inside 64 KiB.
traced() {
    : >$TRACE/trace
    send "$@"
    read -r requests bytes cuts < <(gawk -v own="$(tr : , </sys/block/vda/dev)" '
        match($0, /block_rq_issue: ([0-9,]+) W[A-Z]* [0-9]+ \(.*\) ([0-9]+) \+ ([0-9]+)/, it) && it[1] != own {
            requests++; bytes += it[3] * 512; cuts += it[2] % 128 || it[3] % 128
        } END { print requests + 0, bytes + 0, cuts + 0 }' $TRACE/trace)
}

# stays_whole NAME: sends pages that merge, and long writes of pages, which need not start at a multiple of their size.
stays_whole() {
    local kib segments load size count writes written
    kib=$(queue max_sectors_kb) segments=$(queue max_segments)
    say "$1: at most $kib KiB in $segments segments"
    ((kib % 64 == 0 && kib <= 4 * segments)) || fail "a request can end inside a page"
    read -r writes written < <(counters)
    for load in 64:48 192:8 1024:2; do
        size=${load%:*} count=${load#*:}
        traced batch "$size" "$count" 64
        say "  $count writes of $size KiB are $requests requests"
        ((bytes == size * count * 1024)) || fail "the trace has $bytes bytes"
        ((cuts == 0)) || fail "$cuts requests start or end inside a page"
        ((size > 64 || requests < count)) || fail "no requests were merged"
        writes=$((writes + requests)) written=$((written + bytes))
    done
    soon has_counted "$written"
    [ "$(counters)" = "$writes $written" ] || fail "the engine has counted $(counters) instead of $writes $written"
}

# offers MIN MAX: checks the sizes of RWF_ATOMIC in KiB. Linux 6.11 has introduced it.
offers() {
    kernel_is 6.11 || set -- 0 0
    local found='0 0'
    if kernel_is 6.11; then found="$(($(queue atomic_write_unit_min_bytes) / 1024)) $(($(queue atomic_write_unit_max_bytes) / 1024))"; fi
    say "  RWF_ATOMIC takes from ${found/ / to } KiB"
    [ "$found" = "$1 $2" ] || fail "expected $1 to $2 KiB"
    for size in 4 16 64 128; do
        if ((size < $1 || size > $2)); then
            says '^refused' send atomic $size $((3 * size)) || fail "an atomic write of $size KiB was not refused"
        else
            traced atomic $size $((3 * size))
            ((requests == 1)) || fail "an atomic write of $size KiB is $requests requests"
        fi
    done
}

attach() {
    holdfast device attach db --kind "$@" >/dev/null
    device=/dev/$(basename "$(readlink /dev/holdfast/db)")
}
detach() { soon holdfast device detach db; }

uname -r
modprobe -a loop fuse nbd iscsi_tcp sd_mod
mount -t tracefs none $TRACE
echo 1 >$TRACE/events/block/block_rq_issue/enable
holdfast node --name node1 --nvme 127.0.0.1:4420 --iscsi 127.0.0.1:3260 --wal-segment-mib 4 --wal-segments 16 --poll-us 0 >/tmp/node.log 2>&1 &
soon holdfast volume create db --size 32MiB --block-size 4096

say "the control: a loop device with its default limit runs out of segments"
attach fuse
default_kib=$(queue max_hw_sectors_kb)
echo "$default_kib" >"/sys/block/${device##*/}/queue/max_sectors_kb"
traced batch 1024 2 16384
((cuts > 0)) || fail "the control has failed: no request was cut inside a page"
detach

kinds=(fuse nbd nbd-direct)
# The kernel of Debian 12 has neither NVMe authentication nor ublk.
if kernel_is 6.12; then kinds+=(nvme ublk); fi
for kind in "${kinds[@]}"; do
    attach "$kind"
    stays_whole "$kind"
    # Before Linux 6.15, a disk with native multipath does not inherit the atomic sizes of its paths.
    if [ "$kind" = nvme ] && kernel_is 6.15; then offers 4 64; else offers 0 0; fi
    blkdiscard --force "$device"
    attach "$kind" --mount /srv/db --atomic-pages
    detach
    [ "$kind" != fuse ] || [ "$(queue max_sectors_kb)" = "$default_kib" ] || fail "the loop device has kept its limit"
done

modprobe -r nvme_tcp nvme_fabrics nvme_core
modprobe nvme_core multipath=N
modprobe nvme_tcp
nqn=$(holdfast volume attach db | grep -o 'nqn\.[^ ]*')
nvme connect -t tcp -a 127.0.0.1 -s 4420 -n "$nqn" >/dev/null
device=/dev/nvme0n1
soon test -b $device
stays_whole "NVMe/TCP without multipath"
offers 4 64
! kernel_is 6.11 || [ "$(queue atomic_write_boundary_bytes)" = 65536 ] || fail "the atomic boundary is wrong"
nvme disconnect -n "$nqn" >/dev/null
holdfast volume detach db >/dev/null

iqn=$(holdfast volume attach db | grep -o 'iqn\.[^/]*')
iscsistart -i iqn.2025-12.internal.holdfast:guest -t "$iqn" -g 1 -a 127.0.0.1
device=/dev/sda
soon test -b $device
stays_whole iSCSI
offers 16 16
say "all is well"
