//! Keeps a short history of each disk's used space, and derives its trend.

use holdfast_cluster::{
    peer::Trend,
    runner::{Controller, Next, Schedule},
};
use holdfast_engine::runtime::ShardHandle;
use holdfast_local::space;
use holdfast_types::DriveId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

/// The time between two readings.
const INTERVAL: Duration = Duration::from_secs(60);
/// The readings kept per disk. They cover a day, so that a daily cycle does not look like a trend.
const READINGS_MAX: usize = 24 * 60 + 1;
/// A shorter history has no trend.
const WINDOW_MIN_S: u64 = 300;
/// A disk that would last longer than ten years has no forecast.
const FORECAST_MAX_S: u64 = 3650 * DAY_S;
const DAY_S: u64 = 86_400;

/// The history of all working disks. It is not persisted.
#[derive(Default)]
pub struct UsageHistory(Mutex<BTreeMap<DriveId, DiskHistory>>);

#[derive(Default)]
struct DiskHistory {
    /// Pairs of seconds and used bytes, oldest first.
    readings: VecDeque<(u64, u64)>,
    trend: Option<Trend>,
}

struct UsageReader {
    history: Arc<UsageHistory>,
    shard: ShardHandle,
    start: Instant,
}

impl Controller for UsageReader {
    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL).starting_now()
    }

    async fn pass(&mut self) -> Next {
        let Ok(spaces) = space::of_drives(&self.shard).await else { return Next::Stop };
        let (mut disks, at_s) = (self.history.0.lock(), self.start.elapsed().as_secs());
        disks.retain(|drive, _| spaces.iter().any(|space| space.disk == *drive));
        for space in spaces {
            disks.entry(space.disk).or_default().add(at_s, space.used_bytes);
        }
        Next::Idle
    }
}

impl UsageHistory {
    /// Takes readings until the shard stops.
    pub fn reader(self: Arc<Self>, shard: ShardHandle) -> impl Controller {
        UsageReader { history: self, shard, start: Instant::now() }
    }

    pub(super) fn trend(&self, drive: DriveId) -> Option<Trend> {
        self.0.lock().get(&drive)?.trend
    }
}

impl DiskHistory {
    /// Adds a reading and fits a line to the history by least squares.
    fn add(&mut self, at_s: u64, used_bytes: u64) {
        if self.readings.len() == READINGS_MAX {
            self.readings.pop_front();
        }
        self.readings.push_back((at_s, used_bytes));
        let (first_s, first_bytes) = self.readings[0];
        let count = self.readings.len() as f64;
        let mean_s = self.readings.iter().map(|(at_s, _)| *at_s as f64).sum::<f64>() / count;
        let (mut covariance, mut variance) = (0.0, 0.0);
        for (at_s, bytes) in &self.readings {
            let offset_s = *at_s as f64 - mean_s;
            covariance += offset_s * (*bytes as f64 - first_bytes as f64);
            variance += offset_s * offset_s;
        }
        let window_s = at_s - first_s;
        self.trend = (window_s >= WINDOW_MIN_S).then(|| Trend {
            bytes_per_day: (covariance / variance * DAY_S as f64).round() as i64,
            window_s,
        });
    }
}

/// The seconds until `available_bytes` are used up, if the usage grows fast enough to matter.
pub(crate) fn full_in_s(trend: Trend, available_bytes: u64) -> Option<u64> {
    let bytes_per_day = u128::try_from(trend.bytes_per_day).ok()?;
    let seconds = (u128::from(available_bytes) * u128::from(DAY_S)).checked_div(bytes_per_day)?;
    u64::try_from(seconds).ok().filter(|seconds| *seconds <= FORECAST_MAX_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(minutes: u64, used: impl Fn(u64) -> u64) -> Option<Trend> {
        let mut history = DiskHistory::default();
        (0..=minutes).for_each(|minute| history.add(minute * 60, used(minute)));
        history.trend
    }

    #[test]
    fn steady_growth_gives_the_time_until_the_disk_is_full() {
        assert_eq!(trend(4, |minute| minute << 20), None);
        let growing = trend(5, |minute| (1 << 40) + (minute << 20)).unwrap();
        assert_eq!(growing, Trend { bytes_per_day: 1440 << 20, window_s: 300 });
        assert_eq!(full_in_s(growing, 720 << 20), Some(DAY_S / 2));
        assert_eq!(full_in_s(growing, u64::MAX), None);
    }

    #[test]
    fn a_disk_that_does_not_grow_has_no_forecast() {
        let shrinking = trend(10, |minute| (100 - minute) << 20).unwrap();
        assert!(shrinking.bytes_per_day < 0);
        assert_eq!(full_in_s(shrinking, 1), None);
        // The growth of the first hour has left the history.
        let settled = trend(26 * 60, |minute| minute.min(60) << 30).unwrap();
        assert_eq!(settled, Trend { bytes_per_day: 0, window_s: DAY_S });
        assert_eq!(full_in_s(settled, 1), None);
    }
}
