//! The size of the nodes' logs: one that a scenario chooses, or the default for a `--capacity`.

use crate::fio::{Fio, Job, Length};
use crate::nodes::{LOG_MIB, Nodes};
use crate::sampling::wait;
use bytesize::ByteSize;
use holdfast_tests::Result;
use std::ffi::OsStr;

/// A directory starts with a log of this size, and gets its default log once that has filled.
const INITIAL_BYTES: u64 = 64 << 20;

/// The default log of the disk that a node's `args` describe, if they give the size of the disk and
/// not that of the log. The node chooses a smaller one if its file system is short of space.
pub(crate) fn default_bytes(args: &[impl AsRef<OsStr>]) -> Option<u64> {
    let args = || args.iter().filter_map(|arg| arg.as_ref().to_str());
    let capacity: ByteSize = args().skip_while(|arg| *arg != "--capacity").nth(1)?.parse().ok()?;
    let bytes = (capacity.as_u64() / 32).clamp(INITIAL_BYTES, 8 << 30);
    args().all(|arg| !arg.starts_with("--wal-")).then_some(1 << bytes.ilog2())
}

/// The log size of `setup(LOG_MIB, args)`.
pub(crate) fn log_bytes(args: &[String]) -> u64 {
    let value = |flag: &str| args.iter().skip_while(|arg| *arg != flag).nth(1)?.parse::<u64>().ok();
    match (value("--wal-segment-mib"), value("--wal-segments")) {
        (None, None) => default_bytes(args).unwrap_or(LOG_MIB << 20),
        (mib, segments) => (mib.unwrap_or(64) * segments.unwrap_or(16)) << 20,
    }
}

/// Fills the initial logs, so that they do not grow to `default_bytes` during a measurement.
pub(crate) fn grow(nodes: &Nodes, default_bytes: u64) -> Result<()> {
    const VOLUME: &str = "warm-up";
    if default_bytes <= INITIAL_BYTES {
        return Ok(());
    }
    let count = nodes.cluster.len();
    nodes.create(VOLUME, 2 * INITIAL_BYTES, 0, &["--replicas", &count.to_string()])?;
    Fio::run(Job::small("randwrite", 32), &nodes.target(VOLUME, 0)?, Length::Once)?;
    for node in 0..count {
        wait("a log of the default size", || {
            Ok(nodes.metric(node, "holdfast_disk_log_size_bytes")? > INITIAL_BYTES as f64)
        })?;
    }
    nodes.remove(VOLUME)?;
    nodes.settle()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::setup;

    #[test]
    fn a_capacity_leaves_the_size_of_the_log_to_the_node() {
        let args = ["--capacity", "48GiB", "--wal-segments", "4"].map(String::from);
        assert_eq!(default_bytes(&setup(LOG_MIB, &args[..2]).args), Some(1 << 30));
        assert_eq!(default_bytes(&setup(LOG_MIB, &args).args), None);
        assert_eq!([0, 2, 4].map(|count| log_bytes(&args[..count]) >> 20), [LOG_MIB, 1024, 256]);
    }
}
