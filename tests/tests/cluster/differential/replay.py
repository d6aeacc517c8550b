"""Release 0.7 writes the scenario's metadata log, and this release must reach the same states from it.

Arguments: ROOT PID STRIPES of a cluster in which only node2 runs this release. Each node exports its
own catalogue in the stored format, so the comparison covers every field and its bytes.
"""

import json
import os
import sys

import scenario
from cluster import Cluster, retry


class Replay:
    def __init__(self, cluster):
        self.clusters, self.cluster, self.indexes = [cluster], cluster, set()

    def do(self, operation, *parameters, **fields):
        self.cluster.change(operation, *parameters, **fields)
        self.survey(operation)

    def until(self, *condition):
        self.cluster.until(*condition)
        self.survey()

    def survey(self, step="a wait"):
        problem = retry(self.find_difference)
        assert not problem, f"after {step}: {problem}"

    def find_difference(self):
        old, new = (json.loads(self.cluster.get("export_cluster", via=it)["text"]) for it in ("node1", "node2"))
        if old["catalogue"] == new["catalogue"]:
            self.indexes.add(old["log_index"])
            return None
        # The header has 20 bytes, with a checksum of the rest.
        at = len(os.path.commonprefix([old["catalogue"][40:], new["catalogue"][40:]])) // 2
        return f"the bodies differ from byte {at} on:\n{old}\n{new}"


def main(arguments):
    test = Replay(Cluster(*arguments))
    versions = [test.cluster.get("version", via=it)["version"] for it in ("node1", "node2")]
    assert versions[0] != versions[1], versions
    for chapter in (scenario.volumes, scenario.snapshots, lambda it: scenario.backups(it, previews=False), scenario.disks, scenario.nodes):
        chapter(test)
    assert len(test.indexes) >= 40, f"too few states were compared: {test.indexes}"


if __name__ == "__main__":
    main(sys.argv[1:])
