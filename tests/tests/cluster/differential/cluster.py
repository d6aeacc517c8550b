"""A client of a running test cluster, which names API operations by their ids."""

import http.client
import json
import os
import re
import signal
import socket
import time
from pathlib import Path
from urllib.parse import urlencode

import nbd

WAIT_MAX_S = 90
SPEC = json.loads((Path(__file__).resolve().parents[4] / "crates/api/openapi.json").read_text())
OPERATIONS = {
    operation["operationId"]: (method.upper(), path)
    for path, methods in SPEC["paths"].items()
    for method, operation in methods.items()
}


def retry(find_problem, within_s=WAIT_MAX_S):
    """Returns the problem that is left at the deadline, if any."""
    deadline = time.monotonic() + within_s
    while (problem := find_problem()) and time.monotonic() < deadline:
        time.sleep(0.3)
    return problem


class Local(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(WAIT_MAX_S)
        self.sock.connect(self.host)


class Cluster:
    """Three nodes in `root`. The third has the process id `pid`, and new volumes get `stripes`."""

    def __init__(self, root, pid, stripes):
        self.root, self.pid, self.stripes = Path(root), int(pid), int(stripes)
        self.nodes = ["node1", "node2", "node3"]
        self.killed_ms = 0

    def send(self, operation, *parameters, via="node1", **fields):
        """Returns the status and the body. An argument may be a function of this cluster."""
        method, path = OPERATIONS[operation]
        path = re.sub(r"{\w+}", "{}", path).format(*map(self.resolve, parameters))
        fields, body = {key: self.resolve(it) for key, it in fields.items()}, None
        if method in ("POST", "PATCH"):
            body = json.dumps(fields)
        elif fields:
            path += "?" + urlencode(fields)
        connection = Local(str(self.root / via / "api.sock"))
        connection.request(method, path, body, {"Host": "localhost", "Content-Type": "application/json"})
        answer = connection.getresponse()
        text = answer.read().decode()
        connection.close()
        return answer.status, json.loads(text) if "json" in answer.getheader("content-type", "") else text

    def change(self, operation, *parameters, refused=None, **fields):
        """Like `send`, but waits out an election, and checks the status."""
        deadline = time.monotonic() + WAIT_MAX_S
        while (answer := self.send(operation, *parameters, **fields))[0] == 503 and time.monotonic() < deadline:
            time.sleep(0.3)
        assert answer[0] == refused if refused else answer[0] < 300, (self.stripes, operation, parameters, answer)
        return answer

    def resolve(self, argument):
        return argument(self) if callable(argument) else argument

    def get(self, operation, *parameters, **fields):
        status, body = self.send(operation, *parameters, **fields)
        assert status < 300, (operation, parameters, body)
        return body

    def until(self, is_done, operation, *parameters):
        def find_problem():
            status, body = self.send(operation, *parameters)
            return None if status < 300 and is_done(body) else (operation, parameters, body)

        problem = retry(find_problem)
        assert not problem, problem

    def directory(self, name):
        (self.root / name).mkdir(exist_ok=True)
        return str(self.root / name)

    def connect(self, volume):
        client = nbd.NBD()
        client.connect_uri(f"nbd+unix:///{volume}?socket={self.root}/node1/nbd.sock")
        return client

    def kill_third_node(self):
        self.killed_ms = time.time() * 1000
        os.kill(self.pid, signal.SIGKILL)
        self.nodes.pop()
