//! Finds what is left of each drain, and what keeps it from finishing.

use crate::{context::HealthContext, diagnostics::diagnosis::DrainEvidence};
use holdfast_cluster::{NodeStates, peer::Subject};
use holdfast_meta::{Catalogue, SchedulingState, TagOwner, repair_controller::preview};
use holdfast_volumes::repair;
use std::collections::BTreeMap;

/// Asks the repair controller's planner about each drain that has something `left` to move. The
/// `states` must cover all volumes and [`repair::topics`].
pub(super) fn with_obstacles(
    context: &HealthContext,
    catalogue: &Catalogue,
    states: &NodeStates,
    left: BTreeMap<TagOwner, DrainEvidence>,
) -> BTreeMap<Subject, DrainEvidence> {
    if left.is_empty() {
        return BTreeMap::new();
    }
    let observed = repair::observed_state(catalogue, states, context.cluster.rules);
    let planned = left.into_iter().map(|(target, drain)| {
        let stuck = preview::drain(catalogue, &observed, context.cluster.rules, target).stuck;
        // Ignore volumes whose engine is moving, because a handover makes them briefly unavailable.
        let obstacle = stuck.into_iter().find_map(|(id, reason)| {
            let has_moved = id.stripes().any(|it| !observed.served.contains_key(&it))
                && context.cluster.was_just_handed_over(id);
            let volume =
                catalogue.volume(id).filter(|it| it.engine_move.is_none() && !has_moved)?;
            Some(format!("volume {} cannot move: {reason}", volume.described_name()))
        });
        let subject = match target {
            TagOwner::Node(id) => Subject::Node(id),
            TagOwner::Disk(id) => Subject::Disk(id),
        };
        (subject, DrainEvidence { obstacle, ..drain })
    });
    planned.collect()
}

/// Counts the replicas and engines that are still on draining nodes and disks.
pub(super) fn remaining(catalogue: &Catalogue) -> BTreeMap<TagOwner, DrainEvidence> {
    let mut left = BTreeMap::<TagOwner, DrainEvidence>::new();
    for node in catalogue.nodes().filter(|it| it.scheduling_state == SchedulingState::Draining) {
        left.entry(TagOwner::Node(node.id)).or_default().engines =
            catalogue.engine_count(node.id) as u64;
    }
    for drive in catalogue.drives() {
        let replicas = catalogue.drive_replicas(drive.id) as u64;
        left.entry(TagOwner::Node(drive.node)).and_modify(|drain| drain.replicas += replicas);
        if drive.draining {
            left.entry(TagOwner::Disk(drive.id)).or_default().replicas = replicas;
        }
    }
    left.retain(|_, drain| drain.replicas + drain.engines > 0);
    left
}
