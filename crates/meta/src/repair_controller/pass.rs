//! One run of the planner, in the catalogue's terms. The controller and its previews share it.

use super::{Adapter, ObservedState, RepairPolicy, StripePlanner, clone_depth};
use crate::{
    Catalogue, Command, LifecyclePhase, PartRef, ReplicaMember, StripeRef,
    placement::Obstacle,
    planner::{Booking, LOOKAHEAD_MAX, Move, MoveReason, Planner, Refusal},
};
use holdfast_types::{DiskId, ReplicaId, StripeId};
use std::collections::BTreeMap;

/// A planned move of a replica to another disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposedMove {
    /// The replica's stripe.
    pub stripe: StripeId,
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
        stripes: &[StripeRef<'a>],
        may_move: impl Fn(StripeRef<'_>) -> bool,
    ) -> (Self, Vec<StripePlanner<'a>>) {
        let closure = |disk: PartRef<'_>| observed.closure(disk);
        let (mut adapter, mut cluster) =
            Adapter::new(catalogue, observed, rules.fill_limits, &closure);
        cluster.rebuilds_max = rules.rebuilds_max;
        let active = stripes.iter().copied().filter(|it| it.volume.phase == LifecyclePhase::Active);
        let mut cases: Vec<_> =
            active.map(|stripe| StripePlanner { catalogue, observed, rules, stripe }).collect();
        for case in &cases {
            adapter.add(&mut cluster, case, may_move(case.stripe));
        }
        adapter.add_groups(&mut cluster, catalogue);
        adapter.add_activity(&mut cluster, catalogue, observed, rules, stripes);
        cases.sort_by_cached_key(|case| {
            let (stripe, present) = (case.stripe, case.present().count());
            let urgency = (!case.is_start_blocked(), present);
            (stripe.volume.is_in_trash(), urgency, clone_depth(catalogue, stripe), stripe.volume.id)
        });
        let mut pass = Self { adapter, planner: Planner::new(cluster) };
        pass.book(&cases, LOOKAHEAD_MAX);
        (pass, cases)
    }

    /// Books up to `most` further places.
    pub(super) fn book(&mut self, cases: &[StripePlanner<'_>], most: usize) {
        let lacking = cases.iter().filter(|case| case.can_use_replica() || case.is_start_blocked());
        let needs: Vec<_> =
            lacking.filter_map(|case| self.adapter.stripe(case.stripe.id)).collect();
        self.planner.book(&needs, most);
    }

    /// The disk that keeps space for a volume's next replica.
    pub(super) fn booked(&self, stripe: StripeId) -> Option<DiskId> {
        match self.planner.booking(self.adapter.stripe(stripe)?) {
            Booking::At(part) => Some(self.adapter.disk(part).id),
            Booking::Nowhere | Booking::Deferred => None,
        }
    }

    /// Whether a volume lacks a replica that no disk can take.
    pub(super) fn is_stuck(&self, stripe: StripeId) -> bool {
        self.adapter.stripe(stripe).is_some_and(|at| self.planner.booking(at) == Booking::Nowhere)
    }

    /// Why no disk takes the next replica of a stripe.
    pub(super) fn obstacle(&self, catalogue: &Catalogue, stripe: StripeRef<'_>) -> Obstacle {
        let blocked = self.adapter.stripe(stripe.id).map(|at| self.planner.explain(at));
        let settings = (stripe.wanted_replicas(), &stripe.volume.settings.rules);
        Obstacle::new(catalogue, &self.adapter, settings, blocked.unwrap_or_default())
    }

    /// See [`Planner::verdicts_without`].
    pub(super) fn verdicts_without(
        &mut self,
        stripe: StripeId,
        old: &ReplicaMember,
    ) -> Vec<(PartRef<'a>, Result<(), Refusal>)> {
        let found = self.adapter.stripe(stripe).zip(self.adapter.part(old.disk));
        let verdicts = found.map(|(at, part)| self.planner.verdicts_without(at, part));
        verdicts.into_iter().flatten().map(|(part, it)| (self.adapter.disk(part), it)).collect()
    }

    /// See [`Planner::keeps_target`].
    pub(super) fn keeps_target(&self, stripe: StripeId, to: DiskId) -> bool {
        let found = self.adapter.stripe(stripe).zip(self.adapter.part(to));
        found.is_some_and(|(at, part)| self.planner.keeps_target(at, part))
    }

    /// See [`Planner::destination`].
    pub(super) fn destination(&mut self, stripe: StripeId, is_repair: bool) -> Option<PartRef<'a>> {
        let part = self.planner.destination(self.adapter.stripe(stripe)?, is_repair)?;
        Some(self.adapter.disk(part))
    }

    /// See [`Planner::begin`].
    pub(super) fn begin(&mut self, stripe: StripeId, disk: DiskId) {
        if let Some((at, part)) = self.adapter.stripe(stripe).zip(self.adapter.part(disk)) {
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
            let (stripe, generation, old) = (record.id, record.set.generation, self.source(step));
            if old.node != to.drive.node {
                let (replica, to) = (old.replica, to.id);
                return Command::MoveReplica { stripe, generation, replica, to };
            }
            let member = ReplicaMember { replica: new_id(), disk: to.id, ready: false, ..old };
            Command::MoveWithinNode { stripe, generation, member }
        };
        moves.iter().map(command).collect()
    }

    /// The first `most` moves that [`Self::improve`] would start in successive passes.
    pub(super) fn settle(&mut self, most: usize) -> Vec<ProposedMove> {
        let (mut proposed, mut moved) = (Vec::new(), BTreeMap::new());
        for step in self.planner.settle(most).into_iter().take(most) {
            let Move { stripe: at, from, to, bytes, freed_bytes, why } = step;
            let replica = moved.remove(&(at, from)).unwrap_or_else(|| self.source(&step).replica);
            moved.insert((at, to), replica);
            let [from, to] = [from, to].map(|part| self.adapter.disk(part).id);
            let stripe = self.adapter.record(at).id;
            proposed.push(ProposedMove { stripe, replica, from, to, bytes, freed_bytes, why });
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
