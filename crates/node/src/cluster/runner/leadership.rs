//! Tells the runner whether this node leads the metadata group.

use holdfast_meta::MetaGroup;
use holdfast_types::NodeId;
use tokio::sync::watch;

/// A handle for a [`Schedule`](super::Schedule). Only the runner can read it.
#[derive(Clone)]
pub(crate) struct Leadership {
    /// The Raft term in which this node leads.
    term: watch::Receiver<Option<u64>>,
    reported: Option<u64>,
}

impl Leadership {
    /// One task follows the group's status, which changes with every commit, so that the controllers
    /// wake only for an election.
    pub(crate) fn follow(meta: &MetaGroup, me: NodeId) -> Self {
        let (mut status, (term, leadership)) = (meta.watch_status(), Self::channel());
        tokio::spawn(async move {
            loop {
                let led = {
                    let status = status.borrow_and_update();
                    (status.leader == Some(me)).then_some(status.term)
                };
                term.send_if_modified(|held| std::mem::replace(held, led) != led);
                if status.changed().await.is_err() {
                    return;
                }
            }
        });
        leadership
    }

    pub(super) fn channel() -> (watch::Sender<Option<u64>>, Self) {
        let (sender, term) = watch::channel(None);
        (sender, Self { term, reported: None })
    }

    /// Returns whether this node leads, if that is news. Another term is a loss and then an election,
    /// because another node may have led in between.
    pub(super) fn take_change(&mut self) -> Option<bool> {
        let term = *self.term.borrow_and_update();
        if term == self.reported {
            return None;
        }
        self.reported = term.filter(|_| self.reported.is_none());
        Some(self.reported.is_some())
    }

    pub(super) async fn changed(&mut self) {
        if self.term.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
