//! The shards of this node.

use super::text::{MetricKind, MetricsPage};
use holdfast_engine::runtime::ShardUsage;

pub(super) fn write(shards: &[ShardUsage], page: &mut MetricsPage) {
    type Value = fn(&ShardUsage) -> Option<f64>;
    let each: [(&str, MetricKind, &str, Value); 5] = [
        ("holdfast_shard_engines", MetricKind::Gauge, "Engines on a shard.", |shard| {
            Some(shard.engines as f64)
        }),
        ("holdfast_shard_disks", MetricKind::Gauge, "Disks that a shard owns.", |shard| {
            Some(shard.disks as f64)
        }),
        (
            "holdfast_shard_cpu_seconds_total",
            MetricKind::Counter,
            "CPU time of a shard's thread, including busy polling.",
            |shard| Some(shard.cpu?.running.as_secs_f64()),
        ),
        (
            "holdfast_shard_poll_seconds_total",
            MetricKind::Counter,
            "Time that a shard has spent busy polling, which is available for work.",
            |shard| Some(shard.cpu?.polling.as_secs_f64()),
        ),
        (
            "holdfast_shard_cpu_wait_seconds_total",
            MetricKind::Counter,
            "Time for which a shard was runnable but waited for a core.",
            |shard| Some(shard.cpu?.waiting.as_secs_f64()),
        ),
    ];
    for (metric, kind, help, value) in each {
        let mut family = page.family(metric, kind, help);
        for (index, shard) in shards.iter().enumerate() {
            if let Some(value) = value(shard) {
                family.add(&[("shard", &index.to_string())], value);
            }
        }
    }
}
