# shellcheck shell=bash
# Tests the package's life cycle, in the temporary root file system that `run` creates.
set -euo pipefail
cd /run
# shellcheck source=../vm/lib.sh
. ./lib.sh
unit=/usr/lib/systemd/system/holdfast.service
export HOLDFAST_DATA_DIR=/var/lib/holdfast

setting() { sed -n "s/^$1=//p" $unit; }

# Starts the node with the unit's user, capabilities and command, but without systemd.
start() {
    local user name capabilities=-all command
    user=$(setting User)
    # A container may lack some of the capabilities, and cannot pass those on.
    for name in $(setting CapabilityBoundingSet | sed -E 's/CAP_(\w+)/\L\1/g'); do
        if says "^Capability bounding set:.*\b$name\b" setpriv --dump; then capabilities+=,+$name; fi
    done
    read -ra command <<<"$(setting ExecStart)"
    install -d -o "$user" -g "$user" -m "$(setting StateDirectoryMode)" "/var/lib/$(setting StateDirectory)"
    setpriv --reuid "$user" --regid "$user" --init-groups --no-new-privs --bounding-set "$capabilities" \
        --inh-caps "$capabilities" --ambient-caps "$capabilities" "${command[@]}" >node.log 2>&1 &
    node=$!
    soon is_up_or_gone
    kill -0 $node || fail "$(cat node.log)"
}
is_up_or_gone() { ! kill -0 "$node" || says '"node1"' holdfast disk list -o json; }
stop() { kill $node && wait $node; }
io() { qemu-io -f raw -c "$1 -P 7 0 1M" "nbd+unix:///db?socket=$HOLDFAST_DATA_DIR/nbd.sock" >/dev/null; }

say "it is installed"
dpkg --install holdfast.deb >/dev/null
says 'nologin$' getent passwd holdfast || fail "no user"
[ ! -L /etc/systemd/system/multi-user.target.wants/holdfast.service ] || fail "enabled without settings"
if says holdfast systemd-analyze verify $unit holdfast-device@db.service; then fail "systemd complains of the units"; fi
systemd-analyze security --offline=true --threshold=25 $unit | tail -1
[[ -s /usr/share/holdfast/alerts.yaml && -s /usr/share/holdfast/dashboard.json ]] || fail "the monitoring files are missing"
says man1/holdfast-volume-create.1.gz dpkg --listfiles holdfast || fail "the man pages are missing"
says doc/holdfast/guide/install.md dpkg --listfiles holdfast || fail "the guide is missing"

chown holdfast /dev/spare
for disk in /dev/spare $HOLDFAST_DATA_DIR/disk; do
    say "its user keeps a volume on $disk, over an upgrade"
    find $HOLDFAST_DATA_DIR -mindepth 1 -delete
    printf 'name = "node1"\ndisk = ["%s"]\nwal_segment_mib = 2\nlease_ms = 100\n' "$disk" >/etc/holdfast/node.toml
    start
    holdfast volume create db --size 16MiB --replicas 1 >/dev/null
    holdfast volume attach db >/dev/null
    io write
    # Only the output of doctor is checked, because its exit code depends on the host's disks and
    # kernel.
    says "^configuration file: /etc/holdfast/node.toml" holdfast doctor || fail "doctor ignores the settings"
    dpkg --install holdfast.deb >/dev/null
    stop
    start
    soon io read
    soon says ^healthy holdfast status
    stop
done

say "an installation by hand stays as it is"
touch /etc/systemd/system/holdfast.service
says 'holdfast.service stays in use' dpkg --install holdfast.deb || fail "nothing is said of it"
rm /etc/systemd/system/holdfast.service

say "a purge leaves data and settings"
systemctl -q enable holdfast
dpkg --purge holdfast >/dev/null
[[ ! -e /usr/bin/holdfast && ! -L /etc/systemd/system/multi-user.target.wants/holdfast.service ]] || fail "something is left"
[[ -s $HOLDFAST_DATA_DIR/disk/wal && -s /etc/holdfast/node.toml ]] || fail "they are gone"
