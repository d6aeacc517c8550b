//! Decides the steps of a pass, with [`holdfast_meta::repair_controller`]. It performs no I/O.

use super::events;
use holdfast_cluster::{NodeStates, security::volume_keys};
use holdfast_meta::{
    Catalogue, Command, Fullness, RebalanceRequest, StripeRef, Volume,
    repair_controller::{
        ObservedState, RepairPolicy, is_settled, plan, plan_maintenance,
        trash::{self, Demand, Estimate},
    },
};
use holdfast_types::{DiskId, NodeId, ReplicaId, StripeId, VolumeId};
use std::collections::BTreeSet;

/// What a pass has observed.
pub(super) struct Facts<'a> {
    pub(super) catalogue: &'a Catalogue,
    pub(super) rules: RepairPolicy,
    /// The stripes that were examined.
    pub(super) stripes: Vec<StripeRef<'a>>,
    pub(super) states: &'a NodeStates,
    pub(super) observed: ObservedState,
    /// The nodes that were asked for a volume's key. Those that lack it are in `observed`.
    pub(super) checked_keys: BTreeSet<(VolumeId, NodeId)>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The new replicas for which the trash must make room.
    pub(super) demands: Vec<Demand>,
}

/// A command, and the event that announces it once it has taken effect.
#[derive(Debug, PartialEq)]
pub(super) struct Step {
    pub(super) command: Command,
    pub(super) event: String,
}

/// The plan would run engines on these nodes, which have yet to be asked for the volumes' keys.
/// Only such nodes are asked, because a check may involve a key server.
#[derive(Debug, PartialEq)]
pub(super) struct UncheckedKeys(pub(super) Vec<(VolumeId, NodeId)>);

/// The facts whose change can unblock a move of any volume.
#[derive(PartialEq)]
pub(super) struct Baseline {
    /// The nodes that have answered, each with whether it is fit.
    nodes: Vec<(NodeId, bool)>,
    working_disks: Vec<DiskId>,
    /// The replicas on working disks that are being rebuilt or deleted.
    in_progress: BTreeSet<ReplicaId>,
}

impl Baseline {
    pub(super) fn of(Facts { catalogue, stripes, states, observed, .. }: &Facts<'_>) -> Self {
        let learners = stripes.iter().flat_map(|stripe| &stripe.get().set.learners);
        let copies = learners.chain(catalogue.dropped().map(|dropped| &dropped.copy));
        let in_progress = copies.filter(|copy| observed.disks.contains_key(&copy.disk));
        Self {
            nodes: states.reports().map(|(node, _)| (node, states.unfit(node).is_none())).collect(),
            working_disks: observed.disks.keys().copied().collect(),
            in_progress: in_progress.map(|copy| copy.replica).collect(),
        }
    }
}

/// Whether the cluster has no volume, and nothing that its last volume has left behind.
pub(super) fn has_nothing_to_plan(catalogue: &Catalogue) -> bool {
    catalogue.volumes().next().is_none()
        && catalogue.parts().all(|disk| disk.fullness == Fullness::Normal)
        && *catalogue.rebalance() == RebalanceRequest::default()
}

/// The examined stripes that the next pass must examine again.
pub(super) fn unsettled(facts: &Facts<'_>) -> BTreeSet<StripeId> {
    let Facts { catalogue, rules, stripes, observed, .. } = facts;
    let unsettled = stripes.iter().filter(|it| !is_settled(catalogue, observed, *rules, **it));
    unsettled.map(|stripe| stripe.id).collect()
}

/// Plans for the changed and unsettled volumes, if a full pass can be skipped: the `baseline` still
/// holds, and the steps only start or end maintenance engines that need no key.
pub(super) fn for_changed(facts: &Facts<'_>, baseline: &Baseline) -> Option<Plan> {
    let Facts { catalogue, rules, stripes, observed, .. } = facts;
    let demands = trash::demands(catalogue, observed, *rules, stripes, Estimate::UpperBound);
    if Baseline::of(facts) != *baseline || !demands.is_empty() {
        return None;
    }
    let commands = plan_maintenance(catalogue, observed, *rules, stripes)?;
    unchecked_keys(facts, &commands)
        .is_empty()
        .then(|| Plan { steps: steps(facts, commands), demands })
}

/// Plans for all volumes. `new_id` generates the ids of new replicas.
pub(super) fn for_all(
    facts: &Facts<'_>,
    new_id: impl FnMut() -> ReplicaId,
) -> Result<Plan, UncheckedKeys> {
    let Facts { catalogue, rules, stripes, observed, .. } = facts;
    let commands = plan(catalogue, observed, *rules, new_id);
    let mut unchecked = unchecked_keys(facts, &commands);
    unchecked.extend(catalogue.volumes().filter_map(|it| stalled_inflow(facts, it)));
    if !unchecked.is_empty() {
        return Err(UncheckedKeys(unchecked));
    }
    let demands = trash::demands(catalogue, observed, *rules, stripes, Estimate::Measured);
    Ok(Plan { steps: steps(facts, commands), demands })
}

/// The new engines that need a key for which their node has not been asked.
fn unchecked_keys(facts: &Facts<'_>, commands: &[Command]) -> Vec<(VolumeId, NodeId)> {
    let needs_key = |command: &Command| match *command {
        Command::MoveEngine { volume, to } | Command::HandOver { volume, to, .. } => {
            volume_keys::needs_key(facts.catalogue, volume).then_some((volume, to))
        }
        Command::MaintenanceAttach { volume, node, .. } => Some(volume)
            .zip(node)
            .filter(|_| facts.catalogue.volume(volume).is_some_and(Volume::has_transfer)),
        _ => None,
    };
    commands.iter().filter_map(needs_key).filter(|it| !facts.checked_keys.contains(it)).collect()
}

/// The engine of a restore or a standby, if it does not copy and its node has not been asked for the keys.
/// It has started on any node with a replica.
fn stalled_inflow(facts: &Facts<'_>, volume: &Volume) -> Option<(VolumeId, NodeId)> {
    let engine = (volume.id, volume.inflow().and(volume.maintenance_node)?);
    let mut transfers = facts.states.known.get(&engine.1)?.transfers.iter();
    let copies = transfers.any(|it| it.volume == volume.id && it.error.is_none());
    (!copies && !facts.checked_keys.contains(&engine)).then_some(engine)
}

fn steps(facts: &Facts<'_>, commands: Vec<Command>) -> Vec<Step> {
    let step = |command| Step { event: events::announce(facts, &command), command };
    commands.into_iter().map(step).collect()
}
