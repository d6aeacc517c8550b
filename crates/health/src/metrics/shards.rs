//! The shards of this node.

use super::{Counter, MetricsPage};
use holdfast_engine::runtime::ShardUsage;

pub(super) fn write(shards: &[ShardUsage], page: &mut MetricsPage) {
    let mut shards =
        page.table(shards.iter().enumerate(), |(index, _)| [("shard", index.to_string())]);
    shards.gauge("holdfast_shard_engines", "Engines on a shard.", |(_, it)| it.engines);
    shards.gauge("holdfast_shard_disks", "Disks that a shard owns.", |(_, it)| it.disks);
    let help = "CPU time of a shard's thread, including busy polling.";
    shards.sparse("holdfast_shard_cpu_seconds_total", Counter, help, |(_, it)| {
        Some(it.cpu?.running.as_secs_f64())
    });
    let help = "Time that a shard has spent busy polling, which is available for work.";
    shards.sparse("holdfast_shard_poll_seconds_total", Counter, help, |(_, it)| {
        Some(it.cpu?.polling.as_secs_f64())
    });
    let help = "Time for which a shard was runnable but waited for a core.";
    shards.sparse("holdfast_shard_cpu_wait_seconds_total", Counter, help, |(_, it)| {
        Some(it.cpu?.waiting.as_secs_f64())
    });
}
