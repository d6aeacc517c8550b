//! Detects that the group has continued without entries that this node has applied (ADR 0102).
//!
//! That happens if a voter is restored from an image and forms a majority with a lagging one, while
//! all that know better are away. Raft takes committed entries as equal without comparing them, so
//! this node's catalogue would differ from the others' for ever.

use super::inner::GroupInner;
use crate::raft::{LogId, Types};
use holdfast_io::crashsafe;
use openraft::RaftLogReader as _;
use openraft::raft::AppendEntriesRequest;

impl GroupInner {
    /// Whether a current leader has another entry at an index that this node has applied.
    pub(super) async fn contradicts_applied(&self, append: &AppendEntriesRequest<Types>) -> bool {
        let metrics = self.metrics();
        // A superseded leader may still hold entries that were never committed.
        let is_current = append.vote >= metrics.vote;
        let Some(applied) = metrics.last_applied.filter(|_| is_current) else { return false };
        // Logs that share an entry share all earlier ones, so the highest index decides.
        let ids = append.prev_log_id.into_iter().chain(append.entries.iter().map(|it| it.log_id));
        let theirs: Option<LogId> = ids.take_while(|id| id.index <= applied.index).last();
        let Some(theirs) = theirs.filter(|theirs| *theirs != applied) else { return false };
        let own = self.log.clone().try_get_log_entries(theirs.index..=theirs.index).await;
        match own.as_deref() {
            Ok([own]) => own.log_id != theirs,
            _ => theirs > applied,
        }
    }

    /// Saves this node's catalogue, and then has the node rejoin its group with an empty log, as it
    /// would join a recovered one.
    pub(super) async fn leave_fork(&self) {
        let Some(export) = self.export(String::new()) else { return };
        let path = self.shared.config.dir.join(format!("diverged-{}.json", export.log_index));
        let file = path.clone();
        let save = move || crashsafe::atomic_write(&file, export.to_text().as_bytes());
        // The leader repeats its request, so a failure here is retried.
        match tokio::task::spawn_blocking(save).await.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(()) => {
                tracing::error!(
                    export = %path.display(),
                    "the metadata group has lost changes that this node has applied, as after \
                     another voter was restored from an image; this node has saved its catalogue, \
                     and rejoins the group"
                );
                self.shared.later.send_replace(Some(*self.shared.incarnation.borrow()));
            }
            Err(error) => tracing::error!(%error, "cannot save this node's diverged catalogue"),
        }
    }
}
