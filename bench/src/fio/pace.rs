//! Derives per-second rates and stalls from two fio logs.
//!
//! The latency log has a line only for each millisecond with a completion, so its largest gap is
//! the longest stall. The histogram log has a line about every second, with the number of
//! completions since the previous line. The thread that reaps completions writes both, so other
//! load on the machine does not distort them. Logging every operation would also be exact, but
//! would use a gigabyte of memory in ten minutes.

use holdfast_tests::{Error, Result};
use std::fs;
use tempfile::TempDir;

/// A longer gap between completions counts as a stall.
const STALL_MS: u64 = 100;
const SECOND_MS: u64 = 1000;
/// The prefix of the log file names.
const PREFIX: &str = "pace";
/// A histogram line starts with the time, direction and block size.
const HISTOGRAM_PREFIX_FIELDS: usize = 3;

/// How evenly requests completed.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Pace {
    pub(crate) iops_by_second: Vec<u64>,
    pub(crate) lowest_iops: u64,
    pub(crate) longest_stall_ms: u64,
    pub(crate) stalls_over_100_ms: u64,
}

/// Where fio leaves the logs of one job.
pub(super) struct Logs(TempDir);

impl Logs {
    pub(super) fn prepare() -> Result<Logs> {
        tempfile::tempdir().map(Logs).map_err(Error::io("make a directory for fio's logs"))
    }

    /// The fio arguments that enable both logs.
    pub(super) fn arguments(&self) -> Vec<String> {
        let prefix = self.0.path().join(PREFIX);
        vec![
            format!("--write_lat_log={}", prefix.display()),
            "--log_avg_msec=1".to_owned(),
            format!("--write_hist_log={}", prefix.display()),
            format!("--log_hist_msec={SECOND_MS}"),
            // This gives the fewest histogram bins.
            "--log_hist_coarseness=6".to_owned(),
            // The histogram log needs completion latency percentiles.
            "--clat_percentiles=1".to_owned(),
            // This omits the job number from the file names.
            "--per_job_logs=0".to_owned(),
        ]
    }

    /// Parses the logs of a job that completed `operations` in `seconds`.
    pub(super) fn read(&self, operations: u64, seconds: f64) -> Result<Pace> {
        let text = |log: &str| {
            let path = self.0.path().join(format!("{PREFIX}_{log}.log"));
            fs::read_to_string(&path).map_err(Error::io(format!("read {}", path.display())))
        };
        let moments = moments(&text("lat")?)?;
        let counts = counts(&text("clat_hist")?)?;
        let whole_seconds = seconds as usize;
        pace(&moments, &counts, operations, whole_seconds)
            .ok_or_else(|| Error::Tool("fio's logs cover less than a second".to_owned()))
    }
}

/// The milliseconds in which something completed, in ascending order.
fn moments(log: &str) -> Result<Vec<u64>> {
    let first = |line| numbers(line)?.first().copied().ok_or_else(|| bad(line));
    log.lines().map(first).collect()
}

/// Returns each histogram line's time in milliseconds and its number of completions.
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
    Error::Tool(format!("fio's log has an invalid line: {line:?}"))
}

/// Computes the stalls, and the rates of the first `seconds`. Returns `None` if `seconds` is zero.
fn pace(moments: &[u64], counts: &[(u64, u64)], operations: u64, seconds: usize) -> Option<Pace> {
    let mut by_second = vec![0.0; seconds];
    // The completions after the last line follow from the total.
    let rest = operations.saturating_sub(counts.iter().map(|(_, count)| count).sum());
    let (mut later, mut waiting) = (moments, 0);
    for (until_ms, count) in counts.iter().copied().chain([(u64::MAX, rest)]) {
        waiting += count;
        let (now, after) = later.split_at(later.partition_point(|&ms| ms <= until_ms));
        // Spread the count evenly over the milliseconds that had completions, so that a stall gets
        // none.
        for ms in now {
            if let Some(second) = by_second.get_mut((ms / SECOND_MS) as usize) {
                *second += waiting as f64 / now.len() as f64;
            }
        }
        if !now.is_empty() {
            (later, waiting) = (after, 0);
        }
    }
    let iops_by_second: Vec<u64> = by_second.iter().map(|count| count.round() as u64).collect();
    let lowest_iops = iops_by_second.iter().copied().min()?;
    let steps = moments.iter().zip(std::iter::once(&0).chain(moments));
    let stalls = steps.map(|(ms, before)| ms.saturating_sub(*before));
    Some(Pace {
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
        // These lines have the format of fio 3.33.
        let lat = "1, 28404, 1, 0, 0\n2, 656, 1, 0, 0\n7, 6473, 1, 0, 0\n";
        assert_eq!(moments(lat).unwrap(), [1, 2, 7]);
        let hist = "1001, 1, 4096, 0, 2663, 239, 57\n2003, 1, 4096, 2, 2458, 0, 0\n";
        assert_eq!(counts(hist).unwrap(), [(1001, 2959), (2003, 2460)]);
        assert!(moments("1, 2\nfio: out of memory\n").is_err());
        assert!(counts("1001, 1, 4096\n").is_err());
    }

    #[test]
    fn finds_the_lowest_second() {
        let moments = with_a_stall();
        // The last second has no line of its own.
        let counts = [(999, 999 * 10), (1999, 550 * 10), (2999, 1000 * 10)];
        let pace = pace(&moments, &counts, moments.len() as u64 * 10, 4).unwrap();
        assert_eq!(pace.iops_by_second, [9_990, 5_500, 10_000, 10_000]);
        assert_eq!(pace.lowest_iops, 5_500);
    }

    #[test]
    fn finds_stalls() {
        let mut moments = with_a_stall();
        let of = |moments: &[u64]| {
            let pace = pace(moments, &[], moments.len() as u64, 4).unwrap();
            (pace.longest_stall_ms, pace.stalls_over_100_ms)
        };
        assert_eq!(of(&moments), (451, 1));
        // A gap of exactly 100 ms is not a stall, and a stall may precede the first completion.
        moments.retain(|ms| !(2001..2100).contains(ms) && *ms >= 101);
        assert_eq!(of(&moments), (451, 2));
        moments.retain(|ms| *ms != 2100);
        assert_eq!(of(&moments), (451, 3));
    }

    #[test]
    fn a_second_without_completions_has_zero_iops() {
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
