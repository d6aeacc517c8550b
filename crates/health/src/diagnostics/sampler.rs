//! Turns the shards' counters into load samples, on demand.

use super::Diagnostics;
use holdfast_cluster::{
    Cluster, SummedStatus,
    peer::{
        CpuTime, DiskSample, DiskWork, IoSample, LoadSample, RebuildReport, RebuildSample,
        ShardSample, VolumeSample,
    },
};
use holdfast_engine::runtime::{
    CatchUpStatus, DiskStatus, Shard, ShardGone, ShardStatus, ShardUsage, VolumeLoad,
};
use holdfast_local::space;
use holdfast_serving::shard_exports;
use holdfast_types::{DriveId, StripeId, VolumeId};
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// The shortest interval of a sample. Callers within this time share one.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The longest interval of a sample. After a longer pause, a new interval is started and awaited.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The last reading of the counters, and the sample that ended with it.
#[derive(Default)]
pub(super) struct Sampler(Mutex<Option<(Reading, LoadSample)>>);

/// The counters of all shards at one moment.
pub(super) struct Reading {
    pub(super) at: Instant,
    /// For each shard, its usage and the time that it took to answer.
    pub(super) shards: Vec<(ShardUsage, Duration)>,
    pub(super) status: SummedStatus,
    /// The shards with an engine or a replica of the volumes.
    pub(super) involved: Vec<usize>,
}

impl Reading {
    /// Reads the counters with the status of `volumes`, and lists what `also` returns on each shard.
    pub(super) async fn take<T: Send + 'static>(
        cluster: &Cluster,
        volumes: Vec<VolumeId>,
        also: fn(&Shard, &[StripeId]) -> Vec<T>,
    ) -> Result<(Self, Vec<T>), ShardGone> {
        let volumes: Vec<_> = volumes.into_iter().flat_map(VolumeId::stripes).collect();
        let read = move |shard: Shard| async move {
            ((shard.usage(), Instant::now()), (shard.status_of(&volumes), also(&shard, &volumes)))
        };
        let asked = Instant::now();
        let (shards, rest): (Vec<_>, Vec<_>) = cluster.shard.each(read).await?.into_iter().unzip();
        let (statuses, lists): (Vec<_>, Vec<_>) = rest.into_iter().unzip();
        let at = shards.iter().map(|(_, at)| *at).max().unwrap_or(asked);
        // A shard's delay excludes the wait for slower shards.
        let back = at.elapsed();
        let shards = shards.into_iter().map(|(usage, at)| (usage, at - asked + back)).collect();
        let status = ShardStatus::from_iter(statuses);
        let status = shard_exports::with_connections(&cluster.shard, status).await?;
        let holders =
            status.disks.iter().filter(|disk| !disk.replicas.is_empty()).map(|disk| disk.shard);
        let involved = holders.chain(status.volumes.iter().map(|volume| volume.shard)).collect();
        let reading = Self { at, shards, status: SummedStatus::of(status), involved };
        Ok((reading, lists.into_iter().flatten().collect()))
    }

    pub(super) fn cpu_since(&self, earlier: &Self, shard: usize) -> Option<CpuTime> {
        let (now, before) = (self.shards[shard].0.cpu?, earlier.shards[shard].0.cpu?);
        let polling = now.polling.saturating_sub(before.polling);
        Some(CpuTime {
            run_us: micros(now.running.saturating_sub(before.running).saturating_sub(polling)),
            wait_us: micros(now.waiting.saturating_sub(before.waiting)),
        })
    }

    /// Returns the I/O that `disk` has done since this reading, or nothing if the disk was not open
    /// then.
    pub(super) fn work_until(&self, disk: &DiskStatus<DriveId>) -> DiskWork {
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
        let (end, volumes) = read(cluster).await?;
        let catch_ups = cluster.shard.gather(Shard::catch_ups).await?;
        let spaces = space::of_drives(&cluster.shard).await?;
        let disk = |disk: &DiskStatus<DriveId>| {
            let space = spaces.iter().find(|space| space.disk == disk.disk);
            DiskSample {
                drive: disk.disk,
                shard: disk.shard as u16,
                failure: self.failure(disk.disk, &disk.failure),
                work: start.work_until(disk),
                in_flight: disk.in_flight as u64,
                space: space.map(|space| (space.used_bytes, space.free_bytes)),
                log_percent: end.status.fullest_log_percent[&disk.disk],
                trend: self.usage.trend(disk.disk),
            }
        };
        let volume = |VolumeLoad { stripe, shard, io, in_flight }| VolumeSample {
            stripe,
            shard: shard as u16,
            io: IoSample::from(io),
            in_flight: in_flight as u64,
        };
        let shard = |(index, (usage, _)): (usize, &(ShardUsage, _))| ShardSample {
            cpu: end.cpu_since(&start, index),
            engines: usage.engines as u64,
            disks: usage.disks as u64,
        };
        let rebuilds = catch_ups.iter().filter(|it| it.progress.expected_bytes > 0);
        let sample = LoadSample {
            interval_us: micros(end.at - start.at),
            shards: end.shards.iter().enumerate().map(shard).collect(),
            volumes: volumes.into_iter().map(volume).collect(),
            disks: end.status.disks.iter().map(disk).collect(),
            rebuilds: rebuilds.map(rebuild).collect(),
        };
        *last = Some((end, sample.clone()));
        Ok(sample)
    }
}

async fn read(cluster: &Cluster) -> Result<(Reading, Vec<VolumeLoad>), ShardGone> {
    Reading::take(cluster, Vec::new(), |shard, _| shard.take_volume_loads()).await
}

fn rebuild(catch_up: &CatchUpStatus) -> RebuildSample {
    let progress = RebuildReport::from(catch_up);
    RebuildSample { stripe: catch_up.volume, source: catch_up.source, progress }
}
