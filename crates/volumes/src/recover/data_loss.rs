//! Assesses a volume's surviving replicas: whether data may be lost, which replica to recover from,
//! and which writes that would lose. This module performs no I/O.

use holdfast_cluster::peer::{LogEnd, QueryError, SurvivingState};
use holdfast_meta::{Catalogue, Doubt, ReplicaMember, StripeRef};
use holdfast_types::Lsn;

/// A replica and the state that its node reports for it.
#[derive(Clone, Debug)]
pub(super) struct SurvivingReplica {
    pub(super) at: ReplicaMember,
    /// The name of the replica's node.
    pub(super) node: String,
    pub(super) voter: bool,
    /// Whether the volume's replica set lists this replica, as a member or as a learner.
    pub(super) listed: bool,
    pub(super) found: Result<SurvivingState, QueryError>,
    pub(super) doubt: Option<Doubt>,
}

impl SurvivingReplica {
    /// The last record that a recovery from this replica would keep, or `None` if it is unusable.
    pub(super) fn recoverable(&self) -> Option<LogEnd> {
        let found = self.found.as_ref().ok()?;
        // A rebuild that has not stored any record yet leaves an empty replica, even of a clone.
        let is_blank = !self.voter && found.recoverable.lsn == Lsn::ZERO;
        (!found.mixed && !is_blank).then_some(found.recoverable)
    }

    /// Compares the replica with the bounds of a catalogue that was read before its state.
    pub(super) fn find_doubt(&self, catalogue: &Catalogue, stripe: StripeRef<'_>) -> Option<Doubt> {
        let found = self.found.as_ref().ok().filter(|it| it.history == stripe.history);
        let is_rolled_back = |lsn| catalogue.bounds(stripe).is_rolled_back(self.at.replica, lsn);
        match (stripe.doubts.get(&self.at.replica), found) {
            (Some(doubt), _) => Some(*doubt),
            (None, Some(it)) if catalogue.was_overwritten(stripe, it.last.epoch, it.commit) => {
                Some(Doubt::Diverged)
            }
            (None, Some(it)) if !it.damaged && is_rolled_back(it.last.lsn) => {
                Some(Doubt::RolledBack)
            }
            (None, _) => None,
        }
    }

    pub(super) fn has_diverged(&self) -> bool {
        self.doubt == Some(Doubt::Diverged)
    }

    /// Whether the replica's log is reliable evidence of which records were committed.
    fn is_authoritative(&self) -> bool {
        self.found.as_ref().is_ok_and(|found| !found.mixed && !found.damaged)
    }
}

/// Whether the surviving replicas hold every committed record, with an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LossVerdict {
    /// Every committed record survives, and a new engine will find it.
    Intact(String),
    /// Committed records may be missing, so no engine can serve the volume.
    Lost(String),
}

impl LossVerdict {
    /// Explains the verdict in one sentence.
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Intact(reason) | Self::Lost(reason) => reason,
        }
    }
}

/// Decides whether data may be lost. Every committed record is on a majority of the voters, so
/// nothing is lost if the intact voters intersect every majority.
pub(super) fn assess(copies: &[SurvivingReplica]) -> LossVerdict {
    let voters = copies.iter().filter(|copy| copy.voter);
    let (of, left) =
        (voters.clone().count(), voters.filter(|copy| copy.is_authoritative()).count());
    let needed = of - of / 2;
    let summary = format!("{left} of {of} voting replicas can confirm which writes were committed");
    match left >= needed {
        true => LossVerdict::Intact(format!("{summary}, and {needed} are enough: nothing is lost")),
        false => LossVerdict::Lost(format!("{summary}, but {needed} are needed")),
    }
}

/// Returns why a rollback keeps engines from serving the volume, if it does. The rules are those by
/// which an engine chooses the best log.
pub(super) fn rollback(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copies: &[SurvivingReplica],
) -> Option<String> {
    let nodes_with = |doubt| {
        let doubted = copies.iter().filter(|copy| copy.doubt == Some(doubt));
        doubted.map(|copy| copy.node.as_str()).collect::<Vec<_>>().join(", ")
    };
    if copies.iter().any(SurvivingReplica::has_diverged) {
        return Some(format!(
            "its histories have diverged after a rollback: the replica on {} has acknowledged \
             writes that the others lack{}",
            nodes_with(Doubt::Diverged),
            idle_history(catalogue, stripe, copies).unwrap_or_default()
        ));
    }
    if stripe.has_doubt(Doubt::Diverged) {
        return Some(
            "its histories had diverged, and the replica with the other one is gone".into(),
        );
    }
    let (bounds, voters) = (catalogue.bounds(stripe), || copies.iter().filter(|copy| copy.voter));
    let intact = || voters().filter(|copy| copy.is_authoritative());
    let are_enough = |count: usize| 2 * count >= voters().count();
    if !are_enough(intact().count()) {
        return None;
    }
    let mut ends = intact().filter_map(SurvivingReplica::recoverable);
    if !ends.any(|end| bounds.is_reached_by(end.epoch, end.lsn)) {
        return Some(format!(
            "writes up to LSN {} were acknowledged, but the reachable voting replicas were rolled \
             back or lag behind, and none has them all",
            bounds.commit.1
        ));
    }
    let is_decided = voters().all(|copy| copy.found.is_ok())
        || are_enough(intact().filter(|copy| copy.doubt.is_none()).count());
    (!is_decided).then(|| {
        format!(
            "the replica on {} was rolled back, so only the unreachable replicas can confirm which \
             writes were committed",
            nodes_with(Doubt::RolledBack)
        )
    })
}

/// A clause for the verdict, if the current history has only started engines since the other one ended.
fn idle_history(
    catalogue: &Catalogue,
    stripe: StripeRef<'_>,
    copies: &[SurvivingReplica],
) -> Option<String> {
    let ends = copies.iter().filter(|it| !it.has_diverged()).map(|copy| {
        let found = copy.found.as_ref().ok()?;
        (copy.is_authoritative() && found.history == stripe.history).then_some(found.last)
    });
    let end = ends.collect::<Option<Vec<_>>>()?.into_iter().max()?;
    let other = copies.iter().find(|it| it.has_diverged())?;
    let span = catalogue.idle_since(stripe, other.at.replica, (end.epoch, end.lsn))?;
    // The engines of the other stripes may have logged writes.
    let scope = if stripe.volume.id.is_striped() { " to this stripe" } else { "" };
    Some(format!(
        "; the others have logged no write{scope} since they continued at LSN {}",
        span.first
    ))
}

/// Returns the usable replica with the highest recoverable (epoch, LSN). The first one wins a tie.
pub(super) fn best(copies: &[SurvivingReplica]) -> Option<&SurvivingReplica> {
    let usable = copies.iter().rev().filter(|copy| copy.recoverable().is_some());
    usable.max_by_key(|copy| copy.recoverable())
}

/// Describes in one sentence what a recovery from `copy` would lose, or `None` if it is unusable.
pub(super) fn loss(copy: &SurvivingReplica, copies: &[SurvivingReplica]) -> Option<String> {
    let recovered_end = copy.recoverable()?;
    if copies.iter().any(SurvivingReplica::has_diverged) {
        return Some(loss_by_choice(copy, copies));
    }
    let after = |lsn: Lsn| format!("records {} to {lsn}", recovered_end.lsn.next());
    // An unlisted replica may belong to an abandoned history, whose LSNs are not comparable.
    let history = copy.found.as_ref().ok()?.history;
    let all = copies.iter().filter_map(|other| other.found.as_ref().ok());
    let commits = all.filter(|found| found.history == history).map(|found| found.commit);
    let committed = commits.max().filter(|lsn| *lsn > recovered_end.lsn);
    let mut lost = Vec::new();
    if let Some(committed) = committed {
        lost.push(format!("{}, which were committed", after(committed)));
    }
    if let Some(better) = best(copies).filter(|better| better.recoverable() > Some(recovered_end)) {
        let end = better.recoverable().unwrap_or_default();
        lost.push(format!(
            "the writes that the replica on {} holds up to record {} of epoch {}",
            better.node, end.lsn, end.epoch
        ));
    }
    if copy.found.as_ref().is_ok_and(|found| found.damaged) {
        lost.push("any block that the lost part of its log had begun to overwrite".to_owned());
    }
    // No survivor knows how many writes the others acknowledged while this replica was offline.
    let unknown = "an unknown number of writes, at worst all since this replica last had contact with the others";
    Some(match lost.is_empty() {
        true => unknown.to_owned(),
        false => format!("{}; in addition, {unknown}", lost.join(", and ")),
    })
}

/// Describes what a recovery from `copy` would lose of both histories.
fn loss_by_choice(copy: &SurvivingReplica, copies: &[SurvivingReplica]) -> String {
    let has_more = |other: &&SurvivingReplica| {
        other.has_diverged() != copy.has_diverged() || other.recoverable() > copy.recoverable()
    };
    let (known, unknown): (Vec<_>, Vec<_>) =
        copies.iter().partition(|other| other.found.is_ok() || other.has_diverged());
    let known = known.into_iter().filter(has_more).map(|other| other.node.clone());
    let unknown = unknown.into_iter().map(|other| format!("{} (unreachable)", other.node));
    let nodes: Vec<_> = known.chain(unknown).collect();
    match nodes.is_empty() {
        true => "the acknowledged writes of the other history".to_owned(),
        false => format!("any acknowledged writes that are only on {}", nodes.join(", ")),
    }
}

/// A text that does not identify exactly one replica.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadReplicaName {
    #[error("the volume has no replica {0}, by id or by node name")]
    Unknown(String),
    #[error("the volume has several replicas on {0}: name one by its id")]
    Ambiguous(String),
}

/// Finds a replica by its id or by the name of its node.
pub(super) fn named<'a>(
    copies: &'a [SurvivingReplica],
    text: &str,
) -> Result<&'a SurvivingReplica, BadReplicaName> {
    let by_id = |copy: &&SurvivingReplica| copy.at.replica.to_string() == text;
    if let Some(copy) = copies.iter().find(by_id) {
        return Ok(copy);
    }
    let on_node: Vec<&SurvivingReplica> = copies.iter().filter(|copy| copy.node == text).collect();
    match on_node.as_slice() {
        [copy] => Ok(copy),
        [] => Err(BadReplicaName::Unknown(text.to_owned())),
        _ => Err(BadReplicaName::Ambiguous(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{DiskId, Epoch, HistoryId, NodeId, ReplicaId};

    fn end(epoch: u64, lsn: u64) -> LogEnd {
        LogEnd { epoch: Epoch::new(epoch), lsn: Lsn::new(lsn) }
    }

    fn remains(epoch: u64, lsn: u64, commit: u64) -> SurvivingState {
        let (last, commit) = (end(epoch, lsn), Lsn::new(commit));
        let history = HistoryId::from_u128(1);
        SurvivingState { history, last, recoverable: last, commit, damaged: false, mixed: false }
    }

    fn copy(n: u128, voter: bool, found: Option<SurvivingState>) -> SurvivingReplica {
        let found = found.ok_or_else(|| QueryError::Failed("away".to_owned()));
        let (node, disk) = (NodeId::from_u128(n), DiskId::from_u128(n));
        let at = ReplicaMember { replica: ReplicaId::from_u128(n), node, disk, ready: true };
        SurvivingReplica { at, node: format!("node{n}"), voter, listed: true, found, doubt: None }
    }

    /// Whether a volume with `of` voters is intact when only `answer` of them respond.
    fn left(of: u128, answer: u128) -> bool {
        let voter = |n| copy(n, true, (n <= answer).then(|| remains(1, 5, 5)));
        let copies: Vec<SurvivingReplica> =
            (1..=of).map(voter).chain([copy(9, false, Some(remains(1, 5, 5)))]).collect();
        matches!(assess(&copies), LossVerdict::Intact(_))
    }

    #[test]
    fn nothing_is_lost_while_the_survivors_intersect_every_majority() {
        for (of, needed) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (7, 4)] {
            assert!(left(of, needed) && !left(of, needed - 1), "{needed} of {of}");
        }
        let whole = remains(1, 5, 5);
        for bad in
            [SurvivingState { damaged: true, ..whole }, SurvivingState { mixed: true, ..whole }]
        {
            let copies =
                [copy(1, true, Some(whole)), copy(2, true, Some(bad)), copy(3, true, None)];
            let LossVerdict::Lost(reason) = assess(&copies) else { panic!("{bad:?}") };
            assert_eq!(
                reason,
                "1 of 3 voting replicas can confirm which writes were committed, but 2 are needed"
            );
        }
    }

    #[test]
    fn the_best_replica_has_the_highest_epoch_and_then_the_highest_lsn() {
        let longer = copy(1, true, Some(remains(2, 90, 3)));
        let later = copy(2, false, Some(remains(3, 40, 3)));
        // A damaged log keeps only the records that are known to be committed.
        let damaged =
            SurvivingState { recoverable: end(3, 39), damaged: true, ..remains(3, 99, 39) };
        let damaged = copy(3, true, Some(damaged));
        let mixed = copy(4, true, Some(SurvivingState { mixed: true, ..remains(4, 99, 3) }));
        let away = copy(5, true, None);
        let all = [longer.clone(), later, damaged, mixed.clone(), away.clone()];
        assert_eq!(best(&all).unwrap().node, "node2");
        let equal = [copy(6, true, longer.found.clone().ok()), longer];
        assert_eq!(best(&equal).unwrap().node, "node6", "the first replica wins a tie");
        assert!(best(&[mixed.clone(), away.clone()]).is_none());
        assert!(loss(&mixed, &all).is_none() && loss(&away, &all).is_none());
    }

    #[test]
    fn a_rebuild_that_has_stored_no_record_cannot_be_recovered_from() {
        assert!(best(&[copy(1, false, Some(remains(0, 0, 0)))]).is_none());
        assert!(best(&[copy(1, true, Some(remains(0, 0, 0)))]).is_some());
    }

    #[test]
    fn the_loss_report_lists_the_records_known_to_be_missing() {
        let ahead = copy(1, true, Some(remains(3, 50, 45)));
        let behind = copy(2, false, Some(remains(3, 40, 40)));
        let all = [ahead.clone(), behind.clone(), copy(3, true, None)];
        let summary = loss(&ahead, &all).unwrap();
        assert!(summary.starts_with("an unknown number of writes"), "{summary}");
        let summary = loss(&behind, &all).unwrap();
        assert!(summary.contains("records 41 to 45, which were committed"), "{summary}");
        assert!(
            summary.contains("on node1 holds up to record 50 of epoch 3; in addition, an unknown"),
            "{summary}"
        );
    }

    #[test]
    fn a_choice_also_loses_what_the_replica_lacks_of_its_own_history() {
        let mut all = [50, 40, 45]
            .map(|lsn: u64| copy(lsn.into(), true, Some(remains(3, lsn, lsn))))
            .to_vec();
        all[2].doubt = Some(Doubt::Diverged);
        assert!(loss(&all[0], &all).unwrap().ends_with("only on node45"));
        assert!(loss(&all[1], &all).unwrap().ends_with("only on node50, node45"));
        all.push(copy(4, true, None));
        assert!(loss(&all[0], &all).unwrap().ends_with("only on node45, node4 (unreachable)"));
    }

    #[test]
    fn a_replica_is_named_by_its_id_or_by_its_node_alone() {
        let mut all = vec![copy(1, true, None), copy(2, true, None)];
        let id = all[1].at.replica.to_string();
        assert_eq!(named(&all, &id).unwrap().node, "node2");
        assert_eq!(named(&all, "node1").unwrap().at, all[0].at);
        assert!(named(&all, "node3").unwrap_err().to_string().contains("no replica node3"));
        all[1].node = "node1".to_owned();
        assert!(named(&all, "node1").unwrap_err().to_string().contains("several"));
    }
}
