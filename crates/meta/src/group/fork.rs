//! Detects that the group has continued without entries that this node has applied (ADR 0102).
//!
//! That happens if a voter is restored from an image and forms a majority with a lagging one, while
//! all that know better are away. Raft takes committed entries as equal without comparing them, so
//! this node's catalogue would differ from the others' for ever.

use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse, NodeAddress};
use super::observer::RESPONSE_MAX;
use crate::raft::{Entry, LogId, Types, Vote};
use crate::{Catalogue, CatalogueExport, FeatureLevel};
use holdfast_io::crashsafe;
use holdfast_types::NodeId;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, RaftLogReader as _};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How often a node checks that it has stayed in touch with one leader.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two attempts to compare the logs.
const COMPARE_RETRY: Duration = Duration::from_millis(200);

/// Whether `theirs` differs from this node's entry `last`, which is `mine` if the log still holds it.
/// Equal ids prove nothing, because restored voters can repeat a term.
fn is_other_entry(theirs: &Entry, last: LogId, mine: Option<&Entry>) -> bool {
    let request_of = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(proposal) => Some(proposal.request),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    theirs.log_id != last || mine.is_some_and(|mine| request_of(mine) != request_of(theirs))
}

/// Whether the leader of `vote` lacks the entry `last`, which its compacted log cannot show. Returns
/// `None` if only the log bound can tell. A compute node needs no proof, because a snapshot replaces
/// its state.
fn lacks_compacted(vote: Vote, last: LogId, is_compute: bool) -> Option<bool> {
    let is_older_leader = vote.leader_id < last.leader_id;
    (is_older_leader || is_compute).then_some(is_older_leader)
}

/// Only a node itself raises its log bound, so a lower one shows that entries were lost.
fn has_bound_fallen(node: NodeId, before: &Catalogue, now: &Catalogue) -> bool {
    now.node(node).is_some() && now.log_bound(node) < before.log_bound(node)
}

impl GroupInner {
    /// Compares a member's log with the leader's at its start, and whenever it has been out of touch.
    /// This finds what log ids cannot show, because restored voters can repeat a term.
    pub(super) async fn watch_for_fork(self: Arc<Self>) {
        self.await_stored_state().await;
        let mut known = self.export(String::new());
        loop {
            match self.check_for_fork(known.as_ref(), self.leader()).await {
                Some(true) => return,
                Some(false) => {
                    self.is_history_compared.send_replace(true);
                    known = self.state_before_interruption().await;
                }
                None if self.leader().is_none() => sleep(super::RETRY).await,
                None => sleep(COMPARE_RETRY).await,
            }
        }
    }

    /// Waits until the log that this node started with is known to belong to the group's history. Until
    /// then, its applied index says nothing about the leader's. Returns `false` on timeout.
    pub(super) async fn wait_history_compared(&self, until: Instant) -> bool {
        let mut compared = self.is_history_compared.subscribe();
        tokio::time::timeout_at(until, compared.wait_for(|it| *it)).await.is_ok()
    }

    /// Raft's first metrics do not include the stored state.
    pub(super) async fn await_stored_state(&self) {
        let stored = *self.applied.borrow();
        self.await_metrics(|it| it.last_applied.map_or(0, |at| at.index) >= stored).await;
    }

    /// Leaves the group if `leader` lacks an entry that led to `own`, and returns whether it did. Returns
    /// `None` if the caller must try again.
    pub(super) async fn check_for_fork(
        &self,
        own: Option<&CatalogueExport>,
        leader: Option<NodeAddress>,
    ) -> Option<bool> {
        match own.filter(|it| it.catalogue().feature_level() >= FeatureLevel::V8) {
            Some(own) if self.lacks_applied(leader?, own).await? => {
                self.leave_fork(own.clone()).await.then_some(true)
            }
            _ => Some(false),
        }
    }

    /// Waits until the leader changes or falls silent, or this process was paused.
    async fn state_before_interruption(&self) -> Option<CatalogueExport> {
        let vote = self.metrics().vote;
        loop {
            let (known, at) = (self.export(String::new()), Instant::now());
            sleep(WATCH_INTERVAL).await;
            let is_in_touch = self.leads() || self.shared.leader_contact.within(RESPONSE_MAX);
            if !is_in_touch || at.elapsed() > RESPONSE_MAX || self.metrics().vote != vote {
                return known;
            }
        }
    }

    /// Whether the group lacks an entry that led to `own`. Returns `None` if no leader answers.
    async fn lacks_applied(
        &self,
        (leader, address): NodeAddress,
        own: &CatalogueExport,
    ) -> Option<bool> {
        let Some(last) = own.state.last.filter(|_| leader != self.me()) else { return Some(false) };
        // The read point shows that the leader is current, so it must have every committed entry.
        let point = self.shared.ask(Some(leader), &address, GroupRequest::ReadPoint, RESPONSE_MAX);
        let Ok(GroupResponse::ReadPoint { index: committed }) = point.await else { return None };
        if committed < last.index {
            return Some(true);
        }
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let request = GroupRequest::Observe { next: last.index, version };
        match self.shared.ask(Some(leader), &address, request, RESPONSE_MAX).await.ok()? {
            GroupResponse::Entries { entries, .. } => {
                let theirs: Entry = entries.into_iter().next()?.into();
                let mine =
                    self.log.clone().try_get_log_entries(last.index..=last.index).await.ok()?;
                Some(is_other_entry(&theirs, last, mine.first()))
            }
            GroupResponse::Compacted { vote } => {
                let is_compute = self.shared.config.is_compute;
                if let Some(lacks) = lacks_compacted(vote.into(), last, is_compute) {
                    return Some(lacks);
                }
                let is_current = self.wait_applied(committed, Instant::now() + RESPONSE_MAX).await;
                let before = own.catalogue();
                is_current.then(|| has_bound_fallen(self.me(), before, &self.catalogue.borrow()))
            }
            _ => None,
        }
    }

    /// Whether this node must compare the logs before its higher vote deposes the leader of `vote`. A
    /// node with a lost history could otherwise take over from the majority that has continued.
    pub(super) fn defers_rejection(&self, vote: Vote) -> bool {
        if vote >= self.metrics().vote
            || self.is_active_member()
            || self.feature_level() < FeatureLevel::V8
        {
            return false;
        }
        self.lower_leader.send_if_modified(|held| {
            let is_new = held.is_none_or(|(known, _)| known < vote);
            if is_new {
                *held = Some((vote, false));
            }
            is_new
        });
        *self.lower_leader.borrow() == Some((vote, false))
    }

    /// Makes one attempt for each such leader, which fails if it has really been superseded.
    pub(super) async fn compare_with_lower_leaders(self: Arc<Self>) {
        let mut leaders = self.lower_leader.subscribe();
        loop {
            let next = leaders.wait_for(|it| matches!(it, Some((_, false)))).await.map(|it| *it);
            let Ok(Some((vote, _))) = next else { return };
            let leader = self.member_addresses().remove_entry(&vote.leader_id.node_id.0);
            if self.check_for_fork(self.export(String::new()).as_ref(), leader).await == Some(true)
            {
                return;
            }
            self.lower_leader.send_modify(|held| *held = held.map(|(it, _)| (it, it == vote)));
        }
    }

    /// Whether a candidate whose log ends at `last`, in a term that this node has missed, lacks an
    /// entry that this node has applied. Raft would take its log for the better one.
    pub(super) async fn has_other_history(&self, candidate: NodeId, last: Option<LogId>) -> bool {
        let Some((applied, last)) = self.metrics().last_applied.zip(last) else { return false };
        if last.leader_id <= applied.leader_id || self.feature_level() < FeatureLevel::V8 {
            return false;
        }
        if last.index <= applied.index || self.log_id_at(last.index).await == Some(last) {
            return last.index <= applied.index;
        }
        self.candidate_log_id_at(candidate, applied.index).await.is_some_and(|id| id != applied)
    }

    /// The id of a candidate's entry at `index`, if it answers and its log holds one.
    pub(super) async fn candidate_log_id_at(&self, candidate: NodeId, index: u64) -> Option<LogId> {
        let address = self.member_addresses().remove(&candidate)?;
        // A candidate that this node cannot call must still get its vote in time.
        let within = Duration::from_millis(self.shared.config.heartbeat_ms);
        let request = GroupRequest::LogIdAt { index };
        match self.shared.ask(Some(candidate), &address, request, within).await {
            Ok(GroupResponse::Recalled { last, .. }) => last.map(LogId::from),
            _ => None,
        }
    }

    /// The id of this node's entry at `index`, if its log holds one.
    pub(super) async fn log_id_at(&self, index: u64) -> Option<LogId> {
        let entries = self.log.clone().try_get_log_entries(index..=index).await.ok()?;
        entries.first().map(|it| it.log_id)
    }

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
        self.log_id_at(theirs.index).await.map_or(theirs > applied, |own| own != theirs)
    }

    /// Saves this node's catalogue, and then has the node rejoin its group with an empty log, as it
    /// would join a recovered one. Returns `false` if the caller must try again.
    pub(super) async fn leave_fork(&self, export: CatalogueExport) -> bool {
        // A heartbeat, an append and the comparison of the logs can all find the fork at once.
        let _saving = self.saving_fork.lock().await;
        if self.shared.later.borrow().is_some() {
            return true;
        }
        let path = self.shared.config.dir.join(format!("diverged-{}.json", export.log_index));
        let file = path.clone();
        let save = move || crashsafe::atomic_write(&file, export.to_text().as_bytes());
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
        self.shared.later.borrow().is_some()
    }
}
