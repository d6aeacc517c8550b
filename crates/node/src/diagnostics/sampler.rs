//! Turns the shard's counters into load samples, on demand.

use super::Diagnostics;
use crate::{
    cluster::Cluster,
    peer::{
        CpuTime, DiskSample, DiskWork, IoSample, LoadSample, RebuildReport, RebuildSample,
        VolumeSample,
    },
    storage::space,
};
use holdfast_engine::runtime::{
    CatchUpStatus, DiskStatus, Shard, ShardGone, ShardStatus, VolumeLoad,
};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The shortest interval of a sample. Callers within this time share one.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The longest interval of a sample. After a longer pause, a new interval is started and awaited.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The last reading of the counters, and the sample that ended with it.
#[derive(Default)]
pub(super) struct Sampler(Mutex<Option<(Reading, LoadSample)>>);

/// The shard's counters at one moment.
pub(super) struct Reading {
    pub(super) at: Instant,
    /// The thread's time on a core and its time waiting for one.
    scheduler: Option<(Duration, Duration)>,
    polling: Duration,
    pub(super) status: ShardStatus,
}

impl Reading {
    /// Must be called on the shard's thread.
    pub(super) fn take(shard: &Shard, status: ShardStatus) -> Self {
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let (scheduler, polling) = (parse_schedstat(&text), shard.polling_time());
        Self { at: Instant::now(), scheduler, polling, status }
    }

    pub(super) fn cpu_since(&self, earlier: &Self) -> Option<CpuTime> {
        let ((run, wait), (run_before, wait_before)) = (self.scheduler?, earlier.scheduler?);
        let polling = self.polling.saturating_sub(earlier.polling);
        Some(CpuTime {
            run_us: micros(run.saturating_sub(run_before).saturating_sub(polling)),
            wait_us: micros(wait.saturating_sub(wait_before)),
        })
    }

    /// The work of `disk` since this reading, which is none if the disk was not open then.
    pub(super) fn work_until(&self, disk: &DiskStatus) -> DiskWork {
        let earlier = self.status.disks.iter().find(|earlier| earlier.disk == disk.disk);
        let earlier = earlier.unwrap_or(disk).work;
        DiskWork {
            operations: disk.work.operations.saturating_sub(earlier.operations),
            took_us: micros(disk.work.took.saturating_sub(earlier.took)),
        }
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The first two fields are the nanoseconds on a core and on a run queue
/// (`Documentation/scheduler/sched-stats.rst` in Linux).
fn parse_schedstat(text: &str) -> Option<(Duration, Duration)> {
    let mut fields = text.split_whitespace().map(|field| field.parse().map(Duration::from_nanos));
    Some((fields.next()?.ok()?, fields.next()?.ok()?))
}

impl Diagnostics {
    /// Returns the load since the previous sample.
    pub(super) async fn load(&self, cluster: &Cluster) -> Result<LoadSample, ShardGone> {
        let mut last = self.sampler.0.lock().await;
        if let Some((reading, sample)) = &*last
            && reading.at.elapsed() < INTERVAL_MIN
        {
            return Ok(sample.clone());
        }
        // If the caller gives up, `last` stays empty and the next one starts a new interval.
        let start = match last.take() {
            Some((reading, _)) if reading.at.elapsed() < INTERVAL_MAX => reading,
            _ => {
                let (reading, ..) = read(cluster).await?;
                tokio::time::sleep(INTERVAL_MIN).await;
                reading
            }
        };
        let (end, volumes, catch_ups) = read(cluster).await?;
        let spaces = space::of_disks(&cluster.shard, Some(Vec::new())).await?;
        let disk = |disk: &DiskStatus| {
            let space = spaces.iter().find(|space| space.disk == disk.disk);
            let log_used = disk.log.size_bytes.saturating_sub(disk.log.free_bytes);
            DiskSample {
                disk: disk.disk,
                failure: self.failure(disk),
                work: start.work_until(disk),
                in_flight: disk.in_flight as u64,
                space: space.map(|space| (space.used_bytes, space.free_bytes)),
                log_percent: (log_used * 100 / disk.log.size_bytes.max(1)) as u8,
                trend: self.usage.trend(disk.disk),
            }
        };
        let volume = |VolumeLoad { volume, io, in_flight }| VolumeSample {
            volume,
            io: IoSample::from(io),
            in_flight: in_flight as u64,
        };
        let sample = LoadSample {
            interval_us: micros(end.at - start.at),
            cpu: end.cpu_since(&start),
            volumes: volumes.into_iter().map(volume).collect(),
            disks: end.status.disks.iter().map(disk).collect(),
            rebuilds: catch_ups.iter().filter(|it| it.progress.of > 0).map(rebuild).collect(),
        };
        *last = Some((end, sample.clone()));
        Ok(sample)
    }
}

async fn read(
    cluster: &Cluster,
) -> Result<(Reading, Vec<VolumeLoad>, Vec<CatchUpStatus>), ShardGone> {
    let read = |shard: Shard| async move {
        let reading = Reading::take(&shard, shard.status_of(&[]));
        (reading, shard.take_volume_loads(), shard.catch_ups())
    };
    cluster.shard.run(read).await
}

fn rebuild(catch_up: &CatchUpStatus) -> RebuildSample {
    let progress = RebuildReport {
        slots_done: catch_up.progress.passed,
        slots_total: catch_up.progress.of,
        bytes: catch_up.progress.bytes,
        elapsed_ms: catch_up.for_ms,
    };
    RebuildSample { volume: catch_up.volume, source: catch_up.source, progress }
}
