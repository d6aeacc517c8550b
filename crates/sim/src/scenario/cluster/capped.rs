//! Many volumes read ever more deeply from equal, capped disks (ADR 0136). More load must not lower
//! the total rate by over a tenth, and no disk may be taken for a sick one (I20).

use super::{
    DiskCapacity, World,
    calm::{LEASE_MS, SHRINK_AFTER_MS},
    params::{ClusterParams, MS, SECOND},
};
use crate::{
    counters::Counts,
    disk::Cap,
    invariants::{Violation, i20_nothing_without_a_cause as i20, liveness},
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};

/// The queue depth of each volume's client, by step.
const DEPTHS: [usize; 4] = [2, 8, 32, 96];
/// The time for which the clients write, and in which a load settles and is measured.
const WRITE_NS: u64 = SECOND;
const SETTLE_NS: u64 = 3 * SECOND;
const MEASURE_NS: u64 = 6 * SECOND;
/// A cloud disk refills its allowance continuously, and a control group ten times a second.
const REFILLS_NS: [u64; 2] = [1, 100 * MS];
/// The percentage of the best rate so far that a greater load must keep.
const KEPT_PERCENT: u64 = 90;

/// Returns the plan of a run.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(DEPTHS.len() as u64, "a greater load"), ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut rng = SimRng::of(seed, "caps");
    let volumes = rng.within(2..9) as usize;
    let mut params = ClusterParams {
        nodes: 3,
        replicas: 3,
        volumes,
        clients: volumes,
        blocks: 160,
        disks: 1,
        shards: 1,
        lease_ms: LEASE_MS,
        shrink_after_ms: SHRINK_AFTER_MS,
        think_ns: 4 * MS,
        fault_phase_ns: 0,
        tight_slots: None,
        replace_after_ms: None,
        coded: false,
        relays: false,
        identified: false,
        overflows: true,
        snapshots: None,
        qos: Default::default(),
        ..ClusterParams::of(seed, DiskCapacity::Drawn, trim)
    };
    params.disk_store.payload_cache_bytes = 0;
    let cap = Cap::new(rng.within(220..500), REFILLS_NS[rng.within(0..2) as usize]);
    super::run(World::with_params(seed, params, trim, trace), |world| {
        // The fault phase is empty, so this only starts the volumes.
        world.run()?;
        world.overload(cap, trim)
    })
}

impl World {
    fn overload(&mut self, cap: Cap, trim: &Trim) -> Result<(), Violation> {
        let (before, mut best) = (self.counters, 0);
        self.resume_clients();
        self.stay_calm(WRITE_NS, &before)?;
        self.make_patient_readers();
        self.stay_calm(SETTLE_NS, &before)?;
        let drives = self.machines.iter_mut().flat_map(|machine| &mut machine.drives);
        drives.for_each(|drive| drive.disk.cap = Some(cap));
        for (step, _) in plan(trim).steps {
            self.params.depth = DEPTHS[step];
            self.stay_calm(SETTLE_NS, &before)?;
            let answered = self.counters.operations;
            self.stay_calm(MEASURE_NS, &before)?;
            let answered = self.counters.operations - answered;
            if answered * 100 < best * KEPT_PERCENT {
                let what = format!(
                    "at depth {}, clients get {answered} replies instead of {best}",
                    DEPTHS[step]
                );
                return Err(liveness::refused(&what, false));
            }
            best = best.max(answered);
            let engines = (0..self.volumes.len()).filter_map(|index| self.home_engine(index));
            let (hedged, overflowed) = engines
                .map(|it| it.counters())
                .fold((0, 0), |sum, it| (sum.0 + it.hedged_reads, sum.1 + it.overflowed_reads));
            self.counters.reads_overflowed = overflowed;
            if hedged > 0 {
                return Err(i20::unexplained(&format!(
                    "{hedged} reads are hedged at depth {}",
                    DEPTHS[step]
                )));
            }
        }
        self.check_clients()
    }
}
