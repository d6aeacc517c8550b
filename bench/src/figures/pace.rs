//! How evenly operations completed, from two of fio's logs.
//!
//! That of latencies has a line for each millisecond in which something completed, and none for the others, so the largest
//! step from one line to the next is the longest stall. That of histograms has a line about every second, with how many
//! completed since the last. Both are written by the thread that sees them complete, whatever else the machine does; a line
//! for each operation would be exact, too, and take a gigabyte of memory in ten minutes.

use super::middle;
use crate::outcome::{Job, Pace};
use holdfast_tests::{Error, Result};
use std::fs;
use tempfile::TempDir;

/// Nothing completed for longer: that is a stall to be counted.
const STALL_MS: u64 = 100;
const SECOND_MS: u64 = 1000;
/// What fio puts before the names of its logs.
const PREFIX: &str = "pace";
/// Time, direction and block size stand before the counts of a histogram.
const HISTOGRAM_PREFIX_FIELDS: usize = 3;

/// Where fio leaves the logs of one job.
pub(super) struct Logs(TempDir);

impl Logs {
    pub(super) fn prepare(job: &Job) -> Result<Logs> {
        assert_eq!(job.volumes * job.connections, 1, "one thread writes each log");
        tempfile::tempdir().map(Logs).map_err(Error::io("make a directory for fio's logs"))
    }

    /// What makes fio write them.
    pub(super) fn arguments(&self) -> Vec<String> {
        let prefix = self.0.path().join(PREFIX);
        vec![
            format!("--write_lat_log={}", prefix.display()),
            "--log_avg_msec=1".to_owned(),
            format!("--write_hist_log={}", prefix.display()),
            format!("--log_hist_msec={SECOND_MS}"),
            // As few columns as it can.
            "--log_hist_coarseness=6".to_owned(),
            // Histograms are of these.
            "--clat_percentiles=1".to_owned(),
            // Without a number in their names.
            "--per_job_logs=0".to_owned(),
        ]
    }

    /// Reads them, for a job that did so many operations in so many seconds.
    pub(super) fn read(&self, operations: u64, seconds: f64) -> Result<Pace> {
        let text = |log: &str| {
            let path = self.0.path().join(format!("{PREFIX}_{log}.log"));
            fs::read_to_string(&path).map_err(Error::io(format!("read {}", path.display())))
        };
        let moments = moments(&text("lat")?)?;
        let counts = counts(&text("clat_hist")?)?;
        let whole_seconds = seconds as usize;
        pace(&moments, &counts, operations, whole_seconds)
            .ok_or_else(|| Error::Tool("fio's logs have not a whole second".to_owned()))
    }
}

/// The milliseconds in which something completed, in ascending order.
fn moments(log: &str) -> Result<Vec<u64>> {
    let first = |line| numbers(line)?.first().copied().ok_or_else(|| bad(line));
    log.lines().map(first).collect()
}

/// Until when, and how many completed since the line before.
fn counts(log: &str) -> Result<Vec<(u64, u64)>> {
    let count = |line| match numbers(line)?.split_at_checked(HISTOGRAM_PREFIX_FIELDS) {
        Some((before, counts)) if !counts.is_empty() => Ok((before[0], counts.iter().sum())),
        _ => Err(bad(line)),
    };
    log.lines().map(count).collect()
}

fn numbers(line: &str) -> Result<Vec<u64>> {
    let numbers = line.split(',').map(|number| number.trim().parse());
    numbers.collect::<std::result::Result<_, _>>().map_err(|_| bad(line))
}

fn bad(line: &str) -> Error {
    Error::Tool(format!("a line of fio's logs that is none: {line:?}"))
}

/// What they say of the first `seconds`; nothing when that is none.
fn pace(moments: &[u64], counts: &[(u64, u64)], operations: u64, seconds: usize) -> Option<Pace> {
    let mut by_second = vec![0.0; seconds];
    // What completed behind the last line is known from the sum.
    let rest = operations.saturating_sub(counts.iter().map(|(_, count)| count).sum());
    let (mut later, mut waiting) = (moments, 0);
    for (until_ms, count) in counts.iter().copied().chain([(u64::MAX, rest)]) {
        waiting += count;
        let (now, behind) = later.split_at(later.partition_point(|&ms| ms <= until_ms));
        // Evenly over the milliseconds in which something completed: none goes to a stall.
        for ms in now {
            if let Some(second) = by_second.get_mut((ms / SECOND_MS) as usize) {
                *second += waiting as f64 / now.len() as f64;
            }
        }
        if !now.is_empty() {
            (later, waiting) = (behind, 0);
        }
    }
    let iops_by_second: Vec<u64> = by_second.iter().map(|count| count.round() as u64).collect();
    let lowest_iops = iops_by_second.iter().copied().min()?;
    let steps = moments.iter().zip(std::iter::once(&0).chain(moments));
    let stalls = steps.map(|(ms, before)| ms.saturating_sub(*before));
    Some(Pace {
        median_iops: middle(iops_by_second.iter().map(|&count| count as f64).collect()),
        lowest_iops,
        iops_by_second,
        longest_stall_ms: stalls.clone().max().unwrap_or(0),
        stalls_over_100_ms: stalls.filter(|&ms| ms > STALL_MS).count() as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every millisecond of four seconds but those from 1,200 to 1,650.
    fn with_a_stall() -> Vec<u64> {
        (1..4000).filter(|ms| !(1200..1650).contains(ms)).collect()
    }

    #[test]
    fn reads_the_logs() {
        // As fio 3.33 writes them.
        let lat = "1, 28404, 1, 0, 0\n2, 656, 1, 0, 0\n7, 6473, 1, 0, 0\n";
        assert_eq!(moments(lat).unwrap(), [1, 2, 7]);
        let hist = "1001, 1, 4096, 0, 2663, 239, 57\n2003, 1, 4096, 2, 2458, 0, 0\n";
        assert_eq!(counts(hist).unwrap(), [(1001, 2959), (2003, 2460)]);
        assert!(moments("1, 2\nfio: out of memory\n").is_err());
        assert!(counts("1001, 1, 4096\n").is_err());
    }

    #[test]
    fn finds_the_median_and_the_lowest_second() {
        let moments = with_a_stall();
        // The last second has no line of its own.
        let counts = [(999, 999 * 10), (1999, 550 * 10), (2999, 1000 * 10)];
        let pace = pace(&moments, &counts, moments.len() as u64 * 10, 4).unwrap();
        assert_eq!(pace.iops_by_second, [9_990, 5_500, 10_000, 10_000]);
        assert_eq!((pace.median_iops, pace.lowest_iops), (9_995.0, 5_500));
    }

    #[test]
    fn finds_stalls() {
        let mut moments = with_a_stall();
        let of = |moments: &[u64]| {
            let pace = pace(moments, &[], moments.len() as u64, 4).unwrap();
            (pace.longest_stall_ms, pace.stalls_over_100_ms)
        };
        assert_eq!(of(&moments), (451, 1));
        // 100 ms are none yet, and one may come first of all.
        moments.retain(|ms| !(2001..2100).contains(ms) && *ms >= 101);
        assert_eq!(of(&moments), (451, 2));
        moments.retain(|ms| *ms != 2100);
        assert_eq!(of(&moments), (451, 3));
    }

    #[test]
    fn a_second_without_any_has_none() {
        // fio catches up with its lines after a stall, with an operation in each.
        let moments = [500, 3500, 3501, 3999];
        let counts = [(3500, 34), (3500, 1), (3501, 1)];
        let pace = pace(&moments, &counts, 41, 4).unwrap();
        assert_eq!(pace.iops_by_second[1..3], [0, 0]);
        assert_eq!(pace.iops_by_second.iter().sum::<u64>(), 41);
        assert_eq!(pace.longest_stall_ms, 3000);
    }

    #[test]
    fn less_than_a_second_has_no_pace() {
        assert_eq!(pace(&[1, 2], &[], 2, 0), None);
    }
}
