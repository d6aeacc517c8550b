#!/bin/bash
# Makes the machine of prove-systemd.sh: a fresh Debian 12 with systemd and PostgreSQL's programs.
#   debian.sh DIR
# Leaves root/ in DIR. Needs root and mmdebstrap.
set -euo pipefail
dir=${1:?usage: debian.sh DIR}
mkdir -p "$dir"

# shellcheck disable=SC2016 # $1 is the hooks' own: the new root.
mmdebstrap --variant=apt \
    --include=systemd-sysv,udev,dbus,kmod,procps,e2fsprogs,xfsprogs,zstd,linux-image-cloud-amd64,postgresql \
    --essential-hook='mkdir -p "$1/etc/postgresql-common/createcluster.d"' \
    --essential-hook='echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.d/none.conf"' \
    bookworm "$dir/root"
