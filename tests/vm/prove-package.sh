#!/bin/bash
# Follows "Administer the node" of docs/hosts.md under a real systemd, beginning with a node that runs as root.
# Needs root, cargo-deb and qemu-system-x86_64; QEMU and ACCEL are as for prove-systemd.sh.
#   debian.sh DIR && prove-package.sh PATH/TO/holdfast DIR
# With OLDER=PATH/TO/holdfast it begins as that program.
# shellcheck source-path=SCRIPTDIR disable=SC2016 # Quotes are for the guest's shell.
set -euo pipefail
[ -n "${OWN_NETWORK-}" ] || OWN_NETWORK=1 exec unshare --net "$0" "$@"
here=$(dirname "$(readlink -f "$0")")
program=${1:?the program} debian=${2:?what debian.sh made}
work=$(mktemp -d -t prove-package.XXXXXX)
. "$here/lib.sh"
. "$here/machine.sh"
UUID=5ca1ab1e-0000-4000-8000-000000000001

admin() { guest "export HOLDFAST_DATA_DIR=/var/lib/holdfast; $1" >>"$work/said"; }
# process FILE: prints a file from the node's directory in /proc.
process() { guest "cat /proc/\$(systemctl show -P MainPID holdfast)/$1"; }
# fill VOLUME [OPTIONS]
fill() {
    soon admin "holdfast volume create $1 --size 32MiB --replicas 1 ${2-}"
    admin "echo 'ATTACH=--mount /srv/$1' >/etc/holdfast/device/$1.conf
        systemctl enable --now holdfast-device@$1; echo written-to-$1 >/srv/$1/file; sync"
}

mkdir "$work/files"
strip -o "$work/files/holdfast" "${OLDER:-$program}"
"$here/../package/build" "$program" "$work/files/holdfast.deb"
cp "$here/../../dist/systemd/holdfast-device@.service" "$work/files/"
printf '%s\n' '[Service]' 'ExecStart=/usr/local/bin/holdfast node --config /etc/holdfast/node.toml' \
    '[Install]' WantedBy=multi-user.target >"$work/files/holdfast.service"
printf '%s\n' 'data_dir = "/var/lib/holdfast"' 'wal_segment_mib = 2' >"$work/files/node.toml"
make_machine "$debian/root" "$work/files"
power_on

say "a manually installed node keeps running after the package is installed"
admin 'mkdir -p /etc/holdfast/device; cp node.toml /etc/holdfast/; cp holdfast /usr/local/bin/
    cp ./*.service /etc/systemd/system/; systemctl enable --now holdfast'
fill old
admin 'dpkg -i holdfast.deb; systemctl restart holdfast; touch /srv/old/beside; sync'
says '^Uid:\s0\s' process status || fail "the node no longer runs as root"

say "the node migrates to the package's user while a volume is mounted"
admin "$(page hosts "systemctl reenable")"
admin 'touch /srv/old/after; sync; holdfast cluster secure'
# 0x4000 is CAP_IPC_LOCK, and 0x1000000 is CAP_SYS_RESOURCE, which the node has dropped.
for line in 'Uid:\s[1-9]' 'CapEff:\s0*4000$' 'CapBnd:\s0*1004000$' 'NoNewPrivs:\s1' 'Seccomp:\s2'; do
    says "^$line" process status || fail "the process status lacks $line"
done
says '^-1000$' process oom_score_adj || fail "the OOM killer may choose the node"
says AF_NETLINK guest 'systemctl show -P RestrictAddressFamilies holdfast' || fail "the resolver cannot list the host's addresses"
# One byte is too small for a core file, and also keeps the kernel from calling a core handler.
says 'core file size +1 +1' process limits || fail "core dumps are not disabled"
says ' /etc ro,' process mountinfo || fail "/etc is not read-only"
says 'io_uring, registered' guest 'holdfast disk list --data-dir /var/lib/holdfast' || fail "the node no longer uses io_uring"

say "the node gets a directory, a raw device and a wrapping key"
says 'Permission denied' guest 'holdfast disk add /dev/vdb --data-dir /var/lib/holdfast' || fail "the node can open a device that it was not given"
admin "$(page hosts "holdfast disk add")"
admin 'holdfast disk tag $(holdfast disk list | awk "/S4EWNX0R|vdb/ { print \$NF }") raw'
admin "$(page hosts wrapping_key)"
fill new '--encrypted --tags raw'

say "fstab names a volume by its UUID"
admin "holdfast volume create listed --size 32MiB --replicas 1; systemctl enable --now holdfast-device@listed
    mkdir contents; echo written-to-listed >contents/file; mkfs.ext4 -q -U $UUID -d contents /dev/holdfast/listed
    echo UUID=$UUID /srv/listed ext4 nofail,_netdev,x-systemd.requires=holdfast-device@listed.service,x-systemd.device-timeout=400 >>/etc/fstab"

say "the machine restarts"
shut_down
if grep -q written-to-new "$work/spare"; then fail "the device contains plaintext"; fi
power_on
for volume in old new listed; do soon guest "grep written-to-$volume /srv/$volume/file"; done
guest 'holdfast disk list --data-dir /var/lib/holdfast; systemd-analyze security holdfast | tail -1'

say "a purge stops all services and keeps the data"
admin 'dpkg --purge holdfast; test ! -e /srv/new/file; test -s /var/lib/holdfast/keys; ! pgrep -x holdfast'
say "all is well"
