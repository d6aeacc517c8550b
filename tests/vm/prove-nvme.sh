#!/bin/bash
# Tests the kernel's NVMe/TCP host against three nodes. Each node runs in a network namespace of its
# own, and nvme.sh runs in a guest. Needs root. PARTS selects some of the parts of nvme.sh.
# The part blktests needs a checkout of that suite in $BLKTESTS. STRIPES=2 stripes the volumes.
#   prove-nvme.sh PATH/TO/holdfast [options of guest/run]
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
program=${1:?the program} run=$here/guest/run
if [ -z "${OWN_NETWORK-}" ]; then
    "$run" --build "${@:2}"
    OWN_NETWORK=1 exec unshare --net --mount "$0" "$@"
fi
shift
. "$here/lib.sh"
work=$(mktemp -d -t prove-nvme.XXXXXX)
share=$work/share nodes=() guest=''

finish() {
    local status=$?
    { kill -KILL "${nodes[@]}" || true; kill "$guest" || true; wait; } 2>/dev/null
    if [ $status = 0 ]; then rm -rf "$work"; else echo "the logs are in $work"; fi
}
trap finish EXIT

# start N [OPTION…]: starts the node at 10.0.0.N.
start() {
    ip netns exec "node$1" "$program" node --data-dir "$work/node$1" --name "node$1" \
        --listen "10.0.0.$1:10819" --api "10.0.0.$1:10829" \
        --nbd "10.0.0.$1:10809" --nvme "10.0.0.$1:4420" --seed 10.0.0.2:10819,10.0.0.3:10819,10.0.0.4:10819 \
        --wal-segment-mib 8 --wal-segments 16 --disk-shards "${STRIPES:-1}" "${@:2}" >>"$work/node$1.log" 2>&1 &
    nodes[$1]=$!
}
signal() { kill "-$1" "${nodes[$2]}"; }
end() { signal "$@" && { wait "${nodes[$2]}" 2>/dev/null || true; }; }
holdfast() { "$program" "$@" --data-dir "$work/node3"; }
cpu_us() { awk -v hz="$(getconf CLK_TCK)" '{ printf "%.0f", ($14 + $15) * 1e6 / hz }' "/proc/${nodes[$1]}/stat"; }
in_sync() { soon streams "$1"; }
# isolate N: drops all packets between node N and the other nodes. The guest still reaches all of them.
isolate() {
    ip netns exec "node$1" nft -f - <<<'table ip cut {
        chain in { type filter hook input priority 0; iif eth0 ip saddr != 10.0.0.1 drop; }
        chain out { type filter hook output priority 0; oif eth0 ip daddr != 10.0.0.1 drop; }
    }'
}
rejoin() { ip netns exec "node$1" nft delete table ip cut; }

# The names of the namespaces are private, and disappear with this process.
mount -m -t tmpfs none /run/netns
ip link add hub up type bridge
ip tuntap add lan mode tap
ip link set lan master hub up
for n in 2 3 4; do
    ip netns add node$n
    ip link add port$n master hub up type veth peer name eth0 netns node$n
    ip -n node$n address add 10.0.0.$n/24 dev eth0
    for link in lo eth0; do ip -n node$n link set $link up; done
done
mkdir "$share"
cp "$here/lib.sh" "$here/nvme.sh" "$here/blktests-target" "$share/"
[ -z "${BLKTESTS-}" ] || tar -C "$BLKTESTS" --exclude .git -cf "$share/blktests.tar" .
for n in 2 3 4; do start $n; done
soon thrice 'node[234]' holdfast disk list
"$run" --share "$share" --tap lan --mod nvme-tcp --timeout 1800 "$@" -- "cd /share && STRIPES=${STRIPES:-1} bash nvme.sh ${PARTS-}" &
guest=$!

# Execute the requests of the guest's function `outside`.
while kill -0 $guest 2>/dev/null; do
    if [ -e "$share/request" ]; then
        request=$(<"$share/request")
        eval "$request" >"$share/reply" || fail "$request"
        rm "$share/request"
    fi
    sleep 0.2
done
wait $guest
