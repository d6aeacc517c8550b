"""Runs the scenario on a plain and on a striped cluster, and lists the answers that differ.

Arguments: ROOT PID STRIPES, for each of the two. Without any, this only checks that the scenario
covers every operation of the API.
"""

import re
import sys
from concurrent.futures import ThreadPoolExecutor

from cluster import OPERATIONS, Cluster, retry
from facts import differences
from scenario import CHAPTERS, disk

# A survey sends every GET operation with these parameters.
PARAMETERS = {
    "name": "db",
    "node": "node2",
    "disk": disk("node1/disk"),
    "target": "vault",
    "backup": "db@first",
    "snapshot": "db@first",
    "group": "both",
    "action": "snapshot",
}
QUERIES = {"preview_snapshot_deletion": {"snapshots": "db@first"}, "show_snapshot": {"usage": "true"}}
READS = {
    operation: [PARAMETERS[name] for name in re.findall(r"{(\w+)}", path)]
    for operation, (method, path) in OPERATIONS.items()
    if method == "GET"
}


class Coverage:
    def __init__(self):
        self.clusters, self.missing = [], set(OPERATIONS)

    def do(self, operation, *_, **__):
        self.missing.discard(operation)

    def until(self, *_):
        pass

    def survey(self):
        self.missing -= set(READS)


class Comparison:
    def __init__(self, clusters):
        self.clusters, self.found, self.unanswered = clusters, [], set(READS)

    def on_both(self, act):
        with ThreadPoolExecutor() as threads:
            return list(threads.map(act, self.clusters))

    def compare(self, operation, ask, is_settled):
        answers = self.on_both(ask)
        if all(status < 300 for status, _ in answers):
            self.unanswered.discard(operation)
        return differences(operation, answers, is_settled)

    def do(self, operation, *parameters, **fields):
        def find():
            return self.compare(operation, lambda it: it.change(operation, *parameters, **fields), operation in READS)

        self.found += retry(find) if operation in READS else find()

    def until(self, *condition):
        self.on_both(lambda it: it.until(*condition))

    def survey(self):
        """Repeats each read until its answers agree, because reports lag."""
        left = dict.fromkeys(READS, True)

        def find():
            for operation in filter(left.get, READS):
                left[operation] = self.compare(operation, lambda it: read(it, operation), True)
            return sum(left.values(), [])

        self.found += retry(find)


def read(cluster, operation):
    if operation.endswith("metrics"):
        # Some metrics are only on the leader's page.
        return 200, [cluster.get(operation, via=node) for node in cluster.nodes]
    if operation == "events":
        # A node takes its events with it, and any node may have run the engine of a detached volume.
        # The survey before the kill has compared the earlier events.
        return 200, [it for it in cluster.get(operation) if it["at_ms"] >= cluster.killed_ms]
    return cluster.send(operation, *READS[operation], **QUERIES.get(operation, {}))


def main(arguments):
    coverage = Coverage()
    for chapter in CHAPTERS:
        chapter(coverage)
    assert not coverage.missing, f"scenario.py needs a step for each of {sorted(coverage.missing)}"
    if not arguments:
        return
    test = Comparison([Cluster(*arguments[:3]), Cluster(*arguments[3:])])
    try:
        for chapter in CHAPTERS:
            chapter(test)
    finally:
        print(*dict.fromkeys(test.found), sep="\n", file=sys.stderr)
    assert not test.found, "the answers above differ"
    assert not test.unanswered, f"these reads never succeeded: {sorted(test.unanswered)}"


if __name__ == "__main__":
    main(sys.argv[1:])
