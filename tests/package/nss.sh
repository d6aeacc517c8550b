# shellcheck shell=bash
# Runs the packaged program with a distribution's own NSS modules, which a static program must not load.
# `releases` calls it: nss.sh ROOT PACKAGE.deb TEST
set -euo pipefail
# shellcheck source=root.sh
. "$(dirname "$0")/root.sh"

# All nodes listen on this address. Their interface leads nowhere.
ADDRESS=192.0.2.1
# The name server of /etc/resolv.conf knows the domain `cluster.test`. Only systemd-resolved asks the second
# one, which also knows `private.test`, like the name server of a VPN. The module `resolve` of
# Debian 11 rejects answers that have come from a loopback address.
NAME_SERVER=127.0.0.2
PRIVATE_NAME_SERVER=$ADDRESS
HOST=machine
DATA=/var/lib/holdfast
declare -A daemons=()

# start NAME COMMAND...: runs a daemon until the test ends.
start() {
    "${@:2}" &>"$1.log" &
    daemons[$1]=$!
}

check_daemons() {
    local name status=0
    for name in "${!daemons[@]}"; do
        if kill -0 "${daemons[$name]}" 2>/dev/null; then continue; fi
        wait "${daemons[$name]}" || status=$?
        fail "$name has ended with status $status: $(tail -n 3 "$name.log")"
    done
}

# await COMMAND...: is like `soon`, but fails as soon as a daemon has ended.
await() {
    soon succeeds_or_daemon_ends "$@"
    check_daemons
}
succeeds_or_daemon_ends() { "$@" || ! (check_daemons); }

start_network() {
    hostname $HOST
    ip link set lo up
    ip link add eth0 type veth peer name peer0
    ip address add $ADDRESS/24 dev eth0
    ip link set eth0 up
    ip link set peer0 up
    echo "127.0.0.1 localhost" >root/etc/hosts
    rm -f root/etc/resolv.conf
    echo "nameserver $NAME_SERVER" >root/etc/resolv.conf
    serve_names $NAME_SERVER node{1,2,3}.cluster.test
}

# serve_names SERVER NAME...: starts a name server that knows these names, and denies all others.
serve_names() {
    local IFS=,
    dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --bind-interfaces --listen-address="$1" \
        --log-facility=/dev/null --local=/#/ --host-record="${*:2},$ADDRESS"
}

start_resolved() {
    serve_names $PRIVATE_NAME_SERVER node{1,2,3}.{cluster,private}.test
    # Without these settings, systemd-resolved would wait for answers from the network's other machines.
    printf '%s\n' '[Resolve]' "DNS=$PRIVATE_NAME_SERVER" FallbackDNS= LLMNR=no MulticastDNS=no >root/etc/systemd/resolved.conf
    inside systemd-machine-id-setup 2>/dev/null
    mkdir -p root/run/systemd
    start resolved inside /lib/systemd/systemd-resolved
}

start_avahi() {
    printf '%s\n' '[server]' enable-dbus=no allow-interfaces=eth0 use-ipv6=no >root/etc/avahi/avahi-daemon.conf
    # Its limit on processes would count those of the same user id outside this test.
    start avahi inside avahi-daemon --no-rlimits --no-chroot
}

# use_sources DATABASE SOURCES
use_sources() { sed -i "s/^$1:.*/$1: $2/" root/etc/nsswitch.conf; }

as_node() { inside setpriv --reuid holdfast --regid holdfast --init-groups --no-new-privs "$@"; }

# start_node NUMBER OPTION...
start_node() {
    start "node$1" as_node holdfast node --name "node$1" --data-dir "$DATA/$1" --listen "$ADDRESS:700$1" --api "$ADDRESS:800$1" \
        --nbd none --wal-segment-mib 2 "${@:2}"
}

# refuses MESSAGE COMMAND...: requires an error with this message, and not the end by a signal.
refuses() {
    local said status=0
    said=$("${@:2}" 2>&1) || status=$?
    [[ $status -gt 0 && $status -lt 128 && $said = *"$1"* ]] || fail "expected \"$1\", but got status $status: $said"
}

holdfast() { inside env HOLDFAST_DATA_DIR=$DATA/1 holdfast "$@"; }
io() { qemu-io -f raw -c "$1 -P 7 0 1M" "nbd+unix:///db?socket=state/1/nbd.sock" >/dev/null; }

# test_cluster SOURCES NAME...: runs a cluster whose nodes have these three names. DNS knows the first one, and
# only the modules among the sources know the last one.
test_cluster() {
    local sources=$1 number seeds=$2:7001,$3:7002,$4:7003
    shift
    use_sources hosts "files dns"
    if inside getent ahosts "$3" >/dev/null; then fail "$3 needs no module"; fi
    use_sources hosts "$sources"
    for number in 1 2 3; do await says "^$ADDRESS " inside getent ahosts "${!number}"; done

    for number in 1 2 3; do start_node $number --advertise "${!number}:700$number" --seed "$seeds"; done
    await thrice '"node[123]"' holdfast disk list -o json
    holdfast volume create db --size 16MiB --replicas 3 >/dev/null
    holdfast volume attach db --node node1 >/dev/null
    await streams db
    io write
    io read
    for number in 1 2 3; do
        says "${!number}:700$number" holdfast node list -o json || fail "node$number is not known by its name"
        await says ^healthy inside holdfast status --api "http://${!number}:800$number"
    done
    refuses absent.cluster.test inside holdfast status --api http://absent.cluster.test:8001
}

# The module `extrausers` stands for a directory service. The lookup passes through the module `systemd` first.
test_group() {
    use_sources group "files systemd extrausers"
    echo "operators:x:4711:holdfast" >root/var/lib/extrausers/group
    start_node 1 --socket-group operators
    await says ^healthy holdfast status
    says ^healthy inside setpriv --reuid nobody --regid operators --clear-groups holdfast status --data-dir $DATA/1 ||
        fail "a member of the group cannot use the node"
    [ "$(stat -c %g state/1/nbd.sock)" = 4711 ] || fail "the socket does not belong to the group"
    refuses "there is no group absent" \
        as_node holdfast node --data-dir $DATA/2 --listen $ADDRESS:7002 --api none --nbd none --socket-group absent
}

mount_root "$1"
start_network
install_deb "$2" &>dpkg.log || fail "$(cat dpkg.log)"
inside chown holdfast: $DATA
case $3 in
resolve)
    start_resolved
    test_cluster "files resolve [!UNAVAIL=return] dns" node1.cluster.test node2.cluster.test node3.private.test
    ;;
myhostname) test_cluster "files myhostname dns" node1.cluster.test node2.cluster.test $HOST ;;
mdns4_minimal)
    start_avahi
    test_cluster "files mdns4_minimal [NOTFOUND=return] dns" node1.cluster.test node2.cluster.test $HOST.local
    ;;
together)
    start_resolved
    start_avahi
    test_cluster "files myhostname mdns4_minimal [NOTFOUND=return] resolve [!UNAVAIL=return] dns" \
        node1.cluster.test node2.private.test $HOST.local
    ;;
group) test_group ;;
*) fail "there is no test $3" ;;
esac
