#!/bin/bash
# guest.sh NETWORK: runs in the virtual machine. The kernel has one NFS client for each network namespace, so two
# drivers get one each, with the addresses NETWORK.201 and NETWORK.202 and the gateway NETWORK.1.
set -euo pipefail
cp /share/holdfast /share/shares.test /tmp
ip link set eth1 up
host=201
for client in a b; do
    ip netns add $client
    ip link add link eth1 name lan netns $client type macvlan
    ip -n $client address add "$1.$((host++))/24" dev lan
    ip -n $client link set lan up
    ip -n $client route add default via "$1.1"
    # The host name is the identity of an NFS client.
    nsenter --net=/run/netns/$client unshare --uts sh -c "hostname $client
        exec /tmp/holdfast csi --part node --node-name $client --endpoint /tmp/$client.sock --api /tmp/none.sock" &
done
status=0
/tmp/shares.test -test.run TestGuest -test.timeout 0 || status=$?
dmesg | grep -i nfs | tail -20 || true
exit $status
