//! Classifies a replica from the nodes' reports. `docs/healing.md` has the same table.

use holdfast_api::types::{ReplicaState, VolumeState};
use holdfast_cluster::{
    NodeStates,
    peer::{MemberReport, ReplicaReport},
};
use holdfast_local::disks::ephemeral::is_wiped;
use holdfast_meta::{Catalogue, ReplicaMember, StripeRef};
use holdfast_types::Lsn;

/// A streaming replica that lags by at most this many records counts as in sync. It will soon catch
/// up even if the other replicas fail, and an engine would also accept it as a voter.
const LAG_RECORDS_MAX: u64 = 1024;

/// What the repair controller knows about a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// It streams from the volume's engine.
    InSync,
    /// No engine serves its volume, and it is intact.
    Idle,
    /// No engine serves its volume, and it is damaged or lacks committed writes.
    Outdated,
    /// Its node or the engine keeps trying to bring it in sync. The mark is absent if its node
    /// reports no progress at all, as releases before 0.6 do.
    Rebuilding(Option<ProgressMark>),
    /// It cannot keep up with the writes.
    Slow,
    /// Its node does not respond.
    Unreachable,
    /// Its node lacks its disk, or the disk lacks the replica.
    Missing,
    /// It exists on a working disk, but the engine has stopped retrying it.
    Abandoned,
    /// Its disk has failed, or was wiped.
    DiskFailed,
}

/// Changes whenever a replica makes progress: its last LSN, and its [`holdfast_cluster::peer::Vitals::rebuild_mark`].
pub(super) type ProgressMark = (Option<Lsn>, u64);

/// Whether a replica streams and is close to `commit`. Under load, the slowest replica always lags
/// by a few records.
pub(super) fn is_in_sync(member: &MemberReport, commit: Lsn) -> bool {
    member.state == ReplicaState::Streaming
        && commit.get().saturating_sub(member.matched.get()) <= LAG_RECORDS_MAX
}

pub(super) fn classify(
    states: &NodeStates,
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copy: &ReplicaMember,
) -> Finding {
    let Some(report) = states.report(copy.node) else { return Finding::Unreachable };
    let held = report.replica(copy.replica);
    match report.disks.iter().find(|it| it.disk == copy.disk) {
        None if is_wiped(catalogue, copy.disk.drive()) => return Finding::DiskFailed,
        None => return Finding::Missing,
        Some(disk) if disk.failure.is_some() => return Finding::DiskFailed,
        Some(_) if copy.ready && held.is_none() => return Finding::Missing,
        Some(_) => {}
    }
    let rebuilding = || {
        let mark = states.vitals(copy.node).map(|it| it.rebuild_mark(stripe.id));
        Finding::Rebuilding(mark.map(|mark| (held.map(|it| it.last), mark)))
    };
    let Some((member, commit)) = seen_by_engine(states, catalogue, stripe, copy) else {
        return match held.filter(|_| copy.ready) {
            None => rebuilding(),
            Some(held) if is_outdated(states, stripe, held) => Finding::Outdated,
            Some(_) => Finding::Idle,
        };
    };
    match member.state {
        ReplicaState::Streaming if is_in_sync(member, commit) => Finding::InSync,
        ReplicaState::Slow => Finding::Slow,
        ReplicaState::Lost => Finding::Abandoned,
        ReplicaState::Streaming
        | ReplicaState::Joining
        | ReplicaState::CatchingUp
        | ReplicaState::Down => rebuilding(),
        // No engine of this release reports these. Judging by progress deletes nothing.
        ReplicaState::AtRisk
        | ReplicaState::Idle
        | ReplicaState::Creating
        | ReplicaState::Suspect
        | ReplicaState::Deleting
        | ReplicaState::Unreachable
        | ReplicaState::Other(_) => rebuilding(),
    }
}

/// Whether a replica on a failed drive can still be read: its part is intact, or it streams from open files.
pub(super) fn is_at_risk(
    states: &NodeStates,
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copy: &ReplicaMember,
) -> bool {
    states.report(copy.node).is_some_and(|it| it.is_on_surviving_part(copy.replica))
        || seen_by_engine(states, catalogue, stripe, copy)
            .is_some_and(|(member, _)| member.state == ReplicaState::Streaming)
}

/// The replica and the commit LSN, according to the engine of the current epoch if it serves.
fn seen_by_engine<'a>(
    states: &'a NodeStates,
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copy: &ReplicaMember,
) -> Option<(&'a MemberReport, Lsn)> {
    let engine = states.report(catalogue.engine_node(stripe.volume)?)?.engine(stripe.id)?;
    let member = engine.members.iter().find(|it| it.replica == copy.replica)?;
    (engine.state == VolumeState::Serving && engine.epoch >= stripe.volume.epoch)
        .then_some((member, engine.commit))
}

fn is_outdated(states: &NodeStates, stripe: StripeRef<'_>, held: &ReplicaReport) -> bool {
    let voters = stripe.set.members.iter();
    let mut voters = voters.filter_map(|it| states.report(it.node)?.replica(it.replica));
    held.suspect || held.fetched > held.last || voters.any(|other| other.commit > held.last)
}
