"""Reads /metrics with Prometheus' own parser, and checks what it says about a volume that was used."""

import http.client
import socket
import sys

from prometheus_client.parser import text_string_to_metric_families


class Local(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(self.host)


def scrape(path):
    connection = Local(path)
    connection.request("GET", "/metrics", headers={"Host": "node"})
    answer = connection.getresponse()
    assert answer.status == 200, answer.status
    assert answer.getheader("content-type").startswith("text/plain; version=0.0.4")
    text = answer.read().decode()
    families = list(text_string_to_metric_families(text))
    assert len(families) == len({family.name for family in families}), "a family in two places"
    series = {}
    for family in families:
        assert family.documentation, family.name
        assert family.type in ("counter", "gauge", "histogram"), family
        for sample in family.samples:
            # Exactly the counters have the suffix _total.
            assert (family.type == "counter") == sample.name.endswith("_total"), sample
            key = (sample.name, tuple(sorted(sample.labels.items())))
            assert key not in series, f"twice: {key}"
            series[key] = sample.value
    return series


def check_histograms(series):
    for (name, labels), count in series.items():
        if not name.endswith("_count"):
            continue
        stem = name.removesuffix("_count")
        classes = []
        for (other, own), value in series.items():
            bound = dict(own).get("le")
            if other == stem + "_bucket" and set(own) - {("le", bound)} == set(labels):
                classes.append((float(bound), value))
        classes.sort()
        values = [value for _, value in classes]
        assert classes[-1] == (float("inf"), count), (name, labels, classes)
        assert values == sorted(values), (name, labels, classes)


def main(path, volume, writes, written_bytes):
    series = scrape(path)
    check_histograms(series)

    def of(name, **labels):
        return series[name, tuple(sorted(labels.items()))]

    by = {"volume": volume, "operation": "write"}
    assert of("holdfast_volume_operations_total", **by) == writes, series
    assert of("holdfast_volume_bytes_total", **by) == written_bytes, series
    assert of("holdfast_volume_request_duration_seconds_count", **by) == writes
    took = of("holdfast_volume_request_duration_seconds_sum", **by)
    assert 0 < took < 60, took
    assert of("holdfast_volume_serving", volume=volume) == 1
    assert of("holdfast_group_leader") == 1
    assert of("holdfast_group_members", role="voter") == 1
    disks = [labels for name, labels in series if name == "holdfast_disk_size_bytes"]
    assert len(disks) == 1, disks
    disk = dict(disks[0])
    assert of("holdfast_disk_operations_total", **disk) > 0
    assert of("holdfast_disk_operation_seconds_total", **disk) > 0
    assert 0 < of("holdfast_disk_log_used_bytes", **disk) < of("holdfast_disk_log_size_bytes", **disk)
    assert 0 < of("holdfast_disk_used_bytes", **disk) < of("holdfast_disk_size_bytes", **disk)
    assert of("holdfast_disk_map_cache_used_bytes", **disk) < of("holdfast_disk_map_cache_size_bytes", **disk)
    assert of("holdfast_disk_map_bytes", **disk) < of("holdfast_disk_map_cache_size_bytes", **disk)
    assert of("holdfast_disk_errors_total", **disk) == 0
    assert of("holdfast_shard_engines", shard="0") == of("holdfast_shard_disks", shard="0") == 1
    # docs/monitoring.md states this limit on the series of an engine with one replica.
    of_cluster = ("holdfast_volume_health", "holdfast_volume_used_bytes", "holdfast_volume_unavailable")
    mine = [key for key in series if ("volume", volume) in key[1] and key[0] not in of_cluster]
    assert len(mine) <= 74, len(mine)


main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
