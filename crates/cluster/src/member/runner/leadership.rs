//! Tells the runner whether this node leads the metadata group.

use holdfast_meta::{MetaGroup, MetaStatus};
use holdfast_types::NodeId;
use std::sync::Arc;
use tokio::sync::watch;

/// A handle for a [`Schedule`](super::Schedule). Only the runner can read it.
#[derive(Clone)]
pub struct Leadership {
    /// Reads the Raft term in which this node leads. It never lags behind the group's status.
    term: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    changes: watch::Receiver<Option<u64>>,
    reported: Option<u64>,
}

impl Leadership {
    /// One task follows the group's status, which changes with every commit, so that the controllers
    /// wake only for an election.
    pub(crate) fn follow(meta: &MetaGroup, me: NodeId) -> Self {
        let led = move |status: &MetaStatus| (status.leader == Some(me)).then_some(status.term);
        let (mut status, (sender, changes)) = (meta.watch_status(), watch::channel(None));
        let current = status.clone();
        tokio::spawn(async move {
            loop {
                let term = led(&status.borrow_and_update());
                sender.send_if_modified(|held| std::mem::replace(held, term) != term);
                if status.changed().await.is_err() {
                    return;
                }
            }
        });
        Self { term: Arc::new(move || led(&current.borrow())), changes, reported: None }
    }

    #[cfg(test)]
    pub(super) fn channel() -> (watch::Sender<Option<u64>>, Self) {
        let (sender, changes) = watch::channel(None);
        let current = changes.clone();
        (sender, Self { term: Arc::new(move || *current.borrow()), changes, reported: None })
    }

    /// Returns whether this node leads, if that is news. Another term is a loss and then an election,
    /// because another node may have led in between.
    pub(super) fn take_change(&mut self) -> Option<bool> {
        let term = (self.term)();
        if term == self.reported {
            return None;
        }
        self.reported = term.filter(|_| self.reported.is_none());
        Some(self.reported.is_some())
    }

    pub(super) async fn changed(&mut self) {
        if self.changes.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
