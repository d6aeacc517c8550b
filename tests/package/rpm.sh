# shellcheck shell=bash
# Installs, upgrades and removes the RPM and the Debian package, and requires the same effects of both.
# `releases` calls it: rpm.sh ROOT PACKAGE.deb
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=root.sh
. "$here/root.sh"
base=$1 packages=$PWD

# The root file system is Debian's, so RPM's database knows none of the dependencies.
rpm_inside() { rpm --root "$PWD/root" --dbpath /var/lib/rpm --nodeps "$@"; }
rpm_install() { rpm_inside --upgrade "$packages"/holdfast-*-"$1".*.rpm; }
rpm_remove() { rpm_inside --erase holdfast; }
deb_install() { install_deb "$packages/$1.deb"; }
deb_remove() { inside dpkg --purge holdfast; }

# record COMMAND...: prints the messages of the package's scripts, their calls of systemctl, and the resulting files.
record() {
    : >root/run/calls
    "$@" &>output || fail "$(cat output)"
    if grep 'scriptlet failed' output >&2; then fail "RPM only warns of this"; fi
    grep '^holdfast:' output || true
    # The two package managers reload systemd at different steps.
    awk '!seen[$0]++' root/run/calls
    inside getent passwd holdfast || fail "no user"
    (cd root && find etc usr var/lib/holdfast -path '*holdfast*' -printf '%M %U:%G %p\n' -type f -exec cksum {} + | sort)
}

# life_cycle FORMAT: writes a record of each step to the directory FORMAT.
life_cycle() (
    mkdir "$1"
    cd "$1"
    mount_root "$base"
    # The scripts see a running systemd, with an active node.
    mkdir -p root/run/systemd/system
    printf '#!/bin/sh\necho "systemctl $*" >>/run/calls\n' >root/bin/systemctl
    record "$1_install" 1 >installed
    echo 'name = "node1"' >root/etc/holdfast/node.toml
    echo data >root/var/lib/holdfast/data
    ln -s /usr/lib/systemd/system/holdfast.service root/etc/systemd/system/multi-user.target.wants/
    record "$1_install" 2 >upgraded
    record "$1_remove" >removed
)

cp "$2" 1.deb
dpkg-deb --raw-extract 1.deb next
sed -i '/^Version:/s/-1$/-2/' next/DEBIAN/control
dpkg-deb -Znone --build next 2.deb >/dev/null
for revision in 1 2; do "$here/../../dist/build-rpm" $revision.deb >/dev/null; done
HOME=$PWD rpmlint --strict --config "$here/rpmlint.toml" holdfast-*-1.*.rpm >lint || fail "$(cat lint)"

life_cycle deb
life_cycle rpm
for step in installed upgraded removed; do diff {deb,rpm}/$step || fail "the packages differ when they are $step"; done
grep -q '^-rwxr-xr-x 0:0 usr/bin/holdfast$' rpm/upgraded || fail "the upgrade leaves no program"
grep -q 'wants/holdfast.service$' rpm/upgraded || fail "the upgrade disables the node"
if grep -E '^systemctl .*(start|stop|enable)' rpm/{installed,upgraded}; then fail "the package starts or stops a service"; fi
grep -qx 'systemctl stop holdfast' rpm/removed || fail "the removal does not stop the node"
if grep -E ' usr/|\.service$' rpm/removed; then fail "something is left"; fi
for kept in etc/holdfast/node.toml var/lib/holdfast/data; do grep -q " $kept$" rpm/removed || fail "$kept is gone"; done
