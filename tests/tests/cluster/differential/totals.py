"""Compares all figures of a plain and of a striped volume while clients are connected to them.

The arguments are those of layouts.py.
"""

import sys

import nbd
from cluster import Cluster
from layouts import Comparison, read, retry

MIB = 1 << 20
test = Comparison([Cluster(*sys.argv[1:4]), Cluster(*sys.argv[4:])])


def compare(connections):
    def find():
        reads = ("show_volume", "list_disks", "full_metrics")
        return sum((test.compare(it, lambda cluster: read(cluster, it), True) for it in reads), [])

    test.until(lambda volume: volume["sessions"] == connections, "show_volume", "db")
    found = retry(find, 20)
    assert not found, "\n".join(found)


def connect_to_relay(cluster):
    client = nbd.NBD()
    client.connect_uri(f"nbd+unix:///db?socket={cluster.root}/node2/nbd.sock")
    return client


test.do("create_volume", name="db", size_bytes=64 * MIB, stripes=lambda it: it.stripes)
test.do("attach_volume", "db")
clients = [test.on_both(lambda it: it.connect("db")) for _ in range(4)]
compare(4)
test.do("relay_volume", "db", node="node2", relays=True)
clients.append(test.on_both(connect_to_relay))
for index, pair in enumerate(clients):
    for client in pair:
        client.pwrite(bytes([1]) * 4096, index * 6 * MIB)
        client.pread(4096, index * 6 * MIB)
        client.trim(4096, 32 * MIB + index * 6 * MIB)
compare(5)
for client in clients[0]:
    client.flush()
    client.shutdown()
compare(4)
