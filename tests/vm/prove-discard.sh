#!/bin/bash
# Tests the discards of a raw device on Linux 6.1, whose io_uring cannot discard.
# It runs discard.sh in a guest.
#   prove-discard.sh PATH/TO/holdfast [options of guest/run]
# Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
share=$(mktemp -d -t prove-discard.XXXXXX)
trap 'rm -rf "$share"' EXIT
strip -o "$share/holdfast" "${1:?the program}"
cp "$here"/{lib,discard}.sh "$share/"
"$here/guest/run" --share "$share" --suite bookworm --timeout 900 "${@:2}" -- 'cd /share && bash discard.sh'
