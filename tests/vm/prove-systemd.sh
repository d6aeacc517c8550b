#!/bin/bash
# Follows docs/guide on a fresh Debian in QEMU, with the Debian package. It then injects
# restarts, kills and power cuts while PostgreSQL runs. The two other nodes run on the host. Needs
# root, cargo-deb, psql and qemu-system-x86_64.
#   debian.sh DIR && prove-systemd.sh PATH/TO/holdfast DIR [nbd|fuse]
# QEMU names another emulator; ACCEL=kvm is faster where it works.
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
[ -n "${OWN_NETWORK-}" ] || OWN_NETWORK=1 exec unshare --net "$0" "$@"
here=$(dirname "$(readlink -f "$0")")
program=${1:?the program} debian=${2:?what debian.sh made} kind=${3:-nbd}
work=$(mktemp -d -t prove-systemd.XXXXXX)
. "$here/lib.sh"
. "$here/machine.sh"

start_others() {
    others=()
    for n in 2 3; do
        "$program" node --data-dir "$work/node$n" --name "node$n" --listen "10.0.0.$n:10819" \
            --api "10.0.0.$n:10829" --nbd "10.0.0.$n:10809" --seed 10.0.0.1:10819,10.0.0.2:10819,10.0.0.3:10819 \
            --wal-segment-mib 8 --wal-segments 16 >>"$work/node$n.log" 2>&1 &
        others+=($!)
    done
}
kill_others() {
    kill -KILL "${others[@]}"
    wait "${others[@]}" 2>/dev/null || true
}
holdfast() { "$program" "$@" --data-dir "$work/node2"; }

sql=(psql -qAtX -v ON_ERROR_STOP=1 -h 10.0.0.1 -U postgres)
acknowledged() { grep -c '^[0-9]' "$work/acknowledged" || true; }
is_beyond() { [ "$(acknowledged)" -gt "$1" ] || [ ! -e "/proc/$writer" ]; }
goes_on() {
    soon is_beyond $(($(acknowledged) + 20))
    [ -e "/proc/$writer" ] || fail "the client failed: $(cat "$work/client.log")"
}

# Starts a client that inserts rows over one connection, and exits at its first error.
write() {
    "${sql[@]}" <<<'insert into numbers default values returning n \watch 0.02' \
        >>"$work/acknowledged" 2>"$work/client.log" &
    writer=$!
    goes_on
}

# Checks that PostgreSQL has recovered without intervention and has every acknowledged row.
is_back() {
    kill "$writer" 2>/dev/null || true
    soon "${sql[@]}" -c 'select 1'
    "${sql[@]}" -c 'select n from numbers' >"$work/found"
    if grep '^[0-9]' "$work/acknowledged" | grep -vxFf "$work/found"; then fail "the acknowledged rows above are lost"; fi
    say "  $(acknowledged) acknowledged, $(wc -l <"$work/found") found"
    write
}

# kernel_is_quiet BOOT: fails if the kernel logged an unexpected block device warning in that boot.
kernel_is_quiet() {
    guest "journalctl -k -b $1 -p warning" >"$work/kernel.log"
    # The kernel warns about a normal device removal, and about each lost connection to the node.
    local expected='shutting down sockets|Disconnected due to user request'
    expected+='|(Send|Receive) (control|data) failed|Request send failed|Dead connection'
    if grep -E '(nbd|loop)[0-9]' "$work/kernel.log" | grep -Ev "$expected"; then
        fail "the kernel logged unexpected warnings"
    fi
}

say "a fresh machine is set up as in docs/guide"
mkdir "$work/files"
"$here/../package/build" "$program" "$work/files/holdfast_test.deb"
make_machine "$debian/root" "$work/files"
power_on
start_others
[ "$kind" = nbd ] || guest 'echo "install nbd /bin/false" >/etc/modprobe.d/nbd.conf'
guest "$(page guide/install "dpkg -i")" >"$work/page.log"
soon thrice 'node[123]' holdfast disk list
guest "$(page guide/install "cluster secure"; page guide/database "volume create"; page guide/database pg_createcluster)" >>"$work/page.log"
says " $kind .*/srv/db" guest 'holdfast device list' || fail "no device of kind $kind"
guest "pg_conftool set listen_addresses '*'
    echo 'host all all 10.0.0.0/24 trust' >>/etc/postgresql/15/main/pg_hba.conf
    systemctl restart postgresql@15-main"
"${sql[@]}" -c 'create table numbers (n serial primary key)'
: >"$work/acknowledged"
write

say "the program is replaced, and the node restarted"
guest 'dpkg -i holdfast_test.deb >/dev/null; systemctl restart holdfast'
goes_on
say "the node is killed"
guest 'systemctl kill --signal KILL holdfast'
goes_on
kernel_is_quiet 0

say "the machine is shut down and restarted"
shut_down
says '^attached .*node1' holdfast volume show db || fail "the shutdown did not keep the volume attached to node1"
power_on
is_back
kernel_is_quiet -1
order=$(guest 'journalctl -b -1 -o cat' | grep -Eo '^Stop(ping|ped) (postgresql@|holdfast(-device)?)' | tail -6 | xargs)
[ "$order" = "$(echo Stop{ping,ped}\ postgresql@ Stop{ping,ped}\ holdfast-device Stop{ping,ped}\ holdfast)" ] ||
    fail "the services stopped in the wrong order: $order"
if says 'not properly shut down' guest 'cat /var/log/postgresql/*'; then fail "PostgreSQL had to recover"; fi

say "the device helper is killed"
# shellcheck disable=SC2016 # For the guest's shell.
guest 'kill -KILL $(grep -Po "\"helper\": \K[0-9]+" /run/holdfast/device/db.json)'
if [ "$kind" = nbd ]; then goes_on; else soon test ! -e "/proc/$writer" && is_back; fi

say "all machines lose power, and the VM restarts first"
cut_power
kill_others
power_on
soon says waiting: guest 'systemctl status holdfast-device@db'
sleep 20
start_others
is_back

say "the VM shuts down while the other nodes are down"
guest 'systemctl stop postgresql@15-main'
soon thrice streaming holdfast volume show db
guest 'echo unsynced >/srv/db/late'
kill_others
shut_down
start_others
say "  the VM has powered off"
power_on
is_back
says 'forcing the detach' guest 'journalctl -b -1 -u holdfast-device@db' || fail "the shutdown did not force the detach"

say "the VM loses power, and restarts after another host has taken the volume over"
soon thrice streaming holdfast volume show db
cut_power
soon holdfast volume attach db
power_on
soon guest 'systemctl is-failed holdfast-device@db'
if guest 'systemctl -q is-active postgresql@15-main || test -e /dev/holdfast/db'; then fail "the VM took the volume back"; fi
say "the other host detaches the volume"
holdfast volume detach db >/dev/null
guest 'systemctl start postgresql@15-main'
is_back
guest 'systemctl stop holdfast-device@db; test ! -e /dev/holdfast/db; ! systemctl -q is-active postgresql@15-main'
says '"attached": null' holdfast volume show db -o json || fail "the volume is still attached"
say "all is well"
