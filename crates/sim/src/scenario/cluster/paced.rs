//! Many volumes write ever more deeply to equal, capped disks, whose logs fill and pace them (ADR 0136).
//! One disk may also hold a volume with one replica, or serve a reader, so it has less time for the others.
//!
//! More load must not lower the total rate by over a tenth, no volume may starve, and no disk may be
//! taken for a sick one (I20). A node then crashes repeatedly, which must leave a third of the rate.

use super::{
    DiskCapacity, World,
    calm::{LEASE_MS, SHRINK_AFTER_MS},
    client::steady::SteadyLoad,
    lifecycle::ProcessEnd,
    params::{ClusterParams, MS, SECOND},
};
use crate::{
    counters::Counts,
    disk::Cap,
    invariants::{Violation, liveness},
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use holdfast_engine::core::{EngineCore, LinkState, MemberView};
use std::ops::Range;

const MIB: u64 = 1 << 20;
/// A log of at most 16 MiB is not paced.
const LOG_MIB: u64 = 32;
/// The volumes together have eight times as many blocks as the log.
const BLOCKS: u64 = 8 * LOG_MIB * 256;
/// The queue depth of each writer, by step. The crashes follow.
const DEPTHS: [usize; 3] = [4, 16, 64];
/// The sizes of writes, in blocks. The largest fill whole slots, so the cap limits them and not the log.
const SIZES: [u64; 4] = [1, 1, 4, 16];
const CRASHES: usize = 3;
/// The times in which the logs first fill, and in which a load settles and is measured.
const FILL_NS: u64 = 20 * SECOND;
const SETTLE_NS: u64 = 10 * SECOND;
const MEASURE_NS: u64 = 30 * SECOND;
/// The percentage of the best rate so far that a greater load must keep.
const KEPT_PERCENT: u64 = 90;
/// The percentage of an equal share that each volume must get.
const SHARE_PERCENT: u64 = 30;
/// The node that crashes. It runs no engine.
const FOLLOWER: usize = 2;
/// Its downtimes, without and with a demotion.
const DOWN_NS: [Range<u64>; 2] = [100 * MS..2 * SECOND, 6 * SECOND..9 * SECOND];
/// Beside crashes, the writers keep this percentage of their rate in each window.
const CRASH_KEPT_PERCENT: u64 = 33;
const WINDOW_NS: u64 = 10 * SECOND;
/// After the last crash, the follower is a voter again within this many windows. With half of the
/// slowest disk, a source needs two minutes to copy all slots, and the backlog then takes longer.
const RETURN_WINDOWS: usize = 40;

/// Returns the plan of a run.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    let steps = trim.steps_of((DEPTHS.len() + CRASHES) as u64, "a greater load, or a crash");
    Plan { steps, ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut rng = SimRng::of(seed, "paced");
    let volumes = rng.within(1..7) as usize;
    let mut params = ClusterParams {
        nodes: 3,
        replicas: 3,
        min_replicas: 2,
        volumes,
        has_lone_volume: rng.percent(60),
        // The client after the writers reads the first volume.
        clients: volumes + usize::from(rng.percent(50)),
        blocks: BLOCKS / volumes as u64,
        disks: 1,
        shards: 1,
        lease_ms: LEASE_MS,
        shrink_after_ms: SHRINK_AFTER_MS,
        think_ns: 8 * MS,
        fault_phase_ns: 0,
        // Each comparison replays a large log.
        compare_every: 20_011,
        tight_slots: None,
        replace_after_ms: None,
        coded: false,
        relays: false,
        identified: false,
        is_short_of_memory: false,
        encrypted: None,
        overflows: true,
        snapshots: None,
        qos: Default::default(),
        ..ClusterParams::of(seed, DiskCapacity::Drawn, trim)
    };
    let data_bytes = 2 * BLOCKS * 4096;
    params.format.segments = LOG_MIB as u32;
    params.format.capacity_bytes = Some(data_bytes);
    params.disk.capacity_bytes = data_bytes + 2 * LOG_MIB * MIB;
    params.disk_store = holdfast_replica::DiskStoreOptions::new(u64::MAX, MIB, 16 * MIB);
    let cap = Cap::new(rng.within(400..1000), [1, 100 * MS][rng.within(0..2) as usize]);
    let size = SIZES[rng.within(0..SIZES.len() as u64) as usize];
    super::run(World::with_params(seed, params, trim, trace), |world| {
        world.volumes.iter_mut().for_each(|volume| volume.home %= FOLLOWER);
        // The fault phase is empty, so this only starts the volumes.
        world.run()?;
        let drives = world.machines.iter_mut().flat_map(|machine| &mut machine.drives);
        drives.for_each(|drive| drive.disk.cap = Some(cap));
        world.write_and_crash(seed, size, trim)
    })
}

impl World {
    fn write_and_crash(&mut self, seed: u64, size: u64, trim: &Trim) -> Result<(), Violation> {
        let (before, mut best) = (self.counters, 0);
        self.set_load(size, DEPTHS[DEPTHS.len() - 1]);
        self.resume_clients();
        self.stay_calm(FILL_NS, &before)?;
        for (step, _) in plan(trim).steps {
            match DEPTHS.get(step) {
                Some(depth) => {
                    self.set_load(size, *depth);
                    best = best.max(self.measure_load(*depth, best, &before)?);
                }
                None => self.crash_follower(&mut SimRng::nth(seed, "crash", step), best)?,
            }
        }
        for _ in 0..RETURN_WINDOWS {
            if self.members().all(|it| it.voter && it.link == LinkState::Streaming) {
                self.stop_clients();
                return self.settle().and_then(|()| self.check_clients());
            }
            self.keep_writing(WINDOW_NS, best)?;
        }
        Err(liveness::overdue(&self.what_is_missing()))
    }

    fn members(&self) -> impl Iterator<Item = MemberView> {
        (0..self.volumes.len())
            .filter_map(|index| self.home_engine(index))
            .flat_map(EngineCore::status)
    }

    fn set_load(&mut self, blocks: u64, depth: usize) {
        for index in 0..self.clients.len() {
            let writes = index < self.volumes.len();
            // The log is small, and a replica refuses records if half of it would be uncommitted.
            let depth = depth.div_ceil(blocks.div_ceil(4) as usize);
            let (blocks, depth) = if writes { (blocks, depth) } else { (1, 1) };
            self.set_steady_load(index, SteadyLoad { writes, blocks, depth });
        }
    }

    /// Runs `run`, and returns the writes a second that each volume has had meanwhile.
    fn rates(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<(), Violation>,
    ) -> Result<Vec<u64>, Violation> {
        let before: Vec<u64> = self.volumes.iter().map(|volume| volume.acked).collect();
        let start_ns = self.now_ns();
        run(self)?;
        let elapsed_ns = (self.now_ns() - start_ns).max(1);
        let counts = self.volumes.iter().zip(before).map(|(volume, before)| volume.acked - before);
        let rates: Vec<_> = counts.map(|count| count * SECOND / elapsed_ns).collect();
        Ok(rates)
    }

    /// Returns the total rate at `depth`.
    fn measure_load(&mut self, depth: usize, best: u64, before: &Counts) -> Result<u64, Violation> {
        self.stay_calm(SETTLE_NS, before)?;
        let rates = self.rates(|world| world.stay_calm(MEASURE_NS, before))?;
        let total: u64 = rates.iter().sum();
        let starves = |rate: &u64| rate * rates.len() as u64 * 100 < total * SHARE_PERCENT;
        if total * 100 < best * KEPT_PERCENT || rates.iter().any(starves) {
            let what =
                format!("at depth {depth}, the rates are {rates:?}, after a total of {best}");

            return Err(liveness::refused(&what, false));
        }
        Ok(total)
    }

    fn crash_follower(&mut self, rng: &mut SimRng, best: u64) -> Result<(), Violation> {
        self.end(FOLLOWER, ProcessEnd::Kill, rng);
        let down_ns = DOWN_NS[rng.within(0..2) as usize].clone();
        let down_ns = rng.within(down_ns);
        self.run_until(self.now_ns() + down_ns, |_| false)?;
        self.start(FOLLOWER)?;
        (0..rng.within(1..3)).try_for_each(|_| self.keep_writing(WINDOW_NS, best))
    }

    fn keep_writing(&mut self, for_ns: u64, best: u64) -> Result<(), Violation> {
        let end_ns = self.now_ns() + for_ns;
        let rates = self.rates(|world| world.run_until(end_ns, |_| false).map(drop))?;
        let what = if let Some(member) = self.members().find(|member| member.slow) {
            format!("after a crash, an equal disk counts as slow: {member:?}")
        } else if self.counters.copies_corrupt > 0 {
            "a source reports an intact block as corrupt".to_owned()
        } else if rates.iter().sum::<u64>() * 100 < best * CRASH_KEPT_PERCENT {
            format!("after a crash, the rates are {rates:?}, after a total of {best}")
        } else {
            return Ok(());
        };

        Err(liveness::refused(&what, false))
    }
}
