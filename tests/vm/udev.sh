# shellcheck shell=bash source-path=SCRIPTDIR
# In the guest of prove-udev.sh. The volume "whole" is an LVM physical volume. The partitions of "parts" hold another
# one, a RAID member and a labelled file system. The control attaches them without the udev rule.
set -euo pipefail
. ./lib.sh
. ./load.sh
cp holdfast /usr/bin/
trap '[ $? = 0 ] || { dmesg | tail -20; ls -R /dev/holdfast-udev; tail /run/holdfast/device/*.log /tmp/node.log; }' EXIT
export HOLDFAST_DATA_DIR=/tmp/node
UUID=5ca1ab1e-0000-4000-8000-000000000001

# attach VOLUME KIND
attach() {
    holdfast device attach "$1" --kind "$2" >/dev/null
    device=/dev/$(basename "$(readlink "/dev/holdfast/$1")")
    # The kernel reads the partition table of an NBD device when the device is opened.
    : <"$device"
}
detach() { soon holdfast device detach "$1"; }
# Repeats the events of the device and its partitions, as a host does at boot or after an upgrade of udev.
coldplug() { udevadm trigger --action add --parent-match "$device"; }
# Prints what the host has made of a volume's contents.
active() {
    udevadm settle
    {
        cat /sys/block/dm-*/dm/name 2>/dev/null | grep -e -lv
        grep -o raid1 <(grep '^md' /proc/mdstat)
        ls /dev/disk/by-label 2>/dev/null
    } | sort | xargs || true
}
# expect WHAT ACTIVE: checks what is active, and deactivates it.
expect() {
    local found
    found=$(active)
    say "$1: ${found:-nothing} is active"
    [ "$found" = "$2" ] || fail "expected ${2:-nothing}"
    [[ $found != *-lv* ]] || dmsetup remove --retry "$(grep -o '[a-z]*-lv' <<<"$found")"
    [[ $found != *raid1* ]] || soon mdadm --stop --scan
    rm -f /run/lvm/{pvs_online,vgs_online,pvs_lookup}/*
}
is_marked() { udevadm settle && says HOLDFAST_DEVICE=1 udevadm info "$device"; }
# Prints the devices that have a link for a UUID.
linked() { udevadm settle && find /dev/disk -path '*/by-uuid/*' -exec realpath {} + | { grep -v ^/dev/vd || true; }; }
make_group() {
    vgcreate -qq "$1" "$2"
    lvcreate -qq --activate n --zero n --size 4M --name lv "$1" 2>/dev/null
}
# A mapping with the name and the mark of a LUKS volume. Only the CSI driver unlocks real ones.
map() {
    mkdir -p /dev/holdfast-udev/holdfast-whole-1/whole
    dmsetup create holdfast-whole-1 --table "0 $(blockdev --getsz "$device") linear $device 0"
}

uname -r
modprobe -a dm_mod raid1 loop fuse nbd
holdfast node --name node1 --nvme 127.0.0.1:4420 --wal-segment-mib 4 --wal-segments 16 --poll-us 0 >/tmp/node.log 2>&1 &
soon holdfast volume create whole --size 16MiB --block-size 512
holdfast volume create parts --size 32MiB --block-size 512 >/dev/null
attach whole nbd-direct
make_group whole "$device"
cp "$device" /tmp/whole.img
detach whole
attach parts nbd-direct
printf ',16M\n,4M\n,4M\n' | sfdisk -q "$device"
make_group parts "${device}p1"
mdadm --create /dev/md0 --quiet --run --force --level 1 --raid-devices 1 --bitmap none "${device}p2"
mdadm --stop --quiet /dev/md0
mkfs.ext4 -q -L tenant -U $UUID "${device}p3"
cp "${device}p3" /tmp/twin.img
detach parts
unset DM_DISABLE_UDEV
/usr/lib/systemd/systemd-udevd --daemon

say "the control: without the rule"
for kind in fuse nvme ublk; do
    attach whole $kind
    expect "$kind" whole-lv
    detach whole
done
attach parts nbd-direct
expect "nbd-direct with partitions" 'parts-lv raid1 tenant'
detach parts
attach whole nbd-direct
map
expect "a mapping" whole-lv
dmsetup remove --retry holdfast-whole-1
detach whole

say "with the rule"
install -D -m 644 -t /run/udev/rules.d ./*.rules
udevadm control --reload
for case in whole:{fuse,nvme,ublk,nbd} parts:{nvme,nbd-direct}; do
    attach "${case%:*}" "${case#*:}"
    is_marked || fail "$case: the rule has missed the first event"
    coldplug
    expect "$case" ''
    detach "${case%:*}"
done
[ -z "$(ls /dev/holdfast-udev)" ] || fail "marks are left behind"

say "only the file system has a link for its UUID, which a device of the host outranks"
attach parts nvme
[ "$(linked)" = "${device}p3" ] || fail "these devices have links: $(linked)"
if says 'SYSTEMD_READY=0|ID_FS_' udevadm info "${device}p3"; then fail "systemd ignores the file system, or other rules see it"; fi
twin=$(losetup --find --show /tmp/twin.img)
udevadm settle
coldplug
[ "$(linked)" = "$twin" ] || fail "the volume has taken the link of $twin"
losetup --detach "$twin"
detach parts

say "the rule covers a mapping, which only a command activates"
start_supervisor
attach whole nbd-direct
map
expect "a mapping" ''
dmsetup remove --retry holdfast-whole-1
vgchange -qq --activate y whole
expect "after vgchange" whole-lv

say "a handover marks the device of an earlier release"
rm -r /dev/holdfast-udev/*
kill -TERM "$supervisor"
start_supervisor
soon compgen -G '/dev/holdfast-udev/nbd*'
coldplug
expect "after the handover" ''

say "a handover and an attach succeed although no mark can be written"
mount -t tmpfs -o ro none /dev/holdfast-udev
previous=$supervisor
kill -TERM "$previous"
start_supervisor
wait "$previous"
attach parts nbd-direct
expect "without a mark" 'parts-lv raid1 tenant'
detach parts
umount /dev/holdfast-udev

say "the rule leaves the devices of other programs alone, also beside a marked one"
device=$(losetup --find --show /tmp/whole.img)
expect "another loop device" whole-lv
losetup --detach "$device"
holdfast volume attach parts >/dev/null
nbd-client -unix /tmp/node/nbd.sock /dev/nbd5 -name parts -block-size 512 >/dev/null
: </dev/nbd5
expect "another NBD device" 'parts-lv raid1 tenant'
say "all is well"
