//! One run of the planner, in the catalogue's terms. The controller and its previews share it.

use super::{Adapter, ObservedState, RepairPolicy, VolumePlanner, clone_depth};
use crate::{
    Catalogue, Command, Disk, LifecyclePhase, ReplicaMember, Volume,
    planner::{Booking, LOOKAHEAD_MAX, Move, MoveReason, Planner},
};
use holdfast_types::{DiskId, ReplicaId, VolumeId};
use std::collections::BTreeMap;

/// A planned move of a replica to another disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposedMove {
    /// The replica's volume.
    pub volume: VolumeId,
    /// The replica to move.
    pub replica: ReplicaId,
    /// The source disk.
    pub from: DiskId,
    /// The target disk.
    pub to: DiskId,
    /// The estimated bytes to copy.
    pub bytes: u64,
    /// The space freed on the source disk. It is less than `bytes` if clones there keep shared
    /// data.
    pub freed_bytes: u64,
    /// The reason for the move.
    pub why: MoveReason,
}

pub(super) struct Pass<'a> {
    adapter: Adapter<'a>,
    planner: Planner,
}

impl<'a> Pass<'a> {
    /// Books places for the replicas that `volumes` lack. Also returns the active volumes, the most
    /// urgent first.
    pub(super) fn new(
        catalogue: &'a Catalogue,
        observed: &'a ObservedState,
        rules: RepairPolicy,
        volumes: &[&'a Volume],
        may_move: impl Fn(&Volume) -> bool,
    ) -> (Self, Vec<VolumePlanner<'a>>) {
        let is_open = |disk: &Disk| observed.has_room(disk);
        let (mut adapter, mut cluster) =
            Adapter::new(catalogue, observed, rules.fill_limits, &is_open);
        cluster.rebuilds_max = rules.rebuilds_max;
        let active = volumes.iter().copied().filter(|it| it.phase == LifecyclePhase::Active);
        let mut cases: Vec<_> =
            active.map(|volume| VolumePlanner { catalogue, observed, rules, volume }).collect();
        for case in &cases {
            adapter.add(&mut cluster, case, may_move(case.volume));
        }
        adapter.add_activity(&mut cluster, catalogue, observed, volumes);
        cases.sort_by_cached_key(|case| {
            let (volume, present) = (case.volume, case.present().count());
            (volume.is_in_trash(), present, clone_depth(catalogue, volume), volume.id.whole())
        });
        let mut pass = Self { adapter, planner: Planner::new(cluster) };
        pass.book(&cases, LOOKAHEAD_MAX);
        (pass, cases)
    }

    /// Books up to `most` further places.
    pub(super) fn book(&mut self, cases: &[VolumePlanner<'_>], most: usize) {
        let lacking = cases.iter().filter(|case| case.can_use_replica());
        let needs: Vec<_> =
            lacking.filter_map(|case| self.adapter.stripe(case.volume.id)).collect();
        self.planner.book(&needs, most);
    }

    /// The disk that keeps space for a volume's next replica.
    pub(super) fn booked(&self, volume: VolumeId) -> Option<DiskId> {
        match self.planner.booking(self.adapter.stripe(volume)?) {
            Booking::At(part) => Some(self.adapter.disk(part).id),
            Booking::Nowhere | Booking::Deferred => None,
        }
    }

    /// Whether a volume lacks a replica that no disk can take.
    pub(super) fn is_stuck(&self, volume: VolumeId) -> bool {
        self.adapter.stripe(volume).is_some_and(|at| self.planner.booking(at) == Booking::Nowhere)
    }

    /// See [`Planner::keeps_target`].
    pub(super) fn keeps_target(&self, volume: VolumeId, to: DiskId) -> bool {
        let found = self.adapter.stripe(volume).zip(self.adapter.part(to));
        found.is_some_and(|(at, part)| self.planner.keeps_target(at, part))
    }

    /// See [`Planner::destination`].
    pub(super) fn destination(&mut self, volume: VolumeId, is_repair: bool) -> Option<&'a Disk> {
        let part = self.planner.destination(self.adapter.stripe(volume)?, is_repair)?;
        Some(self.adapter.disk(part))
    }

    /// See [`Planner::begin`].
    pub(super) fn begin(&mut self, volume: VolumeId, disk: DiskId) {
        if let Some((at, part)) = self.adapter.stripe(volume).zip(self.adapter.part(disk)) {
            self.planner.begin(at, part);
        }
    }

    /// See [`Planner::is_quiet`].
    pub(super) fn is_quiet(&self) -> bool {
        self.planner.is_quiet()
    }

    /// The commands that start moves of healthy replicas.
    pub(super) fn improve(&mut self, new_id: &mut dyn FnMut() -> ReplicaId) -> Vec<Command> {
        let moves = self.planner.improve();
        let command = |step: &Move| {
            let (record, to) = (self.adapter.record(step.stripe), self.adapter.disk(step.to));
            let (volume, generation, old) = (record.id, record.set.generation, self.source(step));
            if old.node != to.node {
                return Command::MoveReplica {
                    volume,
                    generation,
                    replica: old.replica,
                    to: to.id,
                };
            }
            let member = ReplicaMember { replica: new_id(), disk: to.id, ready: false, ..old };
            Command::MoveWithinNode { volume, generation, member }
        };
        moves.iter().map(command).collect()
    }

    /// The first `most` moves that [`Self::improve`] would start in successive passes.
    pub(super) fn settle(&mut self, most: usize) -> Vec<ProposedMove> {
        let (mut proposed, mut moved) = (Vec::new(), BTreeMap::new());
        for step in self.planner.settle(most).into_iter().take(most) {
            let Move { stripe, from, to, bytes, freed_bytes, why } = step;
            let replica =
                moved.remove(&(stripe, from)).unwrap_or_else(|| self.source(&step).replica);
            moved.insert((stripe, to), replica);
            let [from, to] = [from, to].map(|part| self.adapter.disk(part).id);
            let volume = self.adapter.record(stripe).id;
            proposed.push(ProposedMove { volume, replica, from, to, bytes, freed_bytes, why });
        }
        proposed
    }

    fn source(&self, step: &Move) -> ReplicaMember {
        let (record, disk) = (self.adapter.record(step.stripe), self.adapter.disk(step.from).id);
        match record.set.members.iter().find(|copy| copy.disk == disk) {
            Some(copy) => *copy,
            None => unreachable!("the planner moves only voters"),
        }
    }
}
