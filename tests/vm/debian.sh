#!/bin/bash
# Builds the root file system of a test VM: Debian 12 with systemd and the given packages, by
# default a cloud kernel and PostgreSQL.
#   debian.sh DIR [PACKAGE,…]
# Leaves root/ in DIR. Needs root and mmdebstrap.
set -euo pipefail
dir=${1:?usage: debian.sh DIR [PACKAGE,…]} packages=${2:-linux-image-cloud-amd64,postgresql}
mkdir -p "$dir"

# shellcheck disable=SC2016 # $1 is the hooks' own: the new root.
mmdebstrap --variant=apt \
    --include="systemd-sysv,udev,dbus,kmod,procps,e2fsprogs,xfsprogs,zstd,$packages" \
    --essential-hook='mkdir -p "$1/etc/postgresql-common/createcluster.d"' \
    --essential-hook='echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.d/none.conf"' \
    bookworm "$dir/root"
