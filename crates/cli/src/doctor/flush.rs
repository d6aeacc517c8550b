//! Times durable writes to a temporary file, in the pattern of the write-ahead log.

use super::Verdict;
use holdfast_io::{BufPool, buf::ALIGN};
use rustix::fs::{OFlags, fcntl_setfl};
use std::{
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    time::{Duration, Instant},
};

/// The start of the temporary file's name. The file needs a name, because btrfs skips the sync of
/// a file that has none.
pub(super) const PREFIX: &str = ".holdfast-doctor-";
/// The most writes that are timed, each to its own block.
const WRITES_MAX: usize = 200;
/// No further write starts after this time.
const MEASURE_MAX: Duration = Duration::from_secs(1);
/// Emptying a volatile cache to flash or to a platter takes longer than this.
const FLUSH_PLAUSIBLE_MIN: Duration = Duration::from_micros(50);
/// A device with a non-volatile cache needs no flush, but a write still has to cross a bus.
const WRITE_PLAUSIBLE_MIN: Duration = Duration::from_micros(5);
/// Above this median, a client with one request at a time gets under 100 writes a second.
const SLOW: Duration = Duration::from_millis(10);

/// The result of a measurement.
pub(super) struct Flushes {
    is_direct: bool,
    /// Sorted, and never empty.
    latencies: Vec<Duration>,
}

/// Overwrites the blocks of a new file in `dir`, syncing each, and deletes the file.
pub(super) fn measure(dir: &Path) -> io::Result<Flushes> {
    let temporary = tempfile::Builder::new().prefix(PREFIX).tempfile_in(dir)?;
    let file = temporary.as_file();
    // The blocks exist beforehand, so that a sync has no metadata to write.
    file.write_all_at(&vec![1; WRITES_MAX * ALIGN], 0)?;
    file.sync_all()?;
    let mut block = BufPool::new(0).alloc(ALIGN);
    block.fill(2);
    let is_direct =
        fcntl_setfl(file, OFlags::DIRECT).is_ok() && file.write_all_at(&block, 0).is_ok();
    if !is_direct {
        fcntl_setfl(file, OFlags::empty())?;
    }
    let (start, mut latencies) = (Instant::now(), Vec::new());
    for number in 0..WRITES_MAX {
        let before = Instant::now();
        file.write_all_at(&block, (number * ALIGN) as u64)?;
        file.sync_data()?;
        latencies.push(before.elapsed());
        if start.elapsed() > MEASURE_MAX {
            break;
        }
    }
    temporary.close()?;
    latencies.sort();
    Ok(Flushes { is_direct, latencies })
}

impl Flushes {
    pub(super) fn direct_io(&self) -> Verdict {
        match self.is_direct {
            true => Verdict::ok("O_DIRECT works"),
            false => Verdict::warning(
                "the file system refuses O_DIRECT, so a node uses the page cache, which is safe but slower",
                "use ext4, XFS or a raw device",
            ),
        }
    }

    /// `is_write_through` says that the device claims to have no volatile cache.
    pub(super) fn latency(&self, is_write_through: bool) -> Verdict {
        let count = self.latencies.len();
        let (median, worst) = (self.latencies[count / 2], self.latencies[count - 1]);
        let measured = format!(
            "a durable 4 KiB write takes {median:.1?} (median of {count}; the slowest took {worst:.1?})"
        );
        let plausible = if is_write_through { WRITE_PLAUSIBLE_MIN } else { FLUSH_PLAUSIBLE_MIN };
        if median < plausible {
            let remedy = "unless the disk has power-loss protection, look for a layer that ignores \
                          flushes, such as cache=unsafe in a hypervisor or sync=disabled in ZFS";
            return Verdict::warning(format!("{measured}, which is implausibly fast"), remedy);
        }
        if median > SLOW {
            let remedy =
                "check for other load on the disk, or put the log on a faster one (--wal-disk)";
            return Verdict::warning(
                format!("{measured}, and every write to a volume waits that long"),
                remedy,
            );
        }
        Verdict::ok(measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Severity;

    #[test]
    fn the_median_is_judged_by_the_kind_of_cache() {
        let judge = |median_us, is_write_through| {
            let latencies = [1, median_us, 2_000_000].map(Duration::from_micros).into();
            Flushes { is_direct: true, latencies }.latency(is_write_through)
        };
        for (median_us, is_write_through) in [(20, true), (300, false), (9000, false)] {
            assert_eq!(judge(median_us, is_write_through).severity, Severity::Ok, "{median_us}");
        }
        for (verdict, words) in [
            (judge(20, false), "implausibly fast"),
            (judge(2, true), "implausibly fast"),
            (judge(30_000, true), "takes 30.0ms"),
        ] {
            assert!(
                verdict.severity == Severity::Warning && verdict.message.contains(words),
                "{verdict:?}"
            );
        }
    }
}
