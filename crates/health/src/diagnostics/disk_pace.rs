//! Follows the latency of each local disk, so that a slow one is named without a probe (ADR 0106).
//!
//! Reads avoid a late disk, which may then get one operation in five seconds. A probe would miss
//! that, so the measurement spans idle intervals.

use super::sampler::{Reading, micros};
use holdfast_cluster::{
    Cluster,
    peer::DiskPace,
    runner::{Controller, Next, Schedule},
};
use holdfast_types::DriveId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const INTERVAL: Duration = Duration::from_secs(1);
/// No shorter latency counts as slow. A fast SSD needs a hundredth of it.
const SLOW_US: u64 = 5000;
/// The same during a rebuild, which saturates a healthy device with writes that its peers lack.
const REBUILD_SLOW_US: u64 = 400_000;
/// Slowness must last this long, so that a burst does not count.
const LASTING_US: u64 = 5_000_000;
/// Slow operations must also add up to this, so that two stragglers on an idle disk do not count.
const SLOW_TOTAL_US: u64 = 400_000;
/// A measurement expires after this idle time, which is longer than reads avoid a late disk.
const EXPIRY_US: u64 = 8_000_000;
/// A disk that completes none of its operations for this long is hung.
const HUNG_US: u64 = 10_000_000;
/// Operations beyond this depth are assumed to wait for each other.
const PARALLEL_MAX: u64 = 4;
/// Reads count as one more operation for each multiple of this length.
const OPERATION_BYTES: u64 = 64 << 10;

/// The measurements of all working disks.
#[derive(Default)]
pub struct DiskPaces(Mutex<BTreeMap<DriveId, PaceMeter>>);

struct PaceReader {
    paces: Arc<DiskPaces>,
    cluster: Cluster,
    earlier: Option<Reading>,
}

impl Controller for PaceReader {
    fn schedule(&self) -> Schedule {
        Schedule::every(INTERVAL).starting_now()
    }

    async fn pass(&mut self) -> Next {
        let taken = Reading::take(&self.cluster, Vec::new(), |shard, _| shard.catch_ups());
        let Ok((reading, catch_ups)) = taken.await else { return Next::Stop };
        if let Some(earlier) = &self.earlier {
            self.paces.add(earlier, &reading, !catch_ups.is_empty());
        }
        self.earlier = Some(reading);
        Next::Idle
    }
}

impl DiskPaces {
    /// Takes readings until the shards stop.
    pub fn reader(self: Arc<Self>, cluster: Cluster) -> impl Controller {
        PaceReader { paces: self, cluster, earlier: None }
    }

    fn add(&self, earlier: &Reading, now: &Reading, is_rebuilding: bool) {
        let cpus = (0..now.shards.len()).filter_map(|shard| now.cpu_since(earlier, shard));
        let cpu_wait_us = cpus.map(|cpu| cpu.wait_us).max().unwrap_or(0);
        // The rest of a longer interval is this process's own pause.
        let length_us = micros((now.at - earlier.at).min(2 * INTERVAL)).max(1);
        let working = || now.status.disks.iter().filter(|disk| disk.failure.is_none());
        let mut meters = self.0.lock();
        meters.retain(|id, _| working().any(|disk| disk.disk == *id));
        for disk in working() {
            let before = earlier.status.disks.iter().find(|it| it.disk == disk.disk);
            let read = disk.work.read_bytes.saturating_sub(before.unwrap_or(disk).work.read_bytes);
            let work = earlier.work_until(disk);
            let operations = work.operations + read / OPERATION_BYTES;
            let meter = meters.entry(disk.disk).or_default();
            meter.is_rebuilding = is_rebuilding;
            meter.add(Period { length_us, operations, took_us: work.took_us, cpu_wait_us });
            meter.add_reads(length_us, work.took_us, read);
        }
    }

    pub(super) fn report(&self) -> Vec<(DriveId, DiskPace)> {
        self.0.lock().iter().map(|(drive, meter)| (*drive, meter.pace())).collect()
    }
}

/// A disk's work between two readings.
#[derive(Clone, Copy)]
struct Period {
    length_us: u64,
    operations: u64,
    took_us: u64,
    /// The time for which a shard waited for a core, and so collected no completions.
    cpu_wait_us: u64,
}

/// Consecutive measurements of at least [`SLOW_US`].
struct SlowPeriod {
    since_us: u64,
    took_us: u64,
}

impl SlowPeriod {
    fn has_lasted(&self, measured_us: u64) -> bool {
        measured_us >= self.since_us + LASTING_US && self.took_us >= SLOW_TOTAL_US
    }
}

#[derive(Default)]
struct PaceMeter {
    /// Any disk of the node counts, because they may share a device.
    is_rebuilding: bool,
    now_us: u64,
    /// The end of the last interval with a completion, and its latency.
    measured_us: u64,
    recent_us: Option<u64>,
    /// The time in flight since then, without queueing and without waits for a core.
    took_us: u64,
    stalled_us: u64,
    without_read_us: u64,
    slow: Option<SlowPeriod>,
    /// The time in flight and the number of all operations so far.
    total_us: u64,
    total_operations: u64,
    /// Their mean latency before the current slow period.
    usual_us: Option<u64>,
}

impl PaceMeter {
    fn add(&mut self, Period { length_us, operations, took_us, cpu_wait_us }: Period) {
        self.now_us += length_us;
        let unqueued_us = took_us.min(PARALLEL_MAX * length_us);
        self.took_us += unqueued_us.saturating_sub(cpu_wait_us * unqueued_us.div_ceil(length_us));
        let Some(latency_us) = self.took_us.checked_div(operations) else {
            self.stalled_us = if took_us > 0 { self.stalled_us + length_us } else { 0 };
            if took_us == 0 && self.now_us >= self.measured_us + EXPIRY_US {
                (self.recent_us, self.slow) = (None, None);
            }
            return;
        };
        let own_us = std::mem::take(&mut self.took_us);
        // Waits for a core stay in the figures that serve as references, which must not be too low.
        let observed_us = own_us.max(unqueued_us);
        let previous_us = std::mem::replace(&mut self.measured_us, self.now_us);
        self.stalled_us = 0;
        self.recent_us = Some(observed_us / operations);
        self.total_us += observed_us;
        self.total_operations += operations;
        if self.is_rebuilding && (SLOW_US..REBUILD_SLOW_US).contains(&latency_us) {
            // A slow disk causes catch-ups, so these excuse no slowness that had lasted without them.
            self.slow.take_if(|slow| !slow.has_lasted(previous_us));
        } else if latency_us >= SLOW_US {
            let since_us = self.now_us;
            self.slow.get_or_insert(SlowPeriod { since_us, took_us: 0 }).took_us += own_us;
        } else {
            (self.slow, self.usual_us) = (None, Some(self.total_us / self.total_operations));
        }
    }

    fn add_reads(&mut self, length_us: u64, took_us: u64, read_bytes: u64) {
        let may_hang = read_bytes == 0 && took_us >= length_us / 2;
        self.without_read_us = if may_hang { self.without_read_us + length_us } else { 0 };
    }

    fn pace(&self) -> DiskPace {
        DiskPace {
            recent_us: self.recent_us,
            usual_us: self.usual_us,
            stays_slow: self.slow.as_ref().is_some_and(|it| it.has_lasted(self.measured_us)),
            is_hung: self.stalled_us >= HUNG_US,
            without_read_us: self.without_read_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pace after seconds with these operations, milliseconds in flight, and
    /// milliseconds without a core.
    fn after(seconds: &[(u64, u64, u64)]) -> DiskPace {
        let mut meter = PaceMeter::default();
        for &(operations, took_ms, wait_ms) in seconds {
            let (took_us, cpu_wait_us) = (took_ms * 1000, wait_ms * 1000);
            meter.add(Period { length_us: 1_000_000, operations, took_us, cpu_wait_us });
        }
        meter.pace()
    }

    #[test]
    fn bursts_queues_and_a_busy_cpu_make_no_disk_slow() {
        assert!(after(&[(100, 1000, 0); 6]).stays_slow);
        assert!(!after(&[(100, 1000, 0); 4]).stays_slow);
        assert!(!after(&[(3000, 128_000, 0); 20]).stays_slow);
        assert!(!after(&[(100, 1000, 800); 20]).stays_slow);
    }

    #[test]
    fn an_avoided_disk_stays_slow_until_it_is_fast_or_unused() {
        let mut seconds = [(0, 0, 0); 15];
        (seconds[0], seconds[6]) = ((1, 300, 0), (1, 300, 0));
        assert!(after(&seconds[..13]).stays_slow);
        assert!(!after(&seconds).stays_slow);
        seconds[12] = (1, 1, 0);
        assert!(!after(&seconds[..13]).stays_slow);
    }

    #[test]
    fn the_time_without_a_read_ends_with_a_read_or_a_rest() {
        let mut meter = PaceMeter::default();
        for (took_us, read_bytes, expected_us) in
            [(1000, 0, 1000), (3000, 0, 2000), (1000, 4096, 0), (1000, 0, 1000), (10, 0, 0)]
        {
            meter.add_reads(1000, took_us, read_bytes);
            assert_eq!(meter.pace().without_read_us, expected_us);
        }
    }

    #[test]
    fn only_a_disk_with_operations_in_flight_is_hung() {
        assert!(after(&[(0, 1000, 0); 10]).is_hung);
        assert!(!after(&[(0, 0, 0); 10]).is_hung);
    }

    #[test]
    fn a_rebuild_does_not_excuse_slowness_that_has_lasted_before_it() {
        for (seconds_before, is_slow) in [(5, false), (6, true)] {
            let (mut meter, length_us) = (PaceMeter::default(), 1_000_000);
            for second in 0..20 {
                meter.is_rebuilding = second >= seconds_before;
                meter.add(Period { length_us, operations: 10, took_us: length_us, cpu_wait_us: 0 });
            }
            assert_eq!(meter.pace().stays_slow, is_slow);
        }
    }

    #[test]
    fn a_rebuild_excuses_only_moderate_slowness() {
        for (operations, is_slow) in [(10, false), (2, true)] {
            let mut meter = PaceMeter { is_rebuilding: true, ..PaceMeter::default() };
            let length_us = 1_000_000;
            for _ in 0..6 {
                meter.add(Period { length_us, operations, took_us: length_us, cpu_wait_us: 0 });
            }
            assert_eq!(meter.pace().stays_slow, is_slow);
        }
    }
}
