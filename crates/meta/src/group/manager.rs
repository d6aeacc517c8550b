//! The leader's housekeeping. It stores the cluster id in the catalogue, maintains the desired
//! number of working voters, and drops removed nodes from the group.

use super::Tuning;
use super::handle::LEADER_TIMEOUT;
use super::inner::GroupInner;
use super::level::Trigger;
use super::message::{GroupRequest, GroupResponse};
use super::silence::SilenceTracker;
use crate::Command;
use crate::raft::{Proposal, RaftId};
use holdfast_types::NodeId;
use openraft::ChangeMembers::{RemoveNodes, ReplaceAllVoters};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval between two passes.
const MANAGE_MS: u64 = 400;
/// The interval while the catalogue lacks the cluster's id, for which every starting node waits.
const FORMING_MS: u64 = 40;
/// The timeout for probing a member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A learner that lags by no more entries than this is close enough to vote.
const CLOSE_ENTRIES: u64 = 64;
/// The time within which a node that has moved is found at its new address.
const MOVED_MAX: Duration = Duration::from_secs(5);
/// How long a learner that has never registered may be silent. If it returns later, it joins again.
const ABANDONED_AFTER: Duration = Duration::from_secs(120);
/// The timeout for a change of voters. The change continues in the background after it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The input for choosing the next membership change.
#[derive(Clone, Debug, Default)]
struct MembershipView {
    /// The voters once any change in progress has completed.
    voters: BTreeSet<NodeId>,
    /// Whether the group is in a joint configuration.
    joint: bool,
    /// The peer address of every member.
    addresses: BTreeMap<NodeId, String>,
    /// The registered learners that respond and are nearly caught up.
    promotable: BTreeSet<NodeId>,
    /// Voters that answer although a learner is listed at their address: nodes that moved.
    responsive: BTreeSet<NodeId>,
    /// Members that the catalogue has removed.
    removed: BTreeSet<NodeId>,
    /// Silent members that the catalogue does not list, and that no command can therefore remove.
    abandoned: BTreeSet<NodeId>,
    /// Members that do not answer now.
    silent: BTreeSet<NodeId>,
    /// Members that have been silent for too long to have merely moved.
    unfound: BTreeSet<NodeId>,
    /// Members that have been silent for long enough to be replaced.
    lost: BTreeSet<NodeId>,
    /// The desired number of voters.
    target: usize,
}

/// The desired number of voters: the configured one, or else five with at least five working
/// `nodes` and three with fewer.
pub(super) fn voters_wanted(configured: Option<u8>, nodes: usize) -> usize {
    match configured {
        Some(configured) => usize::from(configured),
        None if nodes >= 5 => 5,
        None => 3,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipChange {
    /// Sets the voters, and removes former voters from the group.
    Voters(BTreeSet<NodeId>),
    /// Sets the voters, and demotes an unresponsive voter to a learner.
    Relieve(BTreeSet<NodeId>),
    /// Removes these learners from the group.
    Drop(BTreeSet<NodeId>),
}

impl MembershipView {
    /// The next change, if one is due. It adds at most one voter, which must be working before the
    /// next is added.
    fn next(&self) -> Option<MembershipChange> {
        let mut voters: BTreeSet<_> = self.voters.difference(&self.removed).copied().collect();
        let mut fit = self.promotable.iter().filter(|id| !self.removed.contains(id));
        // If a voter cannot be found and another node answers at its address, its machine was wiped
        // and returned with a new id. The new node replaces it.
        let swap = fit.clone().find_map(|new| {
            let at = self.addresses.get(new).filter(|at| !at.is_empty())?;
            let is_gone = |old: &&NodeId| {
                self.addresses.get(old) == Some(at)
                    && !self.responsive.contains(old)
                    && self.unfound.contains(old)
            };
            let old = voters.iter().find(is_gone)?;
            Some((*old, *new))
        });
        if let Some((old, new)) = swap {
            voters.remove(&old);
            voters.insert(new);
        } else if let Some(relieved) = self.without_lost_voter().filter(|_| voters == self.voters) {
            return Some(MembershipChange::Relieve(relieved));
        } else if voters.len() < self.target {
            voters.extend(fit.next());
        }
        if voters.is_empty() {
            return None;
        }
        if self.joint || voters != self.voters {
            return Some(MembershipChange::Voters(voters));
        }
        let unwanted = self.removed.iter().chain(self.abandoned.difference(&self.voters));
        let gone: BTreeSet<_> =
            unwanted.filter(|id| self.addresses.contains_key(id)).copied().collect();
        (!gone.is_empty()).then_some(MembershipChange::Drop(gone))
    }

    /// Whether the next change would differ without the learners. Only then are they worth a probe.
    fn depends_on_learners(&self) -> bool {
        self.next() != Self { promotable: BTreeSet::new(), ..self.clone() }.next()
    }

    /// The voters at whose address a promotable learner is listed.
    fn displaced_voters(&self) -> Vec<NodeId> {
        let at = |id: &NodeId| self.addresses.get(id);
        let is_taken = |voter: &NodeId| self.promotable.iter().any(|id| at(id) == at(voter));
        self.voters.iter().copied().filter(is_taken).collect()
    }

    /// The voters after one lost voter is replaced, or just removed if enough remain. Majorities of
    /// both the old and the new voters must respond, because the change needs both.
    fn without_lost_voter(&self) -> Option<BTreeSet<NodeId>> {
        let lost = self.voters.intersection(&self.lost).next().filter(|_| !self.joint)?;
        let mut voters = self.voters.clone();
        voters.remove(lost);
        let mut fit = self.promotable.iter().filter(|id| !self.removed.contains(id));
        match fit.next() {
            Some(new) => voters.extend([*new]),
            None if voters.len() < self.target => return None,
            None => {}
        }
        let agree = |all: &BTreeSet<NodeId>| all.difference(&self.silent).count() > all.len() / 2;
        (agree(&self.voters) && agree(&voters)).then_some(voters)
    }
}

impl GroupInner {
    /// Runs on every node, but acts only on the leader.
    pub(crate) async fn manage(self: Arc<Self>, tuning: Tuning) {
        let mut silences = SilenceTracker::default();
        let interval_ms = || match self.catalogue.borrow().cluster() {
            Some(_) => MANAGE_MS,
            None => FORMING_MS,
        };
        while !self.pause(interval_ms()).await {
            if self.leads() {
                self.name_cluster(tuning).await;
                let mut others: BTreeSet<_> = self.members().into_keys().collect();
                others.extend(self.catalogue.borrow().all_nodes().map(|node| node.id));
                others.remove(&self.me());
                silences.count(&self.shared.responders, others, Instant::now());
                self.change_group(&silences, tuning).await;
                self.track_presence(&silences).await;
            } else {
                self.presence.lock().clear();
                silences = SilenceTracker::default();
            }
        }
    }

    async fn name_cluster(&self, tuning: Tuning) {
        let Some(cluster) = *self.shared.cluster.borrow() else { return };
        if self.catalogue.borrow().cluster().is_some() {
            return;
        }
        // Nodes wait for the cluster's id before they serve, so the level is in place before any
        // request.
        if tuning.raises_at_formation {
            match self.raise_level_here(Trigger::Formation).await {
                GroupResponse::LevelRaised { .. } | GroupResponse::LevelBlocked(_) => {}
                other => {
                    return tracing::debug!(?other, "the new cluster has no feature level yet");
                }
            }
        }
        let proposal = Proposal::new(*self.applied.borrow(), Command::InitCluster { cluster });
        match self.propose_here(proposal, LEADER_TIMEOUT).await {
            GroupResponse::Proposed { .. } => {}
            other => tracing::debug!(?other, "the cluster's id is not in the catalogue yet"),
        }
    }

    async fn change_group(&self, silences: &SilenceTracker, tuning: Tuning) {
        let mut view = self.view(silences, tuning);
        if view.depends_on_learners() {
            self.probe_learners(&mut view).await;
        }
        let Some(change) = view.next() else { return };
        tracing::info!(?change, voters = ?view.voters, "changing the membership of the metadata group");
        let ids = |ids: BTreeSet<NodeId>| ids.into_iter().map(RaftId).collect();
        let (change, stay) = match change {
            MembershipChange::Voters(voters) => (ReplaceAllVoters(ids(voters)), false),
            MembershipChange::Relieve(voters) => (ReplaceAllVoters(ids(voters)), true),
            MembershipChange::Drop(gone) => (RemoveNodes(ids(gone)), false),
        };
        match tokio::time::timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, stay)).await
        {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::debug!(%error, "the membership of the metadata group was not changed")
            }
            Err(_) => {
                tracing::warn!("a membership change of the metadata group is taking a long time")
            }
        }
    }

    /// The view from this node's own state. It assumes that every learner would answer a probe.
    fn view(&self, silences: &SilenceTracker, tuning: Tuning) -> MembershipView {
        let config = &self.shared.config;
        let mut view = MembershipView {
            addresses: self.members(),
            // A member counts as silent after the maximum election timeout.
            silent: silences.of(Duration::from_millis(config.election_ms.1)),
            unfound: silences.of(MOVED_MAX),
            lost: silences.of(Duration::from_millis(config.replace_after_ms)),
            ..MembershipView::default()
        };
        let metrics = self.metrics();
        let configs = metrics.membership_config.membership().get_joint_config();
        view.joint = configs.len() > 1;
        view.voters = configs.iter().next_back().into_iter().flatten().map(|id| id.0).collect();
        let last = metrics.last_log_index.unwrap_or(0);
        for (id, matched) in metrics.replication.iter().flatten() {
            let near = matched.is_some_and(|at| at.index + CLOSE_ENTRIES >= last);
            if near && !view.voters.contains(&id.0) && !view.silent.contains(&id.0) {
                view.promotable.insert(id.0);
            }
        }
        // A node may still be rejected, or fail to format a disk, until it has registered. As a voter it
        // would then count against the quorum, and no command could remove it.
        let mut eligible: BTreeSet<NodeId> = view.addresses.keys().copied().collect();
        let catalogue = self.catalogue.borrow();
        let members = view.addresses.keys();
        view.removed = members.filter(|id| catalogue.was_removed(**id)).copied().collect();
        view.abandoned = silences.of(ABANDONED_AFTER);
        view.abandoned.retain(|id| catalogue.node(*id).is_none());
        if tuning.awaits_registration {
            eligible.retain(|id| catalogue.node(*id).is_some_and(|node| !node.is_compute));
        }
        view.promotable.retain(|id| eligible.contains(id));
        let works = |id: &&NodeId| !view.removed.contains(id) && !view.lost.contains(id);
        view.target =
            voters_wanted(config.voters, eligible.union(&view.voters).filter(works).count());
        view
    }

    /// Keeps only the promotable learners that answer, and then probes the voters at their addresses.
    async fn probe_learners(&self, view: &mut MembershipView) {
        for id in std::mem::take(&mut view.promotable) {
            if self.answers(id, &view.addresses).await {
                view.promotable.insert(id);
            }
        }
        for voter in view.displaced_voters() {
            if self.answers(voter, &view.addresses).await {
                view.responsive.insert(voter);
            }
        }
    }

    /// Whether a member responds. Promoting an unresponsive one would only enlarge the quorum.
    async fn answers(&self, id: NodeId, addresses: &BTreeMap<NodeId, String>) -> bool {
        let Some(address) = addresses.get(&id) else { return false };
        let answer =
            self.shared.ask(Some(id), address, GroupRequest::Discover, PROBE_TIMEOUT).await;
        matches!(answer, Ok(GroupResponse::Discovered(found)) if found.node == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u128]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::from_u128).collect()
    }

    fn view(voters: &[u128], fit: &[u128]) -> MembershipView {
        let all = voters.iter().chain(fit);
        let with_address = |id: &u128| (NodeId::from_u128(*id), format!("h{id}"));
        MembershipView {
            voters: ids(voters),
            promotable: ids(fit),
            addresses: all.map(with_address).collect(),
            target: 3,
            ..MembershipView::default()
        }
    }

    fn voters(list: &[u128]) -> Option<MembershipChange> {
        Some(MembershipChange::Voters(ids(list)))
    }

    #[test]
    fn learners_become_voters_one_at_a_time_up_to_the_target() {
        assert_eq!(view(&[1], &[2, 3]).next(), voters(&[1, 2]));
        assert_eq!(view(&[1, 2], &[3, 4]).next(), voters(&[1, 2, 3]));
        assert_eq!(view(&[1, 2, 3], &[4]).next(), None);
        assert_eq!(view(&[1, 2], &[]).next(), None);
    }

    #[test]
    fn a_removed_voter_is_replaced_or_just_dropped() {
        let mut view = view(&[1, 2, 3], &[4, 5]);
        view.removed = ids(&[3, 4]);
        assert_eq!(view.next(), voters(&[1, 2, 5]));
        view.promotable.clear();
        assert_eq!(view.next(), voters(&[1, 2]));
        view.voters = ids(&[1, 2]);
        assert_eq!(view.next(), Some(MembershipChange::Drop(ids(&[3, 4]))));
        view.voters = ids(&[3]);
        assert_eq!(view.next(), None, "no voter would remain");
    }

    #[test]
    fn an_abandoned_join_is_dropped_unless_it_votes() {
        let mut view = view(&[1, 2, 3], &[4, 5]);
        view.promotable.clear();
        view.abandoned = ids(&[3, 4]);
        assert_eq!(view.next(), Some(MembershipChange::Drop(ids(&[4]))));
    }

    #[test]
    fn a_wiped_node_replaces_its_old_identity_as_a_voter() {
        let mut view = view(&[1, 2, 3], &[4, 5]);
        view.addresses.insert(NodeId::from_u128(5), "h3".to_owned());
        assert_eq!(view.next(), None, "the old node may have moved, and may still be found");
        view.unfound = ids(&[3]);
        assert_eq!(view.next(), voters(&[1, 2, 5]));
        view.responsive = ids(&[3]);
        assert_eq!(view.next(), None, "the old node has moved, and another node has its address");
        view.responsive.clear();
        view.promotable = ids(&[4]);
        assert_eq!(view.next(), None, "the new node cannot be promoted yet");
    }

    fn relieve(list: &[u128]) -> Option<MembershipChange> {
        Some(MembershipChange::Relieve(ids(list)))
    }

    /// A view with lost and silent members. Every lost member is also silent.
    fn lost(voters: &[u128], fit: &[u128], lost: &[u128], silent: &[u128]) -> MembershipView {
        let silent = ids(lost).union(&ids(silent)).copied().collect();
        MembershipView { lost: ids(lost), silent, ..view(voters, fit) }
    }

    #[test]
    fn a_lost_voter_is_demoted_when_a_learner_can_replace_it() {
        assert_eq!(lost(&[1, 2, 3], &[4, 5], &[3], &[]).next(), relieve(&[1, 2, 4]));
        assert_eq!(
            lost(&[1, 2, 3], &[4, 5], &[], &[3]).next(),
            None,
            "a voter that is only silent may return soon"
        );
        assert_eq!(
            lost(&[1, 2, 3], &[], &[3], &[]).next(),
            None,
            "no learner can replace the lost voter"
        );
        // Lost voters are replaced one at a time.
        let five =
            |fit, gone| MembershipView { target: 5, ..lost(&[1, 2, 3, 4, 5], fit, gone, &[]) };
        assert_eq!(five(&[6, 7], &[4, 5]).next(), relieve(&[1, 2, 3, 5, 6]));
    }

    #[test]
    fn no_voter_is_demoted_without_a_responsive_majority() {
        assert_eq!(lost(&[1, 2, 3], &[4], &[3], &[2]).next(), None);
        assert_eq!(lost(&[1, 2, 3], &[4], &[2, 3], &[]).next(), None);
        // A change that is in progress is completed first.
        let under_way = MembershipView { joint: true, ..lost(&[1, 2, 3], &[4], &[3], &[]) };
        assert_eq!(under_way.next(), voters(&[1, 2, 3]));
    }

    #[test]
    fn lost_voters_above_the_target_are_demoted() {
        // With a target of three voters, a lost fourth or fifth is not replaced.
        let mut view = lost(&[1, 2, 3, 4, 5], &[], &[5], &[]);
        assert_eq!(view.next(), relieve(&[1, 2, 3, 4]));
        view.target = 5;
        assert_eq!(view.next(), None, "a target of five keeps the lost voter");
    }

    #[test]
    fn removed_voters_are_replaced_before_lost_ones() {
        let mut view = lost(&[1, 2, 3], &[4], &[2], &[]);
        view.removed = ids(&[3]);
        assert_eq!(view.next(), voters(&[1, 2, 4]));
    }

    #[test]
    fn the_default_voter_count_is_three_or_five() {
        assert_eq!([1, 3, 4, 5, 6, 9].map(|nodes| voters_wanted(None, nodes)), [3, 3, 3, 5, 5, 5]);
        assert_eq!([1, 5, 9].map(|nodes| voters_wanted(Some(3), nodes)), [3, 3, 3]);
        assert_eq!(voters_wanted(Some(5), 3), 5);
    }

    #[test]
    fn a_joint_configuration_is_completed() {
        let mut view = view(&[1, 2, 3], &[]);
        view.joint = true;
        assert_eq!(view.next(), voters(&[1, 2, 3]));
    }
}
