//! Decides what a node tells the metadata group about itself: that it takes over a name, how far its
//! logs have come, and what a rollback has lost (ADR 0102). This module performs no I/O.

use crate::peer::SurvivingState;
use holdfast_engine::runtime::EngineFindings;
use holdfast_meta::{
    Catalogue, Command, Doubt, FeatureLevel, Incarnation, MEMBERS_MAX, NewerReplica, NodeSpec,
    ProgressChange, SnapshotChange, StripeRef, Volume,
};
use holdfast_types::{Epoch, Lsn, NodeId, ReplicaId, SnapshotId, StripeId};
use std::collections::BTreeSet;

/// The reports in one command, which keeps it below the size limit with seven voters each.
const REPORTS_MAX: usize = 192;
/// The newer replicas in one command, which keeps it below the size limit.
const REPLICAS_MAX: usize = 512;
/// The same limit for replicas that were rolled back.
const MARKS_MAX: usize = 1024;

/// The node that has the name of the `new` one, and the commands that would free that name.
pub(super) fn name_release(
    catalogue: &Catalogue,
    new: &NodeSpec,
) -> Option<(NodeId, Vec<Command>)> {
    let old = catalogue.node_by_name(&new.name).filter(|old| old.id != new.id)?;
    let commands = catalogue.name_release(old, new.id);
    (!commands.is_empty()).then_some((old.id, commands))
}

/// Divides `items` among commands of at most `max` each. With `is_due`, there is at least one command.
fn batches<T: Clone>(
    items: &[T],
    max: usize,
    is_due: bool,
    change: impl Fn(Vec<T>) -> ProgressChange,
) -> Vec<Command> {
    let batches = items.chunks(max).chain((is_due && items.is_empty()).then_some(items));
    batches.map(|it| Command::Progress(change(it.to_vec()))).collect()
}

/// Records the progress that the catalogue lacks. The last record was made with the `earlier` one.
pub(super) fn progress_records(
    catalogue: &Catalogue,
    earlier: Option<&Catalogue>,
    (node, log_index): (NodeId, u64),
    findings: &EngineFindings,
) -> Vec<Command> {
    let news: Vec<_> =
        findings.progress.values().filter(|it| catalogue.is_news(it)).cloned().collect();
    let is_due = news.is_empty() && earlier.is_some_and(|it| has_new_duty(catalogue, it, node));
    batches(&news, REPORTS_MAX, is_due, |reports| ProgressChange::Record {
        node,
        log_index,
        reports,
    })
}

/// Whether a replica on `node` votes in another epoch or set than in the `earlier` catalogue. The
/// node then records its own log, so that an image from before that change is recognised.
fn has_new_duty(catalogue: &Catalogue, earlier: &Catalogue, node: NodeId) -> bool {
    let duty = |catalogue: &Catalogue, id: StripeId| {
        let stripe = catalogue.stripe(id)?;
        let votes = stripe.set.members.iter().any(|member| member.node == node);
        votes.then_some((stripe.volume.epoch, stripe.set.generation))
    };
    catalogue.changed_stripes(earlier).any(|id| duty(catalogue, id) > duty(earlier, id))
}

/// The node of a `replica` that has diverged, unless the catalogue has marked or dropped the replica.
pub(super) fn unmarked_divergence(stripe: StripeRef<'_>, replica: ReplicaId) -> Option<NodeId> {
    let copy = stripe.set.all().find(|copy| copy.replica == replica)?;
    stripe.doubted(Doubt::Diverged).all(|it| it != replica).then_some(copy.node)
}

/// Marks `replicas` as rolled back, if the cluster's `level` allows that.
pub(super) fn rollback_marks(
    level: FeatureLevel,
    replicas: &[(StripeId, ReplicaId)],
) -> Vec<Command> {
    if level < FeatureLevel::V8 {
        return Vec::new();
    }
    batches(replicas, MARKS_MAX, false, ProgressChange::RolledBack)
}

/// Reports the `newer` replicas. With `is_known`, the loss is reported even if there is none.
pub(super) fn outdated_reports(
    newer: &[NewerReplica],
    is_known: bool,
    incarnation: Incarnation,
    now_us: u64,
) -> Vec<Command> {
    let report = |replicas| ProgressChange::Outdated { incarnation, now_us, replicas };
    batches(newer, REPLICAS_MAX, is_known, report)
}

/// Gives the group back the commits that only the `own` former catalogue of `node` has, so that no
/// engine starts without them.
pub(super) fn lost_commits(catalogue: &Catalogue, own: &Catalogue, node: NodeId) -> Vec<Command> {
    if catalogue.feature_level() < FeatureLevel::V8 {
        return Vec::new();
    }
    let (mut lost, mut changes) = (Vec::new(), Vec::new());
    for stripe in catalogue.stripes() {
        // An engine on another node may have begun to serve.
        if catalogue.engine_node(stripe.volume).is_none_or(|it| it == node) {
            lost.extend(catalogue.lost_commit(own, stripe).map(|report| (stripe, report)));
        }
    }
    for batch in lost.chunks(REPLICAS_MAX / MEMBERS_MAX) {
        let (mut reports, mut voters) = (Vec::new(), Vec::new());
        for (stripe, report) in batch {
            let others = stripe.set.members.iter().filter(|it| it.node != node);
            voters.extend(others.map(|it| (stripe.id, it.replica)));
            reports.push(report.clone());
        }
        changes.push(ProgressChange::RolledBack(voters));
        changes.push(ProgressChange::Record { node, log_index: 0, reports });
    }
    changes.into_iter().map(Command::Progress).collect()
}

/// A replica that has missed an epoch may know a commit LSN, but hold other records below it.
pub(super) fn has_missed_epoch(catalogue: &Catalogue, stripe: StripeRef<'_>, last: Epoch) -> bool {
    last < catalogue.bounds(stripe).commit.0
}

/// Whether a replica that has `held` these snapshots in `state` lacks one that it must have taken.
pub(super) fn lacks_listed_snapshot(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    state: &SurvivingState,
    held: &BTreeSet<SnapshotId>,
) -> bool {
    let absent = catalogue.snapshots_of(stripe.volume.id).filter(|it| !held.contains(&it.id));
    let mut lsns = absent.filter_map(|it| it.lsn_on(stripe.id));
    lsns.any(|lsn| lsn != Lsn::ZERO && state.holds(stripe.history, lsn))
}

/// Cancels the volume's pending revert, if a replica has `seen` an epoch that was not granted.
pub(super) fn revert_cancellation(volume: &Volume, seen: Epoch) -> Option<Vec<Command>> {
    let (snapshot, epoch) = (volume.revert.filter(|_| volume.epoch < seen)?, volume.epoch);
    let end = SnapshotChange::EndRevert { volume: volume.id, epoch, snapshot, succeeded: false };
    // The check completes a revert that has reached only some stripes.
    Some([SnapshotChange::RequestCheck(volume.id), end].map(Command::Snapshot).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_marks_need_level_8_and_fit_their_commands() {
        let replica = (StripeId::default(), ReplicaId::default());
        for (level, replicas, commands) in [
            (FeatureLevel::V7, 1, 0),
            (FeatureLevel::V8, 0, 0),
            (FeatureLevel::V8, MARKS_MAX, 1),
            (FeatureLevel::V8, MARKS_MAX + 1, 2),
        ] {
            assert_eq!(rollback_marks(level, &vec![replica; replicas]).len(), commands);
        }
    }

    #[test]
    fn a_known_loss_is_reported_without_a_newer_replica() {
        for (is_known, commands) in [(false, 0), (true, 1)] {
            assert_eq!(outdated_reports(&[], is_known, Incarnation::FIRST, 1).len(), commands);
        }
    }
}
