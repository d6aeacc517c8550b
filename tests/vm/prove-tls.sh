#!/bin/bash
# Tests nbd-client and the kernel's NBD client with STARTTLS. A secure node runs on the host, and
# tls.sh in a guest. Needs root.
#   prove-tls.sh PATH/TO/holdfast [options of guest/run]
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
program=${1:?the program} run=$here/guest/run
if [ -z "${OWN_NETWORK-}" ]; then
    "$run" --build "${@:2}"
    OWN_NETWORK=1 exec unshare --net "$0" "$@"
fi
shift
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
