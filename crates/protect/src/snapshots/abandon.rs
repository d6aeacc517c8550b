//! Abandons the snapshots of this node's failed requests, as soon as the metadata group answers.
//!
//! Another request may finish a named snapshot meanwhile. That snapshot stays, because the
//! catalogue applies [`SnapshotChange::Abandon`] only to provisional ones.

use super::{leftovers::LEFTOVER_AFTER, propose};
use holdfast_cluster::{
    Cluster,
    runner::{Controller, Next, Retry, Schedule},
};
use holdfast_meta::{Catalogue, ProposeError, Snapshot, SnapshotChange};
use holdfast_types::SnapshotId;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet, time::timeout};

/// The pause between proposals, which fail at once on a leader with a metadata fault.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Abandons provisional snapshots now, or in the background if the group does not answer.
pub(crate) async fn abandon(cluster: &Cluster, ids: Vec<SnapshotId>) {
    if is_unanswered(&propose(cluster, SnapshotChange::Abandon(ids.clone())).await) {
        cluster.unsettled_snapshots.add(ids);
    }
}

/// Settles the snapshots for which the group has not answered. The leader removes what a stopped node
/// has left.
pub struct Abandoner {
    cluster: Cluster,
    tasks: JoinSet<()>,
}

impl Abandoner {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, tasks: JoinSet::new() }
    }
}

impl Controller for Abandoner {
    fn schedule(&self) -> Schedule {
        Schedule::on_signal(&self.cluster.unsettled_snapshots.added)
    }

    async fn pass(&mut self) -> Next {
        while self.tasks.try_join_next().is_some() {}
        for ids in self.cluster.unsettled_snapshots.take() {
            let cluster = self.cluster.clone();
            self.tasks.spawn(async move {
                settle(&ids, cluster.meta.catalogue(), |change| propose(&cluster, change)).await;
            });
        }
        Next::Idle
    }
}

async fn settle<F: Future<Output = Result<(), ProposeError>>>(
    ids: &[SnapshotId],
    mut catalogues: watch::Receiver<Arc<Catalogue>>,
    propose: impl Fn(SnapshotChange) -> F,
) {
    let until_answered = || async {
        let mut retry = Retry::every(RETRY_INTERVAL);
        while is_unanswered(&propose(SnapshotChange::Abandon(ids.to_vec())).await) {
            retry.again().await;
        }
    };
    until_answered().await;
    // That command may have overtaken a `Begin` that is still on its way to the leader.
    let begun = catalogues
        .wait_for(|it| ids.iter().any(|id| it.snapshot(*id).is_some_and(Snapshot::is_provisional)));
    let was_overtaken = matches!(timeout(LEFTOVER_AFTER, begun).await, Ok(Ok(_)));
    if was_overtaken {
        until_answered().await;
    }
}

fn is_unanswered(result: &Result<(), ProposeError>) -> bool {
    matches!(result, Err(ProposeError::Unknown | ProposeError::Unavailable(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, copy, one_volume};
    use holdfast_meta::{Command, SnapshotLabel, SnapshotPart, SnapshotStage};
    use holdfast_types::Lsn;
    use std::{cell::RefCell, future::ready};

    const ID: SnapshotId = SnapshotId::from_u128(1);

    fn begin() -> SnapshotChange {
        let label = SnapshotLabel { name: "a".parse().ok(), ..SnapshotLabel::default() };
        let parts = vec![SnapshotPart { id: ID, volume: VOLUME, engine: copy(1).node }];
        SnapshotChange::Begin { label, parts }
    }

    /// Each step has the result of one proposal, and another change that is committed after it.
    async fn stage_after(
        steps: Vec<(Result<(), ProposeError>, Option<SnapshotChange>)>,
    ) -> SnapshotStage {
        let (sender, catalogues) = watch::channel(Arc::new(one_volume()));
        // The channel closes with the last step, which ends the wait for a late `Begin`.
        let steps: Vec<_> = steps.into_iter().zip(std::iter::repeat(sender)).collect();
        let steps = RefCell::new(steps.into_iter());
        let propose = |change: SnapshotChange| {
            let ((result, other), sender) = steps.borrow_mut().next().unwrap();
            let mut catalogue = Catalogue::clone(&sender.borrow());
            for change in result.is_ok().then_some(change).into_iter().chain(other) {
                catalogue.apply(&Command::Snapshot(change)).unwrap();
            }
            sender.send_replace(Arc::new(catalogue));
            ready(result)
        };
        settle(&[ID], catalogues.clone(), propose).await;
        catalogues.borrow().snapshot(ID).unwrap().stage
    }

    #[tokio::test]
    async fn an_intent_is_abandoned_when_the_group_answers_again() {
        let steps = vec![
            (Err(ProposeError::Unknown), Some(begin())),
            (Err(ProposeError::Unavailable(String::new())), None),
            (Ok(()), None),
        ];
        assert_eq!(stage_after(steps).await, SnapshotStage::Deleting);
    }

    #[tokio::test]
    async fn an_intent_that_is_committed_late_is_abandoned_too() {
        let steps = vec![(Ok(()), Some(begin())), (Ok(()), None)];
        assert_eq!(stage_after(steps).await, SnapshotStage::Deleting);
    }

    #[tokio::test]
    async fn a_snapshot_that_another_request_has_finished_stays() {
        let steps = vec![
            (Err(ProposeError::Unknown), Some(begin())),
            (Err(ProposeError::Unknown), Some(SnapshotChange::Finish(vec![(ID, Lsn::new(7))]))),
            (Ok(()), None),
        ];
        assert_eq!(stage_after(steps).await, SnapshotStage::Ready(Lsn::new(7)));
    }
}
