"""Reduces an answer to the facts that must not depend on stripes or on the parts of a drive."""

import re
from collections import Counter

from prometheus_client.parser import text_string_to_metric_families

# The fields and metrics that stripes and parts may change, each with the reason.
LAYOUT = {
    r"stripes?|shards?|shard_\w+|export_cluster.text": "they describe the layout",
    r"(\w+_)?lsn|lag|generation": "each stripe has its own log and replica set",
    r"(\w*disk\w*|nodes).(replicas|engines)": "they count the replicas and engines of stripes",
    r"replicas.(used_bytes|blocks)|moves.(freed_)?bytes": "a replica holds one stripe",
    r"show_capacity.available_bytes|\w*disk\w*.((used|snapshot|size|available|other|free|wal_free)_bytes|\w+_percent)"
    r"|disk_(log_used_bytes|log_fullest_ratio|map_cache_(used|hits|misses)\w+|operation\w+|(size|used|map)_bytes).value": "each part has its own log, maps and reserves",
}
# Those that also differ between two runs with the same layout.
UNSTABLE = {
    r"\w+_(ms|us|ns)|(age|offset|left|full_in|growth_window|connected|present)_s|\w+_seconds(_total|_sum|_bucket)?.value": "times",
    r"io|activity.(total|history|active_volume_count)|operations_per_s|cpu_\w+|growth_\w+|measurements": "samples of the load",
    r"leader|term|as_of.(index|since)|\w*nodes?.role|set_\w+.role|group_\w+.value|control_\w+.value": "elections and controllers' passes",
    r"(\w+_)?epoch": "a maintenance engine may start before a client attaches",
    r"authority|certificate|key|token": "random keys",
    r"(uploaded|stored)_bytes|(collect_garbage|verify_\w+).\w*bytes": "random ids compress differently",
}
# The answer to a change shows these in mid-flight. Surveys compare them.
TRANSIENT = "state|phase|health|conditions|replicas|counters|sessions|in_flight|scrub|restoring|create_volume.notice"
# A node has a replica or a move for each stripe, and they must all look alike.
LISTS_BY_STRIPE = (".replicas", ".moves")
# Conditions, which begin with a capital, and the events of replicas and maintenance engines depend on timing.
UNSTABLE_EVENT = re.compile(r"^[A-Z]|^resolved|replica|maintenance|metadata|its restore .* is complete")

# What differs between any two clusters, within a text.
VARIABLE = [
    (r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "ID"),
    (r"holdfast-cluster-\w+", "ROOT"),
    (r"127(\.\d+){3}", "ADDRESS"),
    (r"\d{4}-?\d\d-?\d\d[T -][\d:.]+Z?", "TIME"),
    (r"\b[\d.]+ ?(µs|ms|s|min|%|[KMGT]iB)(?!\w)", "AMOUNT"),
    (r'"stripes":\d+', "STRIPES"),
    (r"; \d of \d replicas are ready.*", ""),
]


def is_among(patterns, path):
    """A pattern matches one or more consecutive fields of a path."""
    return re.search(rf"(^|\.)({'|'.join(patterns)})$", re.sub(r"\[.*?\]", "", path))


def general(text):
    for pattern, name in VARIABLE:
        text = re.sub(pattern, name, text)
    return text


def flatten(path, value, ignored):
    if is_among(ignored, path):
        return
    if isinstance(value, dict):
        for field, item in value.items():
            yield from flatten(f"{path}.{field}", item, ignored)
    elif isinstance(value, list):
        found = []
        for item in value:
            name = item.get("name") or item.get("node") or "" if isinstance(item, dict) else ""
            found += flatten(f"{path}[{name}]", item, ignored)
        yield from set(found) if path.endswith(LISTS_BY_STRIPE) else found
    else:
        yield general(f"{path} = {value}")


def metrics(pages):
    series = {}
    for page in pages:
        for sample in (it for family in text_string_to_metric_families(page) for it in family.samples):
            labels = ",".join(f"{key}={value}" for key, value in sorted(sample.labels.items()))
            entry = {"name": labels, "value": sample.value}
            series.setdefault(sample.name.removeprefix("holdfast_"), []).append(entry)
    return series


def events(entries):
    """An unstable event counts only if it follows itself at once, as it would for each stripe."""
    texts, last = [], {}
    for event in sorted(entries, key=lambda it: it["at_ms"]):
        text, subject = event["what"], (event["node"], event["what"].split(":")[0])
        previous, last[subject] = last.get(subject), event
        if not UNSTABLE_EVENT.search(text):
            texts.append(text)
        elif previous and previous["what"] == text and event["at_ms"] - previous["at_ms"] < 1000:
            texts.append(f"repeated: {text}")
    return texts


def audit(entries):
    """A request may have been repeated during an election."""
    return sorted({general(it["what"]) for it in entries if it["outcome"] == "done"})


def differences(operation, answers, is_settled):
    """Returns the facts that the two answers do not have equally often."""
    ignored = [*LAYOUT, *UNSTABLE, *([] if is_settled else [TRANSIENT])]

    def facts(status, body):
        reader = {"metrics": metrics, "full_metrics": metrics, "events": events, "audit": audit}.get(operation)
        body = reader(body) if reader and status < 300 else body
        return Counter([f"{operation} has status {status}", *flatten(operation, body, ignored)])

    plain, striped = (facts(*answer) for answer in answers)
    return sorted(
        f"{fact} (plain {plain[fact]} times, striped {striped[fact]} times)"
        for fact in plain | striped
        if plain[fact] != striped[fact]
    )
