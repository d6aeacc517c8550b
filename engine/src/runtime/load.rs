//! Load measurements for monitoring and diagnostics. They read counters that the engines already
//! keep, so they add no cost to a request.

use super::{CatchUpStatus, Latencies, MemberState, Shard, StateName, VolumeCounters};
use holdfast_types::{DiskId, ReplicaId, StripeId};
use std::time::Duration;

/// The client requests that a volume has completed, and the time that they took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoTotals {
    /// Completed reads.
    pub reads: u64,
    /// The bytes returned by completed reads.
    pub read_bytes: u64,
    /// The sum of read latencies in microseconds.
    pub read_us: u64,
    /// Completed writes.
    pub writes: u64,
    /// The bytes stored by completed writes.
    pub write_bytes: u64,
    /// The sum of write latencies in microseconds.
    pub write_us: u64,
    /// Requests that failed.
    pub errors: u64,
}

impl IoTotals {
    /// Returns the totals since the engine started.
    #[must_use]
    pub fn new(counters: VolumeCounters, latencies: &Latencies) -> Self {
        let VolumeCounters { reads, read_bytes, writes, write_bytes, errors, .. } = counters;
        let (read_us, write_us) = (latencies.reads.sum_us, latencies.writes.sum_us);
        Self { reads, read_bytes, read_us, writes, write_bytes, write_us, errors }
    }

    /// Returns the increase since `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            reads: self.reads.saturating_sub(earlier.reads),
            read_bytes: self.read_bytes.saturating_sub(earlier.read_bytes),
            read_us: self.read_us.saturating_sub(earlier.read_us),
            writes: self.writes.saturating_sub(earlier.writes),
            write_bytes: self.write_bytes.saturating_sub(earlier.write_bytes),
            write_us: self.write_us.saturating_sub(earlier.write_us),
            errors: self.errors.saturating_sub(earlier.errors),
        }
    }
}

/// The load of a volume that is not idle.
#[derive(Clone, Copy, Debug)]
pub struct VolumeLoad {
    /// The volume that was measured.
    pub stripe: StripeId,
    /// The index of the shard that runs the volume's engine.
    pub shard: usize,
    /// The requests that the volume has completed since the previous [`Shard::take_volume_loads`].
    pub io: IoTotals,
    /// The requests in flight.
    pub in_flight: usize,
}

/// The engines and replicas of a shard, reduced to what decides the health of their volumes.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// The volumes whose engine is serving, sorted.
    pub serving: Vec<StripeId>,
    /// The replicas of the `serving` volumes that are not streaming, each with the name of its
    /// state.
    pub lagging: Vec<(ReplicaId, String)>,
    /// The replicas on the shard's disks, sorted.
    pub held: Vec<ReplicaId>,
    /// The replicas in `held` that may have lost acknowledged records.
    pub suspect: Vec<ReplicaId>,
}

impl FromIterator<Self> for Census {
    fn from_iter<I: IntoIterator<Item = Self>>(shards: I) -> Self {
        let mut all = Self::default();
        for Self { serving, lagging, held, suspect } in shards {
            all.serving.extend(serving);
            all.lagging.extend(lagging);
            all.held.extend(held);
            all.suspect.extend(suspect);
        }
        all.serving.sort();
        all.held.sort();
        all
    }
}

/// What a shard owns, and how busy it has been.
#[derive(Clone, Copy, Debug)]
pub struct ShardUsage {
    /// The number of engines on the shard.
    pub engines: usize,
    /// The number of disks that the shard owns.
    pub disks: usize,
    /// The thread's CPU times, or `None` if the kernel has no scheduler statistics.
    pub cpu: Option<CpuTimes>,
}

/// The scheduler statistics of a shard's thread since its start.
#[derive(Clone, Copy, Debug)]
pub struct CpuTimes {
    /// The time on a core.
    pub running: Duration,
    /// The time for which the thread was runnable but had no core.
    pub waiting: Duration,
    /// The part of `running` that the thread spent busy polling, which is available for work.
    pub polling: Duration,
}

impl Shard {
    /// Returns the load of each volume that has had requests since the previous call, without
    /// visiting idle volumes. Each call starts a new interval, so a shard must have only one
    /// caller.
    #[must_use]
    pub fn take_volume_loads(&self) -> Vec<VolumeLoad> {
        let (mut core, attached) = (self.inner.core.borrow_mut(), self.inner.attached.borrow());
        let loads = core.take_recently_active().into_iter().filter_map(|no| {
            let (engine, runtime) = (core.engine(no)?, attached.get(&no)?);
            let totals = IoTotals::new(engine.counters(), engine.latencies());
            let io = totals.since(runtime.sampled.replace(totals));
            let load = VolumeLoad {
                stripe: runtime.id(),
                shard: self.index(),
                io,
                in_flight: engine.in_flight(),
            };
            (io != IoTotals::default() || load.in_flight > 0).then_some(load)
        });
        loads.collect()
    }

    /// Returns what the shard owns and the CPU time that its thread has used.
    #[must_use]
    pub fn usage(&self) -> ShardUsage {
        // The first two fields are the nanoseconds on a core and on a run queue
        // (`Documentation/scheduler/sched-stats.rst` in Linux).
        let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let mut fields = text.split_whitespace().map_while(|field| field.parse().ok());
        let mut next = || fields.next().map(Duration::from_nanos);
        let polling = self.inner.polling_time.get();
        ShardUsage {
            engines: self.inner.attached.borrow().len(),
            disks: self.inner.devices.borrow().iter().count(),
            cpu: next().zip(next()).map(|(running, waiting)| CpuTimes {
                running,
                waiting,
                polling,
            }),
        }
    }

    /// Lists the local replicas that are catching up.
    #[must_use]
    pub fn catch_ups(&self) -> Vec<CatchUpStatus> {
        let (pulls, now_ms) = (self.inner.core.borrow().pulls(), self.inner.clock.now_ms());
        pulls.into_iter().map(|pull| CatchUpStatus::new(pull, now_ms)).collect()
    }

    /// Lists the disks whose lack of write-ahead log space currently blocks the volume's writes.
    #[must_use]
    pub fn disks_blocking_writes(&self, stripe: StripeId) -> Vec<DiskId> {
        let core = self.inner.core.borrow();
        let Some(no) = core.attached_volume_of(stripe) else { return Vec::new() };
        let members =
            core.engine(no).into_iter().flat_map(|it| it.members_blocking_writes().iter());
        members.filter_map(|member| Some(core.member(no, member)?.disk)).collect()
    }

    /// Lists the disks that withhold credits for lack of memory, although their logs have space.
    #[must_use]
    pub fn disks_short_of_memory(&self) -> Vec<DiskId> {
        let core = self.inner.core.borrow();
        let short = core.disk_stores().filter(|(_, it)| it.is_short_of_memory());
        short.map(|(_, it)| it.disk_id()).collect()
    }

    /// Returns what each disk's drive reports about itself.
    #[must_use]
    pub fn drive_reports(&self) -> Vec<(DiskId, holdfast_wire::DriveReport)> {
        let core = self.inner.core.borrow();
        core.disk_stores().map(|(_, it)| (it.disk_id(), it.drive_report())).collect()
    }

    /// Lists the engines at which a client request has waited for `at_least`, with that wait.
    #[must_use]
    pub fn long_waits(&self, at_least: Duration) -> Vec<(StripeId, Duration)> {
        let (core, now) = (self.inner.core.borrow(), self.inner.now().instant);
        let mut waits = Vec::new();
        for (stripe, no) in core.volumes() {
            let waited = core.engine(no).map(|engine| engine.longest_wait(now));
            waits.extend(waited.filter(|it| *it >= at_least).map(|it| (stripe, it)));
        }
        waits
    }

    /// Summarises the shard's engines and replicas. Unlike [`Self::status`], it builds no report
    /// for a healthy engine.
    #[must_use]
    pub fn census(&self) -> Census {
        let (core, mut census) = (self.inner.core.borrow(), Census::default());
        for (stripe, no) in core.volumes() {
            let serving = core.engine(no).filter(|engine| engine.state() == StateName::Serving);
            let Some(engine) = serving else { continue };
            census.serving.push(stripe);
            for view in engine.status() {
                let state = MemberState::from(&view);
                if state != MemberState::Streaming
                    && let Some(member) = core.member(no, view.member)
                {
                    census.lagging.push((member.replica, state.to_string()));
                }
            }
        }
        for held in core.disk_stores().flat_map(|(_, disk_store)| disk_store.volumes()) {
            census.held.push(held.replica);
            census.suspect.extend(held.suspect.then_some(held.replica));
        }
        census.serving.sort_unstable();
        census.held.sort_unstable();
        census
    }
}
