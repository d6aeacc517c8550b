//! Dry runs of rebalances and drains.

use super::{MoveReason, ObservedState, Pass, ProposedMove, RepairPolicy, StripePlanner};
use crate::{
    Catalogue, Command, ReplicaMember, ReplicaMove, SchedulingState, StripeRef, TagOwner, Volume,
    placement::Obstacle, planner::Refusal,
};
use holdfast_types::{DiskId, VolumeId, advice};
use std::collections::BTreeSet;

/// The maximum number of moves in a preview, which bounds its cost and keeps it readable.
const MOVES_MAX: usize = 1000;

/// The sequence of moves that a manual rebalance of `volume`, or of all volumes, would make.
#[must_use]
pub fn rebalance(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    volume: Option<VolumeId>,
) -> Vec<ProposedMove> {
    let mut asked = catalogue.clone();
    // A volume that has been deleted meanwhile yields no moves.
    let _ = asked.apply(&Command::Rebalance { volume: None, wanted: false });
    let _ = asked.apply(&Command::Rebalance { volume, wanted: true });
    let rules = RepairPolicy { balance: false, ..rules };
    let is_meant = |stripe: StripeRef<'_>| volume.is_none_or(|volume| volume == stripe.volume.id);
    let stripes: Vec<_> = asked.stripes().collect();
    let (mut pass, _) = Pass::new(&asked, observed, rules, &stripes, is_meant);
    pass.settle(MOVES_MAX)
}

/// What becomes of the replicas on a node or disk when it is drained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainPreview {
    /// The replica moves, including those in progress.
    pub moves: Vec<ProposedMove>,
    /// Volumes whose replica or engine stays, and why.
    pub stuck: Vec<(VolumeId, String)>,
}

/// What draining a node or disk would do, or still has to do.
#[must_use]
pub fn drain(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    target: TagOwner,
) -> DrainPreview {
    let plan = |catalogue| drain_as_observed(catalogue, observed, rules, target, Vec::new());
    let preview = plan(catalogue);
    let settled = without_moves(catalogue, &preview.stuck);
    let (catalogue, preview) = settled.as_ref().map_or((catalogue, preview), |it| (it, plan(it)));
    if preview.stuck.is_empty() || catalogue.trash().next().is_none() {
        return preview;
    }
    // The trash makes no room for its own volumes.
    let mut stuck = preview.stuck;
    stuck.retain(|(id, _)| catalogue.volume(*id).is_some_and(Volume::is_in_trash));
    let (catalogue, observed) =
        super::trash::emptied(catalogue, observed, rules, super::trash::Estimate::Measured);
    drain_as_observed(&catalogue, &observed, rules, target, stuck)
}

/// The catalogue without the moves and dropped replicas of the `stuck` volumes, if they have any. Those
/// occupy a further node only for a while, so they delay a drain and do not block it.
fn without_moves(catalogue: &Catalogue, stuck: &[(VolumeId, String)]) -> Option<Catalogue> {
    let stuck = BTreeSet::from_iter(stuck.iter().map(|it| it.0));
    let dropped = catalogue.dropped().filter(|it| stuck.contains(&it.stripe.volume()));
    let gone =
        dropped.map(|it| Command::ReplicaGone { stripe: it.stripe, replica: it.copy.replica });
    let moves = catalogue.replica_moves().filter(|(_, it)| stuck.contains(&it.stripe.volume()));
    let (moves, gone) = (Vec::from_iter(moves), Vec::from_iter(gone));
    if moves.is_empty() && gone.is_empty() {
        return None;
    }
    let mut settled = catalogue.clone();
    // A volume for which the catalogue refuses a command stays stuck.
    gone.iter().for_each(|command| drop(settled.apply(command)));
    for (replica, ReplicaMove { stripe, .. }) in moves {
        let cancellation = settled.stripe(stripe).and_then(|it| {
            let to = it.set.all().find(|copy| copy.replica == replica)?.disk;
            Some(Command::MoveReplica { stripe, generation: it.set.generation, replica, to })
        });
        let _ = cancellation.map(|command| settled.apply(&command));
    }
    Some(settled)
}

/// Plans the moves of all volumes except those that are known to be `stuck`.
fn drain_as_observed(
    catalogue: &Catalogue,
    observed: &ObservedState,
    rules: RepairPolicy,
    target: TagOwner,
    stuck: Vec<(VolumeId, String)>,
) -> DrainPreview {
    let (command, why) = match target {
        TagOwner::Node(node) => (
            Command::SetSchedulingState { node, state: SchedulingState::Draining },
            MoveReason::Drained,
        ),
        TagOwner::Disk(drive) => {
            (Command::DrainDisk { drive, draining: true }, MoveReason::DiskDrained)
        }
    };
    let mut drained = catalogue.clone();
    // A node or disk that is gone has nothing to move.
    let _ = drained.apply(&command);
    let (mut found, mut after) = (DrainPreview { moves: Vec::new(), stuck }, observed.clone());
    let is_here = |copy: &&ReplicaMember| {
        [TagOwner::Node(copy.node), TagOwner::Disk(copy.disk.drive())].contains(&target)
    };
    let mut stripes: Vec<_> = drained.stripes().collect();
    stripes.retain(|stripe| found.stuck.iter().all(|(id, _)| *id != stripe.volume.id));
    let (mut pass, mut cases) = Pass::new(&drained, observed, rules, &stripes, |_| false);
    cases.retain(|case| {
        case.stripe.set.all().any(|copy| is_here(&copy))
            || case.stripe.volume.attached.is_some_and(|at| TagOwner::Node(at.node) == target)
    });
    pass.book(&cases, usize::MAX);
    for case in cases {
        let stripe = case.stripe;
        let Some(copy) = stripe.set.all().find(is_here) else {
            if drained.moves_to(stripe.volume.id).is_none() && case.plan_engine_move().is_none() {
                let cause = "no other node can take its engine; attach it elsewhere, or detach it";
                found.stuck.push((stripe.volume.id, cause.to_owned()));
            }
            continue;
        };
        let to = match case.destination(&pass, copy) {
            Ok(Some(to)) => to,
            Ok(None) => continue,
            Err(cause) => {
                found.stuck.push((stripe.volume.id, cause.describe(stripe.volume)));
                continue;
            }
        };
        let (bytes, freed_bytes) =
            (after.needed_bytes(&drained, stripe, to), after.freed_bytes(stripe, copy));
        let (stripe, replica, from) = (stripe.id, copy.replica, copy.disk);
        found.moves.push(ProposedMove { stripe, replica, from, to, bytes, freed_bytes, why });
        after.sharing.relocate(replica, from, to);
    }
    let mut seen = BTreeSet::new();
    found.stuck.retain(|it| seen.insert(it.clone()));
    found
}

/// Why a replica cannot leave its disk.
#[derive(Debug, thiserror::Error)]
pub(super) enum DrainObstacle {
    #[error("it is unavailable; see `{show_volume}`", show_volume = advice::show_volume(.0))]
    Unavailable(String),
    #[error("another of its replicas is unavailable; start that node")]
    ReplicaMissing,
    #[error("no other disk is online and has enough free space; add a disk or a node")]
    NoSpace,
    #[error(
        "no other disk is available, and an unfit node takes no replica; see `holdfast explain`"
    )]
    Unfit,
    #[error("{0}")]
    Placement(Obstacle),
}

impl DrainObstacle {
    /// The cause and its remedy. A volume in the trash has other remedies, and needs its id in them.
    fn describe(&self, volume: &Volume) -> String {
        if !volume.is_in_trash() {
            return self.to_string();
        }
        let cause = match self {
            Self::Unavailable(_) | Self::ReplicaMissing => {
                "some of its replicas are unavailable; start their nodes"
            }
            Self::Unfit => "no other disk is available; see `holdfast explain`",
            Self::NoSpace | Self::Placement(_) => "no other disk can take it; add a disk or a node",
        };
        format!(
            "it is in the trash, and {cause}, or delete it for good ({})",
            advice::purge(&volume.id, &volume.stay_in_trash())
        )
    }
}

impl StripePlanner<'_> {
    /// The disk that replaces a leaving replica; `None` if it needs no replacement.
    pub(super) fn destination(
        &self,
        pass: &Pass<'_>,
        leaving: &ReplicaMember,
    ) -> Result<Option<DiskId>, DrainObstacle> {
        let (stripe, set) = (self.stripe, &self.stripe.set);
        // With fewer than half of its voters, an engine cannot change the set.
        if !self.can_serve() || 2 * self.sources() < set.members.len() {
            return Err(DrainObstacle::Unavailable(stripe.volume.shown_name()));
        }
        let stays = |copy: &&ReplicaMember| !self.needs_replacement(copy);
        let is_up = |copy: &&ReplicaMember| !self.observed.is_missing(copy);
        let mut learners = set.learners.iter().filter(stays).filter(is_up);
        let successor = self.on_node(leaving.node).find(stays).or_else(|| learners.next());
        if self.present().filter(stays).count() >= self.wanted() {
            return Ok(None);
        }
        if let Some(successor) = successor {
            return Ok(Some(successor.disk));
        }
        if set.all().filter(stays).count() >= self.wanted() {
            return Err(DrainObstacle::ReplicaMissing);
        }
        pass.booked(stripe.id).map(Some).ok_or_else(|| {
            let obstacle = pass.obstacle(self.catalogue, stripe);
            let is_unfit = |id| self.catalogue.drive(id).is_some_and(|it| !self.is_fit(it.node));
            let has_unfit =
                obstacle.drives.iter().any(|it| it.1 == Refusal::Unavailable && is_unfit(it.0));
            match obstacle.nearest() {
                Some(Refusal::Unavailable) if has_unfit => DrainObstacle::Unfit,
                Some(Refusal::Unavailable | Refusal::Space) => DrainObstacle::NoSpace,
                _ => DrainObstacle::Placement(obstacle),
            }
        })
    }
}
