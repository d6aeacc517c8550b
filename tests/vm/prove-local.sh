#!/bin/bash
# Tests `holdfast device` on the same machine as its node, as in Kubernetes. It runs local.sh in a
# guest.
#   prove-local.sh PATH/TO/holdfast [options of guest/run]
# STEPS chooses among nbd-direct, ublk, nvme, auto, count, compare, cluster and secure, in this order. With
# OLDER=PATH/TO/holdfast, the first also hands its device to that release. Needs root.
# STRIPES=2 gives the volume two stripes, and so its ublk and NVMe devices two threads.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
share=$(mktemp -d -t prove-local.XXXXXX)
trap 'rm -rf "$share"' EXIT
strip -o "$share/holdfast" "${1:?the program}"
[ -z "${OLDER-}" ] || strip -o "$share/older" "$OLDER"
cp "$here"/{lib,load,local}.sh "$share/"
"$here/guest/run" --share "$share" --timeout 1500 "${@:2}" -- "cd /share && STRIPES=${STRIPES:-1} bash local.sh ${STEPS:-nbd-direct ublk nvme auto count cluster secure}"
