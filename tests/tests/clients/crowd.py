"""Many connections at once, by libnbd: `crowd.py FUNCTION ARGUMENT...`."""

import sys

import nbd

BLOCK = 65536


def connect(uri):
    handle = nbd.NBD()
    handle.connect_uri(uri)
    return handle


def everyone(connections, *uris):
    """Holds connections to each volume, and has all of them write and read at the same time."""
    crowd = [(at, uri, number) for at, uri in enumerate(uris) for number in range(int(connections))]
    handles = [connect(uri) for _, uri, _ in crowd]
    pattern = [bytes([at % 251 + 1, number + 1]) * (BLOCK // 2) for at, _, number in crowd]
    commands = [
        handle.aio_pwrite(nbd.Buffer.from_bytearray(bytearray(data)), number * BLOCK)
        for handle, data, (_, _, number) in zip(handles, pattern, crowd)
    ]
    settle(handles, commands)
    # Each reads what its neighbour on the same volume has written.
    buffers = [nbd.Buffer(BLOCK) for _ in crowd]
    count = int(connections)
    commands = [
        handle.aio_pread(buffer, (number + 1) % count * BLOCK)
        for handle, buffer, (_, _, number) in zip(handles, buffers, crowd)
    ]
    settle(handles, commands)
    for buffer, (at, uri, number) in zip(buffers, crowd):
        expected = bytes([at % 251 + 1, (number + 1) % count + 1]) * (BLOCK // 2)
        assert buffer.to_bytearray() == expected, (uri, number)
    for handle in handles:
        handle.shutdown()
    print(len(handles), "connections")


def settle(handles, commands):
    for handle, command in zip(handles, commands):
        while not handle.aio_command_completed(command):
            handle.poll(-1)


def until_refused(uri):
    """Connects until refused, prints the number of connections, and waits for an input line."""
    handles = []
    while len(handles) < 5000:
        try:
            handles.append(connect(uri))
        except nbd.Error as error:
            print(len(handles), error.string, flush=True)
            break
    sys.stdin.readline()
    # The established connections are still served.
    assert len(handles[0].pread(BLOCK, 0)) == BLOCK
    assert len(handles[-1].pread(BLOCK, 0)) == BLOCK


def idle(uri):
    """Reads once, and once more for each line of its input."""
    handle = connect(uri)
    while True:
        assert len(handle.pread(BLOCK, 0)) == BLOCK
        print("read", flush=True)
        if not sys.stdin.readline():
            break


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
