#!/bin/bash
# Tests that no kind of device splits an aligned page, and what Linux makes of the advertised atomic sizes.
# It runs pages.sh in a guest.
#   prove-pages.sh PATH/TO/holdfast [options of guest/run]
# Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
share=$(mktemp -d -t prove-pages.XXXXXX)
trap 'rm -rf "$share"' EXIT
strip -o "$share/holdfast" "${1:?the program}"
cp "$here"/{lib.sh,pages.sh,pages.pl} "$share/"
"$here/guest/run" --share "$share" --timeout 900 "${@:2}" -- 'cd /share && bash pages.sh'
