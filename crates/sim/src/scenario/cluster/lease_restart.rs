//! A handover during which the nodes that granted the old engine's lease restart. They must still
//! honour that lease afterwards.

use super::{
    SimEvent, World,
    lifecycle::ProcessEnd,
    node_faults::IsolationMode,
    params::{MS, SECOND},
};
use crate::rng::SimRng;
use std::ops::Range;

/// The time beyond one lease for which the old and new engines' nodes are partitioned beforehand.
const OVERDUE_NS: Range<u64> = 50 * MS..300 * MS;
/// How long the other nodes are down, which is much shorter than a lease.
const DOWN_NS: Range<u64> = MS..8 * MS;

impl World {
    /// First phase: partitions the old and the new engine's nodes until the lease that the new node
    /// granted has expired.
    pub(super) fn hand_over_past_restart(
        &mut self,
        (volume, old, new): (usize, usize, usize),
        for_ns: u64,
        rng: &mut SimRng,
    ) {
        self.cut_off(vec![(old, new), (new, old)], for_ns + 2 * SECOND, rng);
        let in_ns = self.params.lease_ms * MS + rng.within(OVERDUE_NS);
        let then = IsolationMode { volume, old, new, for_ns, first_phase: true, seed: rng.bits() };
        self.sched.after(in_ns, SimEvent::Forget(then));
    }

    /// Second phase: restarts all other nodes, isolates the old engine's node, and moves the
    /// volume.
    pub(super) fn forget(&mut self, isolation: IsolationMode) {
        if !self.in_fault_phase {
            return;
        }
        let IsolationMode { volume, old, new, for_ns, seed, .. } = isolation;
        let rng = &mut SimRng::new(seed);
        for node in (0..self.machines.len()).filter(|node| *node != old && *node != new) {
            self.take_down(node, ProcessEnd::Kill, DOWN_NS, rng);
        }
        self.isolate(old, for_ns, rng);
        self.attach_to(volume, new, rng);
        self.split_clients(volume, new);
    }
}
