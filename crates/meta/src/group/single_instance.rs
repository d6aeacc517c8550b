//! Detects duplicate instances of a node, such as a cloned machine. Two processes with one id would
//! vote twice and write to the same volumes.

use super::inner::GroupInner;
use super::message::{Discovery, GroupRequest, GroupResponse};
use super::network::NetworkContext;
use super::{MetaConfig, MetaError};
use crate::raft::LogId;
use holdfast_io::crashsafe;
use holdfast_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The timeout for each address at startup. A running node answers within a few round trips.
pub(super) const STARTUP_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The timeout for probes after startup.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of known addresses that are probed at startup, meant to include all voters.
const ASKED_MAX: usize = 64;
/// The file beside the store that marks a directory whose node was found running elsewhere.
const COPY_FILE: &str = "copy";
/// The file that marks a directory whose node has started with an outdated log. It holds the address of
/// that machine, so it does not count in a later clone.
const RESTORED_FILE: &str = "restored";

impl NetworkContext {
    /// Checks that no other process runs as this node, before this one participates or answers
    /// requests. It probes the stored `members` and the `contacts`. Returns the addresses of a
    /// newer incarnation of the group, if it finds one.
    ///
    /// # Errors
    /// Another process runs as this node.
    pub(crate) async fn ensure_single_instance(
        self: &Arc<Self>,
        members: &BTreeMap<NodeId, String>,
        contacts: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, MetaError> {
        let (me, mut later) = (self.config.node, BTreeSet::new());
        let mut next = first_probes(&self.config, members, contacts);
        let mut asked = next.clone();
        while !next.is_empty() {
            let addresses = Vec::from_iter(std::mem::take(&mut next));
            let (found, _) = self.discover(addresses, STARTUP_PROBE_TIMEOUT).await;
            for (at, found) in found {
                if found.node == me {
                    return Err(self.duplicate_instance_error(at));
                }
                // A duplicate may run at the address that peers have for this node.
                let reported = found.members.get(&me).filter(|at| !at.is_empty());
                next.extend(reported.filter(|at| asked.insert((*at).clone())).cloned());
                if self.is_superseded_by(&found) {
                    later.extend(found.members.into_values().chain([at]));
                }
            }
        }
        Ok(later)
    }

    /// Whether `found` belongs to a newer incarnation of this node's group.
    fn is_superseded_by(&self, found: &Discovery) -> bool {
        found.cluster == *self.cluster.borrow() && found.incarnation > *self.incarnation.borrow()
    }

    /// Explains why this process, whose log ends at `last`, cannot run beside the one at `address`.
    /// Unless that one is the outdated copy, this directory is marked for [`Self::check_copy`].
    pub(crate) async fn refuse_second(
        self: &Arc<Self>,
        address: String,
        last: Option<LogId>,
    ) -> MetaError {
        let node = self.config.node;
        let answer = self.ask(Some(node), &address, GroupRequest::Recall, PROBE_TIMEOUT).await;
        let restored_at = std::fs::read_to_string(self.config.dir.join(RESTORED_FILE));
        let was_restored = restored_at.is_ok_and(|at| at == self.config.advertise);
        if is_older_copy(answer.ok(), last, was_restored) {
            return MetaError::OlderCopyRuns { node, address };
        }
        let marker = self.config.dir.join(COPY_FILE);
        if let Err(error) = crashsafe::atomic_write(&marker, address.as_bytes()) {
            tracing::warn!(%error, "cannot mark this data directory as a copy");
        }
        self.duplicate_instance_error(address)
    }

    /// Keeps a marked copy from taking over while the original restarts, unless it `is_current`.
    pub(crate) fn check_copy(&self, is_current: bool) -> Result<(), MetaError> {
        let marker = self.config.dir.join(COPY_FILE);
        let Ok(address) = std::fs::read_to_string(&marker) else { return Ok(()) };
        if !is_current {
            return Err(MetaError::OutdatedCopy { node: self.config.node, address, marker });
        }
        crashsafe::remove(&marker)
            .map_err(|error| MetaError::Store { path: marker, cause: error.to_string() })
    }

    pub(crate) fn duplicate_instance_error(&self, address: String) -> MetaError {
        let dir = self.config.dir.parent().unwrap_or(&self.config.dir).to_owned();
        MetaError::RunsTwice { node: self.config.node, address, dir }
    }
}

impl GroupInner {
    /// See `MetaGroup::note_rollback`.
    pub(super) async fn note_rollback(&self) {
        let index = self.catalogue.borrow().log_bound(self.me());
        let Some(opened) = self.opened_at else { return };
        let _ = self.rolled_back_from.set(LogId { index, ..opened });
        let config = &self.shared.config;
        let (file, here) = (config.dir.join(RESTORED_FILE), config.advertise.clone());
        let write = move || crashsafe::atomic_write(&file, here.as_bytes());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot mark this data directory as restored");
        }
    }

    /// Whether this very process answers at `at`, as it does at an alias of its address.
    pub(super) async fn is_reached_at(&self, at: &str) -> bool {
        let answer =
            self.shared.ask(Some(self.me()), at, GroupRequest::Process, PROBE_TIMEOUT).await;
        matches!(answer, Ok(GroupResponse::Process { process, .. }) if process == self.shared.process)
    }

    /// Whether this process must stop because a duplicate runs at `at`. Duplicates that start
    /// simultaneously can miss each other at startup.
    pub(crate) async fn yields_to(&self, at: &str) -> bool {
        let asked = self.shared.ask(Some(self.me()), at, GroupRequest::Process, PROBE_TIMEOUT);
        let other = match asked.await {
            Ok(GroupResponse::Process { process, counts }) => (process, counts),
            // A duplicate that runs an earlier release never yields, so give it precedence.
            Err(error) if error.is_not_understood() => (0, true),
            _ => return false,
        };
        let yields = must_yield((self.shared.process, self.is_active_member()), other);
        if yields && self.shared.first.send_replace(Some(at.to_owned())).is_none() {
            let raft = self.raft.clone();
            tokio::spawn(async move { raft.shutdown().await });
        }
        yields
    }
}

/// The addresses at which a starting node looks for a duplicate. There are none if its id is new, or
/// if it knows no other address.
fn first_probes(
    config: &MetaConfig,
    members: &BTreeMap<NodeId, String>,
    contacts: &BTreeSet<String>,
) -> BTreeSet<String> {
    let here = &config.advertise;
    let known = config.seeds.iter().chain(members.values()).chain(contacts).take(ASKED_MAX);
    let others: Vec<_> = known.filter(|at| *at != here && !at.is_empty()).collect();
    if others.is_empty() || config.has_new_id {
        return BTreeSet::new();
    }
    // Also probe this node's own address, because a cloned machine may advertise the original's name.
    others.into_iter().chain([here]).cloned().collect()
}

/// Whether the process that gave `answer` runs from an older copy of this node's log, which ends at
/// `last`. After a clone has run in its place, the original counts as rolled back too, so the answer
/// proves nothing to a node that `was_restored` itself.
fn is_older_copy(answer: Option<GroupResponse>, last: Option<LogId>, was_restored: bool) -> bool {
    let Some(GroupResponse::Recalled { last: Some(lost), .. }) = answer else { return false };
    last >= Some(lost.into()) && !was_restored
}

/// Whether this process must stop for the other one. Each is given by its id, and by whether it is an
/// active member. An active member stays, and the lower id breaks a tie, so that both agree.
fn must_yield((own, is_active): (u128, bool), (other, is_other_active): (u128, bool)) -> bool {
    other != own && (is_other_active, own) > (is_active, other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_of_two_duplicates_yields() {
        for (stays, yields) in
            [((2, true), (1, false)), ((1, true), (2, true)), ((1, false), (2, false))]
        {
            assert!(
                must_yield(yields, stays) && !must_yield(stays, yields),
                "{stays:?} {yields:?}"
            );
        }
        assert!(!must_yield((1, false), (1, true)), "a process has reached itself");
    }
}
