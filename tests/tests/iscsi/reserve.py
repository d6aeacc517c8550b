"""Tests persistent reservations: `reserve.py FUNCTION URL URL`. Needs nothing but Python.

Each function connects two initiators to the two URLs of one disk, and asserts the results.
"""

import re
import socket
import struct
import sys
import threading
import time

GOOD, CHECK_CONDITION, CONFLICT = 0x00, 0x02, 0x18
REGISTER_ANYWAY, RESERVE, CLEAR, PREEMPT = 6, 1, 3, 4
WRITE_EXCLUSIVE_REGISTRANTS = 5
BLOCK = 9
# The number of writes that the preempted initiator keeps in flight.
DEPTH = 8
ROUNDS = 20


class Initiator:
    """A session without digests, whose commands use immediate data."""

    def __init__(self, url, name):
        host, port, target = re.match(r"iscsi://([^:/]+):(\d+)/(.+)/0$", url).groups()
        self.socket = socket.create_connection((host, int(port)), timeout=60)
        self.command_number, self.task, self.status_number = 1, 0, 0
        login = {
            "InitiatorName": f"iqn.2026-01.io.test:{name}",
            "TargetName": target,
            "SessionType": "Normal",
            "InitialR2T": "No",
            "ImmediateData": "Yes",
        }
        text = "".join(f"{key}={value}\0" for key, value in login.items()).encode()
        # Start at operational negotiation and go to the full feature phase (RFC 7143, 11.12).
        head = bytearray(48)
        head[0], head[1] = 0x43, 0x87
        head[8:14] = bytes([0x80, 0, 0, 0, 0, 1])
        self.send(head, text)
        answer, _ = self.receive()
        assert answer[0] & 0x3F == 0x23 and answer[36] == 0, answer.hex()
        self.settle()

    def settle(self):
        """Clears all pending unit attentions."""
        while self.run(bytes(6))[0] == CHECK_CONDITION:
            pass

    def send(self, head, data):
        head[5:8] = len(data).to_bytes(3, "big")
        head[24:32] = struct.pack(">II", self.command_number, self.status_number)
        self.socket.sendall(bytes(head) + data + bytes(-len(data) % 4))

    def exactly(self, length):
        data = b""
        while len(data) < length:
            more = self.socket.recv(length - len(data))
            if not more:
                raise EOFError
            data += more
        return data

    def receive(self):
        head = self.exactly(48)
        length = int.from_bytes(head[5:8], "big")
        return head, self.exactly(length + -length % 4)[:length]

    def begin(self, cdb, out=b"", room=0):
        head = bytearray(48)
        head[0], head[1] = 0x01, 0x81 | (0x20 if out else 0) | (0x40 if room else 0)
        self.task += 1
        head[16:24] = struct.pack(">II", self.task, len(out) or room)
        head[32 : 32 + len(cdb)] = cdb
        self.send(head, out)
        self.command_number += 1

    def end(self):
        """Status and data of the next command that ends."""
        data = b""
        while True:
            head, more = self.receive()
            kind = head[0] & 0x3F
            if kind == 0x25:
                data += more
            if kind == 0x21 or (kind == 0x25 and head[1] & 1):
                self.status_number = struct.unpack(">I", head[24:28])[0] + 1
                return head[3], data

    def run(self, cdb, out=b"", room=0):
        self.begin(cdb, out, room)
        return self.end()

    def reserve(self, action, key, other=0):
        keys = struct.pack(">QQ", key, other) + bytes(8)
        cdb = bytes([0x5F, action, WRITE_EXCLUSIVE_REGISTRANTS, 0, 0, 0, 0, 0, len(keys), 0])
        return self.run(cdb, keys)[0]

    def begin_write(self, value):
        self.begin(struct.pack(">BBIBHB", 0x2A, 0, BLOCK, 0, 1, 0), bytes([value]) * 512)

    def read(self):
        return self.run(struct.pack(">BBIBHB", 0x28, 0, BLOCK, 0, 1, 0), room=512)[1]


def begin_anew(initiator, key):
    """Clears all registrations, and registers only this initiator."""
    for action, own, new in ((REGISTER_ANYWAY, 0, key), (CLEAR, key, 0), (REGISTER_ANYWAY, 0, key)):
        assert initiator.reserve(action, own, new) == GOOD


def late(*urls):
    """No write of a preempted initiator takes effect after PREEMPT has completed."""
    written = 0
    for number in range(ROUNDS):
        keeper, loser = (Initiator(url, name) for url, name in zip(urls, ("a", "b")))
        begin_anew(keeper, 1)
        loser.settle()
        assert loser.reserve(REGISTER_ANYWAY, 0, 2) == GOOD
        assert keeper.reserve(RESERVE, 1) == GOOD
        answered = []

        def write():
            try:
                for value in range(1, 256):
                    loser.begin_write(value)
                    if value > DEPTH:
                        answered.append(loser.end()[0])
            except (EOFError, ConnectionError):
                pass

        writing = threading.Thread(target=write)
        writing.start()
        time.sleep(0.02 * (number % 5))
        assert keeper.reserve(PREEMPT, 1, 2) == GOOD
        first = keeper.read()
        for _ in range(10):
            time.sleep(0.005)
            assert keeper.read() == first, "a late write"
        writing.join()
        written += answered.count(GOOD)
        urls = urls[::-1]
    assert written > ROUNDS, written


def take(*urls):
    """Reserves the disk at the first URL; the initiator at the other one may not write."""
    keeper, other = (Initiator(url, name) for url, name in zip(urls, ("a", "b")))
    begin_anew(keeper, 7)
    assert keeper.reserve(RESERVE, 7) == GOOD
    other.settle()
    other.begin_write(1)
    assert other.end()[0] == CONFLICT


def kept(*urls):
    """The reservation from `take` is still enforced."""
    keeper, other = (Initiator(url, name) for url, name in zip(urls, ("a", "b")))
    other.begin_write(1)
    assert other.end()[0] == CONFLICT
    keeper.begin_write(2)
    assert keeper.end()[0] == GOOD


def reader(*urls):
    """The initiator at the second URL can read, but can neither write nor reserve."""
    writer, guest = (Initiator(url, name) for url, name in zip(urls, ("a", "b")))
    writer.begin_write(1)
    assert writer.end()[0] == GOOD
    guest.begin_write(2)
    assert guest.end()[0] == CHECK_CONDITION
    assert guest.reserve(REGISTER_ANYWAY, 0, 2) == CHECK_CONDITION
    assert guest.read() == bytes([1]) * 512
    # MODE SENSE (6) reports write protection.
    assert guest.run(bytes([0x1A, 0, 0x3F, 0, 255, 0]), room=255)[1][2] & 0x80


if __name__ == "__main__":
    {"late": late, "take": take, "kept": kept, "reader": reader}[sys.argv[1]](*sys.argv[2:])
