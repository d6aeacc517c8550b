//! Decides where a snapshot's engine runs, and how the catalogue and a volume's replicas are made to
//! agree on its snapshots. This module performs no I/O.

use super::local::{HeldSnapshots, StepError, markers};
use holdfast_cluster::Fitness;
use holdfast_engine::revert::{self, RevertStep};
use holdfast_meta::{Catalogue, Command, Inflow, InflowStage, SnapshotChange, Volume};
use holdfast_reconcile::{AttachMode, check_commands};
use holdfast_types::{Epoch, NodeId, SnapshotId, VolumeId};

/// The maximum number of lost snapshots that one event names.
const NAMED_MAX: usize = 10;

/// The node of the volume's engine, or else the fittest of its `running` voters, and `me` among equals.
pub(super) fn engine_node(
    catalogue: &Catalogue,
    volume: &Volume,
    me: NodeId,
    running: &[NodeId],
    fitness: impl Fn(NodeId) -> Option<Fitness>,
) -> NodeId {
    // Each volume keeps the order of its own voters, which spreads the engines over the nodes.
    let voters = volume.voters().map(|it| it.node).filter(|it| running.contains(it));
    catalogue
        .engine_node(volume)
        .or(voters.min_by_key(|it| (fitness(*it), *it != me)))
        .unwrap_or(me)
}

/// Whether a snapshot waits for a newer maintenance engine than that of `epoch`. A maintenance
/// attachment can end and restart before its node notices.
pub(super) fn is_outdated(
    catalogue: &Catalogue,
    id: VolumeId,
    epoch: Epoch,
    mode: AttachMode,
) -> bool {
    let awaits_next = |it: &Volume| it.epoch == epoch && catalogue.awaits_next_engine(it);
    mode == AttachMode::Maintenance && catalogue.volume(id).is_some_and(awaits_next)
}

/// Continues with the `steps` that an interrupted revert has left. Returns `None` if the replicas lack the
/// snapshot, and so cannot apply the revert. A check then removes both from the catalogue.
pub(super) fn revert_steps(
    snapshot: SnapshotId,
    held: &HeldSnapshots,
    mut steps: Vec<RevertStep>,
) -> Option<Vec<RevertStep>> {
    held.whole().iter().find(|it| it.id == snapshot)?;
    if !steps.contains(&RevertStep::Revert(snapshot)) {
        steps.extend(revert::steps(snapshot, SnapshotId::random()));
    }
    Some(steps)
}

/// Whether a revert needs no second check of free space. The marker of a reserved volume may earmark all
/// the space that was checked for it, until the revert has ended. Replicas admit the revert's record into
/// that space.
pub(super) fn revert_keeps_space(catalogue: &Catalogue, id: VolumeId) -> bool {
    id.is_striped() && catalogue.volume(id).is_some_and(|it| it.has_reserved_space())
}

/// Whether the outcome of a revert depends on its markers. Once the stripes have the marker, some of them
/// may have reverted, so the others must follow. Only a deleted volume is exempt.
pub(super) fn depends_on_markers(volume: &Volume, taken: &Result<(), StepError>) -> bool {
    matches!(taken, Err(StepError::NoSpace)) && !volume.keeps_only_snapshots()
}

/// Returns `true` if a revert is committed, and `false` if it is abandoned for lack of free space. After
/// an error it is repeated.
pub(super) fn outcome(taken: Result<(), StepError>, must_finish: bool) -> Result<bool, StepError> {
    match taken {
        Err(StepError::NoSpace) if !must_finish => Ok(false),
        taken => taken.map(|()| true),
    }
}

pub(super) fn revert_event(
    catalogue: &Catalogue,
    volume: &Volume,
    snapshot: SnapshotId,
    succeeded: bool,
) -> Option<String> {
    let target = name_of(catalogue, snapshot);
    let what = match succeeded {
        true => format!("reverted to snapshot {target}"),
        false => format!("cannot revert to snapshot {target}, because its disks are full"),
    };
    (!volume.keeps_only_snapshots()).then(|| format!("volume {}: {what}", volume.name))
}

/// What the markers on a volume's replicas call for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MarkersStep {
    Delete(Vec<SnapshotId>),
    /// The catalogue does not know this inflow.
    Report(Box<Inflow>, FoundInflow),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FoundInflow {
    OnAllStripes,
    OnSomeStripes,
    /// A standby would overwrite the newer data of the other stripes, so the operator decides.
    Doubtful,
}

pub(super) fn markers_step(volume: &Volume, held: &HeldSnapshots) -> MarkersStep {
    let mut all = markers(held.whole());
    // A stripe that was recovered from an older replica may be the only one with a marker.
    let is_partial = all.is_empty();
    if volume.unfinished_inflow().is_none() {
        all.splice(..0, markers(&held.partial));
    }
    if volume.keeps_only_snapshots() {
        return MarkersStep::Delete(all.into_iter().map(|(id, _)| id).collect());
    }
    let is_unknown =
        |it: &Inflow| !volume.unfinished_inflow().is_some_and(|own| own.has_same_source(it));
    let Some(inflow) = all.pop().map(|(_, inflow)| inflow).filter(is_unknown) else {
        return MarkersStep::Delete(Vec::new());
    };
    let extent = match inflow.stage {
        _ if !is_partial => FoundInflow::OnAllStripes,
        InflowStage::Restore { .. } => FoundInflow::OnSomeStripes,
        InflowStage::Standby { .. } => FoundInflow::Doubtful,
    };
    MarkersStep::Report(Box::new(inflow), extent)
}

/// A step that makes the catalogue's snapshots those of the replicas.
#[derive(Debug, PartialEq)]
pub(super) enum CheckStep {
    Delete(SnapshotId),
    Propose(Box<Command>),
    Record(String),
}

/// The first stripe comes last, because its command ends the check.
pub(super) fn check_steps(
    catalogue: &Catalogue,
    volume: &Volume,
    epoch: Epoch,
    held: &HeldSnapshots,
) -> Vec<CheckStep> {
    // An inflow deletes its own markers, also those that the check has just found.
    let unusable = held.partial.iter().filter(|it| Inflow::from_marker(&it.label).is_none());
    let mut steps = Vec::from_iter(unusable.map(|it| CheckStep::Delete(it.id)));
    for (stripe, held) in volume.id.stripes().zip(&held.stripes).skip(1) {
        let commands = check_commands(catalogue, stripe, epoch, held);
        steps.extend(commands.into_iter().map(|it| CheckStep::Propose(Box::new(it))));
    }
    for command in check_commands(catalogue, volume.id.first_stripe(), epoch, held.whole()) {
        steps.push(CheckStep::Propose(Box::new(command.clone())));
        let Command::Snapshot(SnapshotChange::Checked { found, lost, .. }) = command else {
            continue;
        };
        let name = &volume.name;
        if !lost.is_empty() {
            let names =
                Vec::from_iter(lost.iter().take(NAMED_MAX).map(|id| name_of(catalogue, *id)));
            let more = if lost.len() > NAMED_MAX { " and others" } else { "" };
            steps.push(CheckStep::Record(format!(
                "volume {name}: the recovered replicas do not have these snapshots, which are no \
                 longer listed: {}{more}",
                names.join(", ")
            )));
        }
        if !found.is_empty() {
            let event =
                format!("volume {name}: snapshots restored from its replicas: {}", found.len());
            steps.push(CheckStep::Record(event));
        }
    }
    steps
}

fn name_of(catalogue: &Catalogue, snapshot: SnapshotId) -> String {
    let name = catalogue.snapshot(snapshot).and_then(|it| it.label.name.as_ref());
    name.map_or_else(|| snapshot.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, attached_volume, copy, one_volume, take_snapshot};
    use holdfast_types::Lsn;
    use holdfast_wire::snapshot::SnapshotReport;

    #[test]
    fn a_maintenance_engine_prefers_a_fit_voter_and_then_this_node() {
        let node = |n| copy(n).node;
        let choose = |catalogue: &Catalogue, running: &[u128], unfit| {
            let fitness = |it| Some(if it == node(unfit) { Fitness::Unfit } else { Fitness::Fit });
            let running = Vec::from_iter(running.iter().copied().map(node));
            engine_node(catalogue, catalogue.volume(VOLUME).unwrap(), node(2), &running, fitness)
        };
        assert_eq!(choose(&one_volume(), &[1, 2, 3], 0), node(2));
        assert_eq!(choose(&one_volume(), &[2, 3], 2), node(3));
        assert_eq!(choose(&attached_volume(), &[1, 2, 3], 1), node(1));
    }

    #[test]
    fn a_lost_snapshot_is_reported_after_the_catalogue_has_dropped_it() {
        let mut catalogue = one_volume();
        take_snapshot(&mut catalogue, 1, Some("a"));
        let (volume, held) =
            (catalogue.volume(VOLUME).unwrap(), HeldSnapshots::of(vec![Vec::new()]));
        let [command] =
            check_commands(&catalogue, VOLUME.first_stripe(), Epoch::ZERO, &[]).try_into().unwrap();
        let event = "volume demo: the recovered replicas do not have these snapshots, which are no \
                     longer listed: a";
        assert_eq!(
            check_steps(&catalogue, volume, Epoch::ZERO, &held),
            [CheckStep::Propose(Box::new(command)), CheckStep::Record(event.to_owned())]
        );
        assert_eq!(markers_step(volume, &held), MarkersStep::Delete(Vec::new()));
    }

    #[test]
    fn a_revert_needs_its_snapshot_and_is_logged_once() {
        let (catalogue, id) = (one_volume(), SnapshotId::from_u128(1));
        let volume = catalogue.volume(VOLUME).unwrap();
        let report = SnapshotReport {
            id,
            lsn: Lsn::new(1),
            history: volume.lowest_stripe().history,
            blocks: 1,
            label: Vec::new(),
            parent: None,
            applied: true,
        };
        let once = || vec![RevertStep::Revert(id)];
        for (held, unfinished, expected) in [
            (vec![], vec![], None),
            (vec![report.clone()], vec![], Some(once())),
            (vec![report], once(), Some(once())),
        ] {
            assert_eq!(revert_steps(id, &HeldSnapshots::of(vec![held]), unfinished), expected);
        }
    }

    #[test]
    fn a_revert_is_abandoned_only_for_lack_of_space_and_before_it_must_finish() {
        let catalogue = one_volume();
        let volume = catalogue.volume(VOLUME).unwrap();
        for (taken, has_markers, expected) in [
            (Ok(()), false, Some(true)),
            (Err(StepError::NoSpace), false, Some(false)),
            (Err(StepError::NoSpace), true, None),
            (Err(StepError::NoCurrentReplica), false, None),
        ] {
            let must_finish = depends_on_markers(volume, &taken) && has_markers;
            assert_eq!(outcome(taken, must_finish).ok(), expected);
        }
    }
}
