//! Rediscovery of members. A node with a new address has the group update its membership. If many
//! nodes have moved at once, they must find each other first.

use super::Incarnation;
use super::formation::with_failures;
use super::handle::LEADER_TIMEOUT;
use super::inner::GroupInner;
use super::message::{Discovery, GroupRequest, GroupResponse};
use super::network::NetworkContext;
use super::single_instance::STARTUP_PROBE_TIMEOUT;
use holdfast_types::{ClusterId, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The probe interval of a node that is listed at a wrong address, or knows no leader.
const DISCOVERY_INTERVAL_MS: u64 = 500;
/// The timeout for one address. A running node answers within a round trip.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum addresses per pass, enough for all voters and for other nodes that know them.
const ASKED_MAX: usize = 64;
/// A leader that has not heard from a quorum for this long is considered to have lost it.
const SILENT_MS: u64 = 1000;
/// The delay before a missing quorum is logged, so that nodes starting together cause no warning.
const QUORUM_WARNING_DELAY: Duration = Duration::from_secs(5);
/// The interval at which that warning is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A recovered group probes for a newer incarnation once in this many passes.
const INCARNATION_PROBE_PASSES: u32 = 20;

/// One address for each node.
pub(super) type Addresses = BTreeMap<NodeId, String>;
/// An address, and the response of the node there.
type Answer = (String, Discovery);

/// The state that is kept between discovery passes.
#[derive(Default)]
struct DiscoveryState {
    /// Member addresses that other nodes have reported.
    hints: BTreeSet<String>,
    /// Since when the quorum has been missing, and when that was last logged.
    missed: Option<(Instant, Option<Instant>)>,
}

/// What one round of probes shows about the members' addresses.
#[derive(Default)]
struct Sightings {
    /// The address at which each other node of the cluster has answered.
    others: Addresses,
    /// The addresses that the membership and other nodes have for this node. A duplicate may run there.
    elsewhere: BTreeSet<String>,
    /// See [`DiscoveryState::hints`].
    hints: BTreeSet<String>,
    /// An error for each address at which a node outside the cluster has answered.
    strangers: Vec<String>,
}

impl Sightings {
    fn of(me: NodeId, cluster: Option<ClusterId>, members: &Addresses, found: &[Answer]) -> Self {
        let mut seen = Self::default();
        seen.elsewhere.extend(members.get(&me).cloned());
        for (at, found) in found {
            let node = found.node;
            if found.cluster != cluster {
                seen.strangers.push(format!("{at}: node {node} does not belong to this cluster"));
            } else if node == me {
                seen.elsewhere.insert(at.clone());
            } else {
                seen.elsewhere.extend(found.members.get(&me).cloned());
                seen.hints.extend(found.members.values().cloned());
                // A node that still answers at its listed address has not moved.
                if members.get(&node) == Some(at) || !seen.others.contains_key(&node) {
                    seen.others.insert(node, at.clone());
                }
            }
        }
        seen
    }
}

impl GroupInner {
    /// Runs discovery until the group stops.
    pub(crate) async fn run_discovery(self: Arc<Self>) {
        let mut search = DiscoveryState::default();
        for round in 0_u32.. {
            let member = self.shared.cluster.borrow().is_some() && self.failed().is_none();
            if member && !self.is_active_member() {
                // The first round has a short timeout, because a replaced pod's old address never
                // answers and its volumes are waiting.
                let within = if round == 0 { STARTUP_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
                self.probe_members(&mut search, within).await;
            } else if member {
                *self.obstacle.lock() = None;
                if self.leads() && round.is_multiple_of(INCARNATION_PROBE_PASSES) {
                    self.probe_for_newer_group().await;
                }
            }
            if self.pause(DISCOVERY_INTERVAL_MS).await {
                return;
            }
        }
    }

    /// Waits until the leader no longer lists this node. The entry that removes a member is not sent
    /// to that member, so it has to ask.
    pub(super) async fn until_unlisted(&self) {
        let me = self.me();
        loop {
            if let Some((leader, address)) = self.leader().filter(|(leader, _)| *leader != me) {
                let asked =
                    self.shared.ask(Some(leader), &address, GroupRequest::Discover, LEADER_TIMEOUT);
                if matches!(asked.await, Ok(GroupResponse::Discovered(it)) if !it.members.contains_key(&me))
                {
                    return;
                }
            }
            tokio::time::sleep(super::RETRY).await;
        }
    }

    /// Whether the group lists this node at its current address, and the node knows a live leader.
    pub(crate) fn is_active_member(&self) -> bool {
        let metrics = self.metrics();
        let lacks_quorum = crate::raft::quorum_silent_ms(&metrics).is_none_or(|ms| ms > SILENT_MS);
        let has_leader = match metrics.current_leader {
            Some(leader) if leader.0 == self.me() => !lacks_quorum,
            // The leader must have made contact within twice the election timeout.
            leader => {
                let max_wait = Duration::from_millis(2 * self.shared.config.election_ms.1);
                leader.is_some() && self.shared.leader_contact.within(max_wait)
            }
        };
        has_leader && self.is_listed()
    }

    /// Looks for a newer incarnation. Two nodes that were recovered separately would otherwise
    /// never contact each other.
    async fn probe_for_newer_group(&self) {
        if *self.shared.incarnation.borrow() != Incarnation::FIRST {
            let named = self.contacts().into_iter().chain(self.shared.config.seeds.iter().cloned());
            // Receiving a response records its incarnation, so the results are not needed.
            self.shared.discover(named.take(ASKED_MAX).collect(), PROBE_TIMEOUT).await;
        }
    }

    async fn probe_members(&self, search: &mut DiscoveryState, within: Duration) {
        let (me, here) = (self.me(), &self.shared.config.advertise);
        let members = self.members();
        // Try the configured contacts first, and then the known addresses, starting with the
        // voters'. Nodes may also have swapped addresses.
        let voters = self.voters();
        let (first, rest): (Vec<_>, Vec<_>) =
            self.member_addresses().into_iter().partition(|(id, _)| voters.contains(id));
        let known = first.into_iter().chain(rest).map(|(_, at)| at);
        let listed = members.values().cloned();
        let hints = std::mem::take(&mut search.hints).into_iter();
        let all = self.contacts().into_iter().chain(hints).chain(known).chain(listed);
        let mut asked = BTreeSet::from([here.clone(), String::new()]);
        let all = all.filter(|at| asked.insert(at.clone())).take(ASKED_MAX).collect();
        let (found, mut failures) = self.shared.discover(all, within).await;

        let seen = Sightings::of(me, *self.shared.cluster.borrow(), &members, &found);
        search.hints = seen.hints;
        failures.extend(seen.strangers);
        // Skip addresses that have just failed to answer, to avoid a second timeout.
        let may_answer = |at: &&String| !asked.contains(*at) || found.iter().any(|it| it.0 == **at);
        for at in seen.elsewhere.iter().filter(|at| *at != here).filter(may_answer) {
            if self.yields_to(at).await {
                return;
            }
        }
        for (id, at) in &seen.others {
            self.record_address(*id, at);
        }
        self.log_missing_quorum(search, &voters, &seen.others, &failures);
        let cause = match self.announce(seen.others, &mut failures).await {
            true => format!(
                "the leader has admitted this node, but has not reached it at {here}; check \
                 --advertise and the firewall"
            ),
            false => "no leader of the metadata group admits this node; a majority of the voters \
                 must be running and reachable"
                .to_owned(),
        };
        *self.obstacle.lock() = Some(with_failures(&cause, &failures));
    }

    /// Records a member's discovered address, which overrides the listed one.
    pub(crate) fn record_address(&self, node: NodeId, at: &str) {
        if let Some(listed) = self.members().get(&node)
            && self.shared.address_overrides.found(node, listed, at)
        {
            tracing::info!(%node, from = listed, to = at, "found a member of the metadata group at a new address");
        }
    }

    /// Announces this node's address. The leader updates the membership, and until there is a
    /// leader, the other nodes use it as an override. Returns whether a leader has accepted it.
    async fn announce(&self, others: Addresses, failures: &mut Vec<String>) -> bool {
        let here = &self.shared.config.advertise;
        let join = || GroupRequest::Join { address: here.clone() };
        let mut asked = self.shared.ask_each(others.clone(), join, PROBE_TIMEOUT);
        let (mut joined, mut leader) = (false, None);
        while let Some(answered) = asked.join_next().await {
            match answered.map(|(_, _, answer)| answer) {
                Ok(Ok(GroupResponse::Joined)) => joined = true,
                Ok(Ok(GroupResponse::NotLeader(Some(redirect)))) => leader = Some(redirect),
                Ok(Err(error)) => failures.push(error.to_string()),
                other => tracing::debug!(
                    ?other,
                    "this node has not been admitted to the metadata group yet"
                ),
            }
        }
        if self.leads() {
            let answer = self.admit_learner(self.me(), here.clone()).await;
            tracing::debug!(?answer, "this node's address has changed");
        } else if let Some((id, at)) = leader.filter(|(id, _)| !joined && !others.contains_key(id))
        {
            let answer = self.shared.ask(Some(id), &at, join(), PROBE_TIMEOUT).await;
            tracing::debug!(?answer, "sent a join request to the leader");
            joined = matches!(answer, Ok(GroupResponse::Joined));
        }
        joined
    }

    /// Logs a rate-limited warning while this node cannot find a majority of the voters.
    fn log_missing_quorum(
        &self,
        search: &mut DiscoveryState,
        voters: &BTreeSet<NodeId>,
        others: &Addresses,
        failures: &[String],
    ) {
        let there = |id: &&NodeId| **id == self.me() || others.contains_key(id);
        let count = voters.iter().filter(there).count();
        // A node that has just switched to a recovered group knows no voters yet.
        let is_new = voters.is_empty() && !others.is_empty();
        if is_new || count > voters.len() / 2 {
            search.missed = None;
            return;
        }
        let (since, logged_at) = search.missed.get_or_insert((Instant::now(), None));
        if since.elapsed() < QUORUM_WARNING_DELAY
            || logged_at.is_some_and(|logged_at| logged_at.elapsed() < LOG_INTERVAL)
        {
            return;
        }
        *logged_at = Some(Instant::now());
        tracing::warn!(
            asked = failures.join("; "),
            "found only {count} of {} voters of the metadata group, and a majority is needed; \
             start the others, and if they have new addresses, start this node with --seed naming \
             them",
            voters.len()
        );
    }
}

impl NetworkContext {
    /// Probes the addresses concurrently, and returns their responses and the errors.
    pub(crate) async fn discover(
        self: &Arc<Self>,
        at: Vec<String>,
        within: Duration,
    ) -> (Vec<(String, Discovery)>, Vec<String>) {
        let anyone = at.into_iter().map(|at| (None::<NodeId>, at));
        let mut asked = self.ask_each(anyone, || GroupRequest::Discover, within);
        let (mut found, mut silent) = (Vec::new(), Vec::new());
        while let Some(answered) = asked.join_next().await {
            match answered.map(|(_, at, answer)| (at, answer)) {
                Ok((at, Ok(GroupResponse::Discovered(discovery)))) => found.push((at, discovery)),
                Ok((at, Ok(other))) => silent.push(format!("{at}: unexpected reply: {other:?}")),
                Ok((_, Err(error))) => silent.push(error.to_string()),
                Err(error) => tracing::debug!(%error, "the task that probes an address failed"),
            }
        }
        (found, silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_sorted_into_members_duplicates_and_strangers() {
        let (id, cluster) = (NodeId::from_u128, |n| Some(ClusterId::from_u128(n)));
        let addresses = |all: &[(u128, &str)]| -> BTreeMap<_, _> {
            all.iter().map(|&(node, at)| (id(node), at.to_owned())).collect()
        };
        let found = [
            ("alias", 2, 1),
            ("b", 2, 1),
            ("alias2", 2, 1),
            ("new", 3, 1),
            ("clone", 1, 1),
            ("c", 4, 2),
        ];
        let found = found.map(|(at, node, of)| {
            let (members, incarnation) = (addresses(&[(1, "old")]), Incarnation::FIRST);
            (
                at.to_owned(),
                Discovery {
                    node: id(node),
                    cluster: cluster(of),
                    members,
                    founding: None,
                    incarnation,
                },
            )
        });
        let seen =
            Sightings::of(id(1), cluster(1), &addresses(&[(1, "a"), (2, "b"), (3, "c")]), &found);
        assert_eq!(seen.others, addresses(&[(2, "b"), (3, "new")]));
        assert_eq!(Vec::from_iter(seen.elsewhere), ["a", "clone", "old"]);
        assert_eq!(Vec::from_iter(seen.hints), ["old"]);
        assert_eq!(seen.strangers.len(), 1);
    }
}
