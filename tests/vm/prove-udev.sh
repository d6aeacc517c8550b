#!/bin/bash
# Tests that the host's udev, LVM and mdadm do not activate what a volume contains.
# It runs udev.sh in a guest.
#   prove-udev.sh PATH/TO/holdfast [options of guest/run]
# Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
share=$(mktemp -d -t prove-udev.XXXXXX)
trap 'rm -rf "$share"' EXIT
strip -o "$share/holdfast" "${1:?the program}"
cp "$here"/{lib,load,udev}.sh "$here"/../../dist/udev/*.rules "$share/"
"$here/guest/run" --share "$share" --timeout 900 "${@:2}" -- 'cd /share && bash udev.sh'
