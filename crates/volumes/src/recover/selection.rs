//! Selects the stripe that a report shows, and the stripes that one request recovers.

use super::{
    data_loss::{self, SurvivingReplica},
    survey::StripeSurvey,
};

/// The stripe whose replicas the operator chooses from. One without a usable replica precedes other
/// lost stripes, because their recovery would discard writes and leave the volume unusable.
pub(super) fn shown_stripe(stripes: &[StripeSurvey]) -> &StripeSurvey {
    let diverged = stripes.iter().find(|it| it.has_diverged());
    let lost = stripes.iter().filter(|it| it.is_lost());
    let worst = lost.min_by_key(|it| data_loss::best(&it.copies).is_some());
    diverged.or(worst).unwrap_or(&stripes[0])
}

/// The replicas of lost stripes that `from` names. The operator has seen only the replicas of the
/// shown stripe, so a node's name applies to another stripe only if that has no better survivor.
pub(super) fn survivors<'a>(
    stripes: &'a [StripeSurvey],
    from: &str,
) -> Vec<(&'a StripeSurvey, &'a SurvivingReplica)> {
    let (shown, mut kept) = (shown_stripe(stripes).record.id, Vec::new());
    for stripe in stripes.iter().filter(|it| it.is_lost()) {
        let Ok(copy) = data_loss::named(&stripe.copies, from) else { continue };
        let best = data_loss::best(&stripe.copies);
        if stripe.record.id == shown {
            // If this stripe fails, no other has changed yet.
            kept.insert(0, (stripe, copy));
        } else if copy.at.replica.to_string() == from
            || best.is_some_and(|best| best.recoverable() == copy.recoverable())
        {
            kept.push((stripe, copy));
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recover::data_loss::LossVerdict;
    use holdfast_cluster::peer::{LogEnd, QueryError, SurvivingState};
    use holdfast_meta::{ReplicaMember, ReplicaSet, Stripe};
    use holdfast_types::{DiskId, Epoch, Generation, HistoryId, Lsn, NodeId, ReplicaId, StripeId};
    use std::collections::BTreeMap;

    /// A lost stripe whose replicas on `node1` and `node2` end at these LSNs, or do not answer.
    fn lost(id: u128, ends: [Option<u64>; 2]) -> StripeSurvey {
        let (history, epoch) = (HistoryId::from_u128(1), Epoch::new(1));
        let state = |lsn: Lsn| {
            let (last, commit) = (LogEnd { epoch, lsn }, lsn);
            SurvivingState {
                history,
                last,
                recoverable: last,
                commit,
                damaged: false,
                mixed: false,
            }
        };
        let copies = (1_u128..).zip(ends).map(|(n, end)| SurvivingReplica {
            at: ReplicaMember {
                replica: ReplicaId::from_u128(10 * id + n),
                node: NodeId::from_u128(n),
                disk: DiskId::from_u128(n),
                ready: true,
            },
            node: format!("node{n}"),
            voter: false,
            listed: true,
            found: end.map(Lsn::new).map(state).ok_or(QueryError::ShuttingDown),
            doubt: None,
        });
        let record = Stripe {
            given_up: None,
            id: StripeId::from_u128(id),
            history,
            set: ReplicaSet { generation: Generation::new(1), members: vec![], learners: vec![] },
            min_replicas: 1,
            unconfirmed: None,
            confirmed_rank: None,
            doubts: BTreeMap::new(),
            replica_moves: BTreeMap::new(),
        };
        let verdict = LossVerdict::Lost(String::new());
        StripeSurvey { record, epoch, verdict, copies: copies.collect(), was_served: true }
    }

    fn chosen(stripes: &[StripeSurvey], from: &str) -> Vec<ReplicaId> {
        survivors(stripes, from).iter().map(|(_, copy)| copy.at.replica).collect()
    }

    #[test]
    fn a_node_is_not_chosen_for_an_unseen_stripe_that_has_a_better_survivor() {
        let stripes = [
            lost(1, [Some(8), Some(5)]),
            lost(2, [Some(3), Some(9)]),
            lost(3, [Some(4), Some(4)]),
            lost(4, [None, Some(4)]),
        ];
        assert_eq!(chosen(&stripes, "node1"), [11, 31].map(ReplicaId::from_u128));
        assert_eq!(chosen(&stripes, "node2"), [12, 22, 32, 42].map(ReplicaId::from_u128));
        let stale = ReplicaId::from_u128(21);
        assert_eq!(chosen(&stripes, &stale.to_string()), [stale]);
    }

    #[test]
    fn a_stripe_without_a_survivor_is_shown_and_tried_first() {
        let stripes = [lost(1, [Some(8), None]), lost(2, [None, None])];
        assert_eq!(shown_stripe(&stripes).record.id, stripes[1].record.id);
        assert_eq!(chosen(&stripes, "node1"), [21, 11].map(ReplicaId::from_u128));
    }
}
