# shellcheck shell=bash
# A disposable copy of a root file system, for the tests that `releases` runs in their own namespaces.
# shellcheck source=../vm/lib.sh
. "$(dirname "$0")/../vm/lib.sh"

# mount_root BASE: mounts an overlay of BASE at ./root.
mount_root() {
    mkdir layer root state
    mount -t tmpfs none layer
    mkdir layer/upper layer/work
    mount -t overlay -o "lowerdir=$1,upperdir=layer/upper,workdir=layer/work" none root
    mount -t proc none root/proc
    mount -t sysfs -o ro none root/sys
    mount -t tmpfs -o mode=755 none root/dev
    mount -t tmpfs -o mode=755 none root/run
    cp -a /dev/null /dev/random /dev/urandom root/dev/
    # The data directory is on a real disk, because the node uses direct I/O.
    mkdir root/var/lib/holdfast
    mount --bind state root/var/lib/holdfast
}

inside() { chroot root env PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }

# install_deb FILE
install_deb() {
    cp "$1" root/run/holdfast.deb
    inside dpkg --install /run/holdfast.deb
}
