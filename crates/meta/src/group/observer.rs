//! Compute nodes are *observers*: they copy the log without being members of the Raft group
//! (ADR 0084). This module has both sides of that exchange.
//!
//! An observer polls the leader, and passes each response to its own Raft as if the leader had sent
//! it. The leader sends only applied entries, so an observer's log never has to be truncated.

use super::inner::{APPEND_ENTRIES, GroupInner};
use super::message::{GroupRequest, GroupResponse, NodeAddress};
use super::single_instance::STARTUP_PROBE_TIMEOUT;
use super::{MetaError, RETRY, handle};
use crate::raft::{LogId, Vote};
use crate::{Catalogue, FeatureLevel};
use holdfast_types::{Backoff, NodeId};
use openraft::{RaftLogReader as _, async_runtime::WatchReceiver as _};
use std::collections::BTreeSet;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How long the leader holds a poll while the log does not grow. Each poll is also a heartbeat.
const POLL_MAX: Duration = Duration::from_secs(1);
/// A longer poll may span a pause of this process, in which it has missed a restart of the leader.
const UNINTERRUPTED_MAX: Duration = POLL_MAX.saturating_add(RETRY.saturating_mul(2));
/// An observer looks for another leader after this long without a response.
pub(super) const RESPONSE_MAX: Duration = Duration::from_secs(3);
/// The time in which the leader's Raft must respond. With [`POLL_MAX`], it is below [`RESPONSE_MAX`].
const RAFT_STALL_MAX: Duration = Duration::from_millis(1500);
/// An idle observer pauses this long between polls for each node of the cluster, which limits all
/// of them together to 200 polls a second while the log grows.
const PAUSE_PER_NODE: Duration = Duration::from_millis(5);
/// The timeout for one address while an observer looks for the leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of addresses that one search probes.
const ASKED_MAX: usize = 16;
/// The interval at which a lasting failure is logged, and the delay before its first line.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

type PollError = Box<dyn Error + Send + Sync>;

/// The time from one poll to the next. An observer does not pause while it lags, is not listed yet, or
/// has a volume.
fn idle_pause(
    catalogue: &Catalogue,
    me: NodeId,
    is_current: bool,
    is_listed: bool,
) -> Option<Duration> {
    let is_idle = is_current && is_listed && catalogue.volumes_on(me).next().is_none();
    is_idle.then(|| (PAUSE_PER_NODE * catalogue.nodes().count() as u32).min(POLL_MAX))
}

impl GroupInner {
    /// Copies the leader's log until the group stops.
    pub(super) async fn observe(self: Arc<Self>) {
        let (mut hints, mut logged) = (BTreeSet::new(), Instant::now());
        let mut backoff = Backoff::new(RETRY, POLL_MAX);
        self.await_stored_state().await;
        while self.failed().is_none() {
            let (mut sources, mut causes) = self.find_members(&mut hints).await;
            let mut asked = BTreeSet::new();
            while let Some(source) = sources.pop() {
                if !asked.insert(source.0) {
                    continue;
                }
                let mut compared_at = None;
                loop {
                    match self.poll(&source, &mut sources, &mut compared_at).await {
                        Ok(()) => {
                            (backoff, logged) = (Backoff::new(RETRY, POLL_MAX), Instant::now())
                        }
                        Err(cause) => break causes.push(cause.to_string()),
                    }
                }
            }
            if logged.elapsed() >= LOG_INTERVAL && !causes.is_empty() {
                logged = Instant::now();
                let asked = causes.join("; ");
                tracing::warn!(asked, "cannot reach the leader of the metadata group; retrying");
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the members that answer, and the errors of other addresses. `hints` carries the
    /// addresses that remain to be probed into the next search.
    async fn find_members(&self, hints: &mut BTreeSet<String>) -> (Vec<NodeAddress>, Vec<String>) {
        let Some(cluster) = *self.shared.cluster.borrow() else { return Default::default() };
        if hints.is_empty() {
            hints.extend(self.contacts().into_iter().chain(self.members().into_values()));
        }
        let asked: Vec<_> = std::iter::from_fn(|| hints.pop_first()).take(ASKED_MAX).collect();
        let (found, silent) = self.shared.discover(asked, PROBE_TIMEOUT).await;
        let mut members = Vec::new();
        for (_, mut found) in found.into_iter().filter(|(_, it)| it.cluster == Some(cluster)) {
            // A seed may be a name for several nodes, so this uses the member's own address.
            match found.members.remove(&found.node) {
                Some(address) => members.push((found.node, address)),
                None => hints.extend(found.members.into_values()),
            }
        }
        (members, silent)
    }

    /// Fetches and applies the next entries. A redirect is added to `sources`. `compared_at` is the last
    /// time at which the logs were known to agree.
    async fn poll(
        &self,
        (leader, address): &NodeAddress,
        sources: &mut Vec<NodeAddress>,
        compared_at: &mut Option<Instant>,
    ) -> Result<(), PollError> {
        let (last, was_listed) = (self.metrics().last_applied, self.is_listed());
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let request = GroupRequest::Observe { next: last.map_or(0, |at| at.index + 1), version };
        let asked_at = Instant::now();
        let answer = self.shared.ask(Some(*leader), address, request, RESPONSE_MAX).await?;
        // The entries do not name their predecessor, so the logs are compared after each interruption.
        if !compared_at.is_some_and(|at| at.elapsed() < UNINTERRUPTED_MAX)
            && matches!(answer, GroupResponse::Entries { .. } | GroupResponse::Compacted { .. })
        {
            let (own, source) = (self.export(String::new()), (*leader, address.clone()));
            if self.check_for_fork(own.as_ref(), Some(source)).await != Some(false) {
                return Err(format!("{address} has not confirmed this node's log").into());
            }
        }
        let is_current = match answer {
            GroupResponse::Entries { vote, entries } => {
                let mut append = handle::append_request(vote, last.map(Into::into), entries)?;
                let is_current = (append.entries.len() as u64) < APPEND_ENTRIES;
                let commit = append.entries.last().map(|entry| entry.log_id).or(last);
                append.leader_commit = commit;
                if self.raft.append_entries(append).await?.is_err() {
                    return Err(format!("{address} is no longer the leader").into());
                }
                self.await_applied(commit).await?;
                is_current
            }
            GroupResponse::Compacted { vote } => {
                self.copy_snapshot(*leader, address, vote.into(), last).await?;
                false
            }
            GroupResponse::NotLeader(redirect) => {
                sources.extend(redirect);
                return Err(format!("{address} is not the leader").into());
            }
            GroupResponse::Unsure(cause) => return Err(format!("{address}: {cause}").into()),
            other => return Err(format!("{address}: unexpected reply: {other:?}").into()),
        };
        self.record_address(*leader, address);
        self.shared.leader_contact.note();
        // If this node's registered address has changed, check for a duplicate instance there.
        // Duplicates that start simultaneously overwrite each other's registration.
        if let Some(other) = self.registered_elsewhere().filter(|_| was_listed) {
            self.yields_to(&other).await;
        }
        let catalogue = self.catalogue.borrow().clone();
        if let Some(pause) = idle_pause(&catalogue, self.me(), is_current, was_listed) {
            tokio::time::sleep_until(asked_at + pause).await;
        }
        *compared_at = Some(Instant::now()).filter(|now| *now - asked_at < UNINTERRUPTED_MAX);
        Ok(())
    }

    async fn copy_snapshot(
        &self,
        leader: NodeId,
        address: &str,
        vote: Vote,
        last: Option<LogId>,
    ) -> Result<(), PollError> {
        let next = last.map_or(0, |at| at.index + 1);
        let snapshot = self.shared.fetch_from(Some(leader), address, next).await?;
        let end = snapshot.meta.last_log_id;
        // Reject a snapshot with entries of a later leader, because Raft's vote must not be older
        // than its log.
        if end.is_some_and(|end| end.leader_id > vote.leader_id) {
            return Err(format!("{address} is no longer the leader").into());
        }
        self.raft.install_full_snapshot(vote, snapshot).await?;
        self.await_applied(end).await
    }

    /// Waits until Raft's metrics show `at` as applied. The next poll takes its position from
    /// Raft's metrics, which trail the state machine.
    async fn await_applied(&self, at: Option<LogId>) -> Result<(), PollError> {
        let mut metrics = self.raft.metrics();
        let applied = metrics.wait_until(|now| now.last_applied >= at);
        Ok(tokio::time::timeout(RESPONSE_MAX, applied).await?.map(drop)?)
    }

    /// Waits briefly for a current catalogue, and returns whether this observer has one. It must not
    /// act on the states that it passes while it replays the log.
    ///
    /// # Errors
    /// Another process runs as this node.
    pub(super) async fn has_caught_up(&self) -> Result<bool, MetaError> {
        let failure = self.read_barrier(RESPONSE_MAX).await.err();
        *self.obstacle.lock() = failure.as_ref().map(ToString::to_string);
        if failure.is_some() {
            return Ok(false);
        }
        let elsewhere = self.registered_elsewhere().into_iter().collect();
        let (found, _) = self.shared.discover(elsewhere, STARTUP_PROBE_TIMEOUT).await;
        for (at, found) in found {
            // The registered process always wins against one that is starting, because it may
            // already serve volumes.
            if found.node == self.me() && !self.is_reached_at(&at).await {
                return Err(self.shared.duplicate_instance_error(at));
            }
        }
        Ok(true)
    }

    fn registered_elsewhere(&self) -> Option<String> {
        let registered = self.catalogue.borrow().node(self.me()).map(|node| node.peer.clone());
        registered.filter(|at| *at != self.shared.config.advertise)
    }

    /// Answers an observer's poll for the entries from index `next` on.
    pub(super) async fn serve_observer(&self, next: u64) -> GroupResponse {
        if self.leads() {
            self.wait_applied(next, Instant::now() + POLL_MAX).await;
        }
        // While Raft waits for a hung disk, its metrics keep showing a leader with a quorum.
        let response = self.raft.with_raft_state(|_| ());
        if tokio::time::timeout(RAFT_STALL_MAX, response).await.is_err() {
            return GroupResponse::Unsure("the metadata store does not respond".to_owned());
        }
        // The index is read before the vote, so that no entry is newer than the vote.
        let (end, metrics) = (*self.applied.borrow() + 1, self.metrics());
        if metrics.current_leader.is_none_or(|leader| leader.0 != self.me()) {
            return GroupResponse::NotLeader(self.leader());
        }
        // The metrics name a new leader before they show its stored vote.
        if !metrics.vote.is_committed() || metrics.vote.leader_id.node_id.0 != self.me() {
            return GroupResponse::NotLeader(None);
        }
        if !self.is_active_member() {
            return GroupResponse::Unsure("too few of the voters answer".to_owned());
        }
        if self.feature_level() < FeatureLevel::V6 {
            return handle::stopped("compute nodes need feature level 6; finish the upgrade first");
        }
        let vote = metrics.vote.into();
        if next >= end {
            return GroupResponse::Entries { vote, entries: Vec::new() };
        }
        let end = end.min(next + APPEND_ENTRIES);
        match self.log.clone().limited_get_log_entries(next, end).await {
            Ok(entries) if entries.first().is_some_and(|first| first.log_id.index == next) => {
                let entries = entries.into_iter().map(Into::into).collect();
                GroupResponse::Entries { vote, entries }
            }
            Ok(_) => GroupResponse::Compacted { vote },
            Err(error) => handle::stopped(error),
        }
    }
}
