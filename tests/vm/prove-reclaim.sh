#!/bin/bash
# Tests that a node survives on a machine that is short of memory and full of its device's dirty pages.
# It runs reclaim.sh in a guest.
#   prove-reclaim.sh PATH/TO/holdfast [options of guest/run]
# Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
share=$(mktemp -d -t prove-reclaim.XXXXXX)
trap 'rm -rf "$share"' EXIT
strip -o "$share/holdfast" "${1:?the program}"
cp "$here"/{lib,reclaim}.sh "$share/"
"$here/guest/run" --share "$share" --timeout 900 "${@:2}" -- 'cd /share && bash reclaim.sh'
