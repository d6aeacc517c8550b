#!/bin/bash
# nbd-client and the kernel's NBD by STARTTLS: a secure node outside, and tls.sh in a guest. Needs root.
#   prove-tls.sh PATH/TO/holdfast PATH/TO/run.sh [its options]
# run.sh is as for prove-device.sh.
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
[ -n "${OWN_NETWORK-}" ] || OWN_NETWORK=1 exec unshare --net "$0" "$@"
here=$(dirname "$(readlink -f "$0")")
program=${1:?the program} run=${2:?what boots the guest}
shift 2
. "$here/lib.sh"
work=$(mktemp -d -t prove-tls.XXXXXX)
trap 'jobs -p | xargs -r kill 2>/dev/null || true; wait; rm -rf "$work"' EXIT

holdfast() { "$program" "$@" --data-dir "$work/node" >/dev/null; }
client() { holdfast client create "$@" --volume db --out "$work/share/$1"; }

ip link set lo up
mkdir "$work/share"
cp "$here/lib.sh" "$here/tls.sh" "$work/share/"
KEY=$(head -c 32 /dev/urandom | base64) "$program" node --secure --wrapping-key env:KEY \
    --data-dir "$work/node" --wal-segment-mib 8 >"$work/log" 2>&1 &
soon holdfast volume create db --size 64MiB --replicas 1 --encrypted
holdfast volume attach db
client expired --expires 1s
client writer
client reader --read-only
client revoked
holdfast client revoke revoked
"$run" --share "$work/share" --timeout 240 "$@" -- 'cd /share && bash tls.sh' || fail "$(cat "$work/log")"
grep -q 'client writer' "$work/log" || fail "the node has seen no certificate"
