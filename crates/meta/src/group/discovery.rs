//! Finding each other again. The group lists every member's address; a node that has another one now
//! has it listed, and nodes that came back elsewhere all at once find each other first.

use super::Incarnation;
use super::inner::GroupInner;
use super::message::{Discovery, GroupRequest, GroupResponse};
use super::network::NetworkContext;
use super::single_instance::STARTUP_PROBE_TIMEOUT;
use holdfast_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How often a node looks that is not listed where it is, or knows no leader.
const DISCOVERY_INTERVAL_MS: u64 = 500;
/// How long one address may take to answer; who is there does in a round trip.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Addresses that are asked at a time: all voters', and enough of others that know them.
const ASKED_MAX: usize = 64;
/// A leader whose majority is silent for so long leads nobody.
const SILENT_MS: u64 = 1000;
/// A majority is missed for so long before that is said: nodes that start together are not news.
const QUORUM_WARNING_DELAY: Duration = Duration::from_secs(5);
/// And it is said again after so long.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A group that was recovered looks for others that were, too, in every so many rounds.
const LATER_EVERY: u32 = 20;

/// What is remembered from one look to the next.
#[derive(Default)]
struct DiscoveryState {
    /// Where members are, by what others say.
    hints: BTreeSet<String>,
    /// Since when a majority is missed, and when that was said.
    missed: Option<(Instant, Option<Instant>)>,
}

impl GroupInner {
    /// Runs as long as the group.
    pub(crate) async fn run_discovery(self: Arc<Self>) {
        let mut search = DiscoveryState::default();
        for round in 0_u32.. {
            let member = self.shared.cluster.borrow().is_some() && self.failed().is_none();
            if member && !self.is_active_member() {
                // A replaced pod's previous address never answers, and its volumes wait meanwhile.
                let within = if round == 0 { STARTUP_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
                self.probe_members(&mut search, within).await;
            } else if member && self.leads() && round.is_multiple_of(LATER_EVERY) {
                self.probe_for_newer_group().await;
            }
            if self.pause(DISCOVERY_INTERVAL_MS).await {
                return;
            }
        }
    }

    /// Whether the group lists this node where it is, and has a leader that it knows of.
    pub(crate) fn is_active_member(&self) -> bool {
        let metrics = self.metrics();
        let leads_nobody = metrics.millis_since_quorum_ack.is_none_or(|ms| ms > SILENT_MS);
        let has_leader = match metrics.current_leader {
            Some(leader) if leader.0 == self.me() => !leads_nobody,
            // Twice as long as it may be silent before another one is elected.
            leader => {
                let max_wait = Duration::from_millis(2 * self.shared.config.election_ms.1);
                leader.is_some() && self.shared.leader_contact.within(max_wait)
            }
        };
        has_leader && self.is_listed()
    }

    /// Two nodes may have been recovered, each by itself. Neither misses the other.
    async fn probe_for_newer_group(&self) {
        if *self.shared.incarnation.borrow() != Incarnation::FIRST {
            let named = self.contacts().into_iter().chain(self.shared.config.seeds.iter().cloned());
            // Hearing the answers is all.
            self.shared.discover(named.take(ASKED_MAX).collect(), PROBE_TIMEOUT).await;
        }
    }

    async fn probe_members(&self, search: &mut DiscoveryState, within: Duration) {
        let (me, here) = (self.me(), &self.shared.config.advertise);
        let members = self.members();
        // First what this start was told, then what is known of voters; nodes swap addresses, too.
        let voters = self.voters();
        let (first, rest): (Vec<_>, Vec<_>) =
            self.member_addresses().into_iter().partition(|(id, _)| voters.contains(id));
        let known = first.into_iter().chain(rest).map(|(_, at)| at);
        let listed = members.values().cloned();
        let hints = std::mem::take(&mut search.hints).into_iter();
        let all = self.contacts().into_iter().chain(hints).chain(known).chain(listed);
        let mut asked = BTreeSet::from([here.clone(), String::new()]);
        let all = all.filter(|at| asked.insert(at.clone())).take(ASKED_MAX).collect();
        let (found, silent) = self.shared.discover(all, within).await;

        let mut others: BTreeMap<NodeId, String> = BTreeMap::new();
        // Where this node is, by what the group and others say, if not here.
        let mut elsewhere: BTreeSet<&String> = members.get(&me).into_iter().collect();
        let mut strange = silent;
        for (at, found) in &found {
            if found.cluster != *self.shared.cluster.borrow() {
                strange.push(format!("{at}: node {} does not belong to this cluster", found.node));
            } else if found.node == me {
                elsewhere.insert(at);
            } else {
                elsewhere.extend(found.members.get(&me));
                search.hints.extend(found.members.values().cloned());
                // One that is found at two addresses has not moved.
                let listed = members.get(&found.node) == Some(at);
                if listed || !others.contains_key(&found.node) {
                    others.insert(found.node, at.clone());
                }
            }
        }
        // An address that has just been silent would only cost a second timeout.
        let may_answer = |at: &&String| !asked.contains(*at) || found.iter().any(|it| it.0 == **at);
        for at in elsewhere.into_iter().filter(|at| *at != here).filter(may_answer) {
            if self.yields_to(at).await {
                return;
            }
        }
        for (id, at) in &others {
            self.record_address(*id, at);
        }
        self.log_missing_quorum(search, &voters, &others, &strange);
        self.announce(others).await;
    }

    /// A member is there, wherever the group lists it.
    pub(crate) fn record_address(&self, node: NodeId, at: &str) {
        if let Some(listed) = self.members().get(&node)
            && self.shared.address_overrides.found(node, listed, at)
        {
            tracing::info!(%node, from = listed, to = at, "found a member of the metadata group at a new address");
        }
    }

    /// Says where this node is: the leader lists it there, and the others find it until there is one.
    async fn announce(&self, others: BTreeMap<NodeId, String>) {
        let here = &self.shared.config.advertise;
        let join = || GroupRequest::Join { address: here.clone() };
        let mut asked = JoinSet::new();
        for (id, at) in others.clone() {
            let (shared, join) = (self.shared.clone(), join());
            asked.spawn(async move { shared.ask(Some(id), &at, join, PROBE_TIMEOUT).await });
        }
        let (mut joined, mut leader) = (false, None);
        while let Some(answered) = asked.join_next().await {
            match answered {
                Ok(Ok(GroupResponse::Joined)) => joined = true,
                Ok(Ok(GroupResponse::NotLeader(Some(place)))) => leader = Some(place),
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
        }
    }

    /// Says what is missing when this node finds no majority, at a calm pace.
    fn log_missing_quorum(
        &self,
        search: &mut DiscoveryState,
        voters: &BTreeSet<NodeId>,
        others: &BTreeMap<NodeId, String>,
        strange: &[String],
    ) {
        let there = |id: &&NodeId| **id == self.me() || others.contains_key(id);
        let count = voters.iter().filter(there).count();
        // Who left a group that was recovered elsewhere knows of no voters yet.
        let is_new = voters.is_empty() && !others.is_empty();
        if is_new || count > voters.len() / 2 {
            search.missed = None;
            return;
        }
        let (since, said) = search.missed.get_or_insert((Instant::now(), None));
        if since.elapsed() < QUORUM_WARNING_DELAY
            || said.is_some_and(|said| said.elapsed() < LOG_INTERVAL)
        {
            return;
        }
        *said = Some(Instant::now());
        tracing::warn!(
            asked = strange.join("; "),
            "found only {count} of {} voters of the metadata group, and a majority is needed; \
             start the others, and if they have new addresses, start this node with --seed naming \
             them",
            voters.len()
        );
    }
}

impl NetworkContext {
    /// Who is at these addresses, and why others do not answer.
    pub(crate) async fn discover(
        self: &Arc<Self>,
        at: Vec<String>,
        within: Duration,
    ) -> (Vec<(String, Discovery)>, Vec<String>) {
        let mut asked = JoinSet::new();
        for at in at {
            let shared = self.clone();
            asked.spawn(async move {
                let answer = shared.ask(None, &at, GroupRequest::Discover, within).await;
                (at, answer)
            });
        }
        let (mut found, mut silent) = (Vec::new(), Vec::new());
        while let Some(answered) = asked.join_next().await {
            match answered {
                Ok((at, Ok(GroupResponse::Discovered(discovery)))) => found.push((at, discovery)),
                Ok((at, Ok(other))) => silent.push(format!("{at}: unexpected reply: {other:?}")),
                Ok((_, Err(error))) => silent.push(error.to_string()),
                Err(error) => tracing::debug!(%error, "the task that probes an address failed"),
            }
        }
        (found, silent)
    }
}
