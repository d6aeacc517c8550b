//! Judges what is left of a volume: whether anything is lost, from which replica it could go on, and what
//! would be missing then. Decides; asks nobody.

use crate::peer::{LogEnd, QueryError, SurvivingState};
use holdfast_meta::ReplicaMember;
use holdfast_types::Lsn;

/// One replica of a volume, and what its node says that there is in it.
#[derive(Clone, Debug)]
pub(super) struct SurvivingReplica {
    pub(super) at: ReplicaMember,
    /// The name of its node.
    pub(super) node: String,
    pub(super) voter: bool,
    /// Whether the volume's replica set lists it, as a member or as a learner.
    pub(super) listed: bool,
    pub(super) found: Result<SurvivingState, QueryError>,
}

impl SurvivingReplica {
    /// The record that the volume would go on after, if it can from here.
    fn recoverable(&self) -> Option<LogEnd> {
        let usable = self.found.as_ref().ok().filter(|found| !found.mixed);
        usable.map(|found| found.recoverable)
    }

    /// Whether its log says what was committed.
    fn is_authoritative(&self) -> bool {
        self.found.as_ref().is_ok_and(|found| !found.mixed && !found.damaged)
    }
}

/// Whether the replicas that are left have all that was committed, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LossVerdict {
    /// They have: any engine finds it.
    Intact(String),
    /// They may lack something, and no engine can serve.
    Lost(String),
}

impl LossVerdict {
    /// In one sentence.
    pub(super) fn reason(&self) -> &str {
        match self {
            Self::Intact(reason) | Self::Lost(reason) => reason,
        }
    }
}

/// What was committed is on a majority of the members. So many of them as meet every majority know it.
pub(super) fn assess(copies: &[SurvivingReplica]) -> LossVerdict {
    let voters = copies.iter().filter(|copy| copy.voter);
    let (of, left) =
        (voters.clone().count(), voters.filter(|copy| copy.is_authoritative()).count());
    let needed = of - of / 2;
    let said = format!("{left} of {of} voting replicas can confirm which writes were committed");
    match left >= needed {
        true => LossVerdict::Intact(format!("{said}, and {needed} are enough: nothing is lost")),
        false => LossVerdict::Lost(format!("{said}, but {needed} are needed")),
    }
}

/// The replica that goes furthest, by what makes one log better than another; of equals the first.
pub(super) fn best(copies: &[SurvivingReplica]) -> Option<&SurvivingReplica> {
    let usable = copies.iter().rev().filter(|copy| copy.recoverable().is_some());
    usable.max_by_key(|copy| copy.recoverable())
}

/// What would be lost when the volume goes on from `copy`, in one sentence; none when it cannot.
pub(super) fn loss(copy: &SurvivingReplica, copies: &[SurvivingReplica]) -> Option<String> {
    let stays = copy.recoverable()?;
    let after = |lsn: Lsn| format!("records {} to {lsn}", stays.lsn.next());
    // An unlisted replica may be of a history that was given up, whose LSNs are not comparable.
    let history = copy.found.as_ref().ok()?.history;
    let all = copies.iter().filter_map(|other| other.found.as_ref().ok());
    let commits = all.filter(|found| found.history == history).map(|found| found.commit);
    let committed = commits.max().filter(|lsn| *lsn > stays.lsn);
    let mut lost = Vec::new();
    if let Some(committed) = committed {
        lost.push(format!("{}, which were committed", after(committed)));
    }
    if let Some(better) = best(copies).filter(|better| better.recoverable() > Some(stays)) {
        let end = better.recoverable().unwrap_or_default();
        lost.push(format!(
            "the writes that the replica on {} holds up to record {} of epoch {}",
            better.node, end.lsn, end.epoch
        ));
    }
    // However much the others acknowledged while this one was away, nobody is left who knows.
    let unknown = "an unknown number of writes, at worst all since this replica last had contact with the others";
    Some(match lost.is_empty() {
        true => unknown.to_owned(),
        false => format!("{}; in addition, {unknown}", lost.join(", and ")),
    })
}

/// The replica that somebody means by its id or the name of its node.
pub(super) fn named<'a>(
    copies: &'a [SurvivingReplica],
    text: &str,
) -> Result<&'a SurvivingReplica, String> {
    let by_id = |copy: &&SurvivingReplica| copy.at.replica.to_string() == text;
    if let Some(copy) = copies.iter().find(by_id) {
        return Ok(copy);
    }
    let on_node: Vec<&SurvivingReplica> = copies.iter().filter(|copy| copy.node == text).collect();
    match on_node.as_slice() {
        [copy] => Ok(copy),
        [] => Err(format!("the volume has no replica {text}, by id or by node name")),
        _ => Err(format!("the volume has several replicas on {text}: name one by its id")),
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
        SurvivingReplica { at, node: format!("node{n}"), voter, listed: true, found }
    }

    /// So many members, of which the first few answer.
    fn left(of: u128, answer: u128) -> bool {
        let voter = |n| copy(n, true, (n <= answer).then(|| remains(1, 5, 5)));
        let copies: Vec<SurvivingReplica> =
            (1..=of).map(voter).chain([copy(9, false, Some(remains(1, 5, 5)))]).collect();
        matches!(assess(&copies), LossVerdict::Intact(_))
    }

    #[test]
    fn nothing_is_lost_while_those_that_are_left_meet_every_majority() {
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
    fn the_best_has_the_latest_epoch_and_then_the_latest_record() {
        let longer = copy(1, true, Some(remains(2, 90, 3)));
        let later = copy(2, false, Some(remains(3, 40, 3)));
        // Of a damaged log no more than is known to be committed stays.
        let damaged =
            SurvivingState { recoverable: end(3, 39), damaged: true, ..remains(3, 99, 39) };
        let damaged = copy(3, true, Some(damaged));
        let mixed = copy(4, true, Some(SurvivingState { mixed: true, ..remains(4, 99, 3) }));
        let away = copy(5, true, None);
        let all = [longer.clone(), later, damaged, mixed.clone(), away.clone()];
        assert_eq!(best(&all).unwrap().node, "node2");
        let equal = [copy(6, true, longer.found.clone().ok()), longer];
        assert_eq!(best(&equal).unwrap().node, "node6", "the first of equals");
        assert!(best(&[mixed.clone(), away.clone()]).is_none());
        assert!(loss(&mixed, &all).is_none() && loss(&away, &all).is_none());
    }

    #[test]
    fn what_would_be_lost_is_said_as_far_as_it_is_known() {
        let ahead = copy(1, true, Some(remains(3, 50, 45)));
        let behind = copy(2, false, Some(remains(3, 40, 40)));
        let all = [ahead.clone(), behind.clone(), copy(3, true, None)];
        let said = loss(&ahead, &all).unwrap();
        assert!(said.starts_with("an unknown number of writes"), "{said}");
        let said = loss(&behind, &all).unwrap();
        assert!(said.contains("records 41 to 45, which were committed"), "{said}");
        assert!(
            said.contains("on node1 holds up to record 50 of epoch 3; in addition, an unknown"),
            "{said}"
        );
    }

    #[test]
    fn a_replica_is_named_by_its_id_or_by_its_node_alone() {
        let mut all = vec![copy(1, true, None), copy(2, true, None)];
        let id = all[1].at.replica.to_string();
        assert_eq!(named(&all, &id).unwrap().node, "node2");
        assert_eq!(named(&all, "node1").unwrap().at, all[0].at);
        assert!(named(&all, "node3").unwrap_err().contains("no replica node3"));
        all[1].node = "node1".to_owned();
        assert!(named(&all, "node1").unwrap_err().contains("several"));
    }
}
