//! Forms a cluster with the other seeds, or finds and joins an existing one.

use super::bootstrap::{InitialMembership, InitialVoter, Promises};
use super::inner::GroupInner;
use super::manager::voters_wanted;
use super::message::{Discovery, GroupRequest, GroupResponse};
use super::{BootstrapMode, Incarnation, MetaConfig, MetaError, RETRY};
use crate::raft::RaftId;
use crate::store::{StoreId, key};
use holdfast_types::{ClusterId, NodeId};
use openraft::BasicNode;
use openraft::errors::{InitializeError, RaftError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long one seed may take to answer. It outlasts the 2 s of a greeting, whose error names the failed step.
const SEED_TIMEOUT: Duration = Duration::from_millis(2200);
/// How long the first proposer waits for seeds beyond a majority, so that nodes that are started
/// together found the cluster together.
const GATHER: Duration = Duration::from_secs(2);
/// The backoff after another node's proposal. It is randomised up to twice this value, so that two
/// proposers do not keep colliding.
const PROPOSAL_BACKOFF: Duration = Duration::from_millis(700);
/// How long to wait for the other founders to learn of the cluster, and the poll interval.
const FOUNDERS_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_MS: u64 = 20;
/// The delay between attempts to form or find a cluster.
const PAUSE_MS: u64 = 150;
/// A failure is logged once in this many attempts.
const LOG_EVERY: u32 = 50;
/// The most errors in one cause, which is enough for five voters.
const FAILURES_SHOWN: usize = 5;
const METADATA_LOST: &str = "this node holds volumes of a cluster but has lost its metadata, and is \
    waiting for that cluster; if no node still has the metadata, recover it on one node (holdfast \
    cluster recover)";

/// The phase in which a Paxos round found too few seeds.
#[derive(Debug, thiserror::Error)]
enum NoQuorum {
    #[error("{count} of {seeds} seeds agree, {majority} are needed: {silent}")]
    Prepare { count: usize, seeds: usize, majority: usize, silent: String },
    #[error("{count} of {seeds} seeds accept")]
    Accept { count: usize, seeds: usize },
}

impl NoQuorum {
    /// A proposal needs the promises of a majority of the seeds, or of `all`.
    fn to_prepare(count: usize, seeds: usize, all: bool, silent: &[String]) -> Option<Self> {
        let (majority, silent) = (seeds / 2 + 1, silent.join("; "));
        let wanted = if all { seeds } else { majority };
        (count < wanted).then_some(Self::Prepare { count, seeds, majority, silent })
    }

    /// A value is chosen once a majority has accepted it. A node counts once, at however many addresses.
    fn to_accept(answers: Vec<GroupResponse>, seeds: usize) -> Option<Self> {
        let acceptor = |answer| match answer {
            GroupResponse::Accepted { node } => Some(node),
            _ => None,
        };
        let count = BTreeSet::from_iter(answers.into_iter().filter_map(acceptor)).len();
        (count <= seeds / 2).then_some(Self::Accept { count, seeds })
    }
}

/// Appends the first errors of the addresses that were tried to a cause.
pub(super) fn with_failures(cause: &str, failures: &[String]) -> String {
    failures.iter().take(FAILURES_SHOWN).fold(cause.to_owned(), |text, it| text + "; " + it)
}

/// What a node does after a round of probes in which no seed has led it to a cluster.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The node must not form a cluster, and has no other seed to ask.
    GiveUp,
    /// The node holds volumes, so it waits for the cluster that they belong to.
    AwaitOwnCluster,
    /// The node repeats the probes with this seed list.
    UseSeeds(Vec<String>),
    /// The node may not propose a cluster, for this reason.
    Wait(String),
    Propose,
}

/// `is_seed` says whether one of `seeds` is this node, under any name. `silent` has the errors of
/// the seeds that did not answer.
fn next_step(config: &MetaConfig, seeds: &[String], is_seed: bool, silent: &[String]) -> Step {
    let here = &config.advertise;
    match config.bootstrap_mode {
        _ if config.only_joins && seeds.iter().all(|seed| seed == here) => Step::GiveUp,
        _ if config.only_joins => Step::AwaitOwnCluster,
        BootstrapMode::Alone if seeds != [here.as_str()] => Step::UseSeeds(vec![here.clone()]),
        // All seeds answer and none is this node, so its list names only the others, and it adds
        // itself. If the others do the same, all lists now match. Otherwise they reject its list,
        // and admit it once they have formed a cluster.
        BootstrapMode::Together if !is_seed && silent.is_empty() => {
            let mut seeds = [seeds, std::slice::from_ref(here)].concat();
            seeds.sort();
            Step::UseSeeds(seeds)
        }
        BootstrapMode::Never => {
            let cause = "this node does not form a cluster itself, and is waiting for a seed \
                 that belongs to one";
            Step::Wait(with_failures(cause, silent))
        }
        _ if is_seed => Step::Propose,
        _ => Step::Wait(format!(
            "this node is not one of its own seeds, and some seeds do not answer: {}",
            silent.join("; ")
        )),
    }
}

/// Whether two `HOST:PORT` have the same port, and hosts that differ at most in their domains.
fn is_same_host(one: &str, other: &str) -> bool {
    let key = |address: &str| {
        let (host, port) = address.rsplit_once(':')?;
        let label = host.split('.').next().filter(|it| it.parse::<u8>().is_err())?;
        Some((label.to_ascii_lowercase(), port.to_owned()))
    };
    key(one).is_some_and(|it| Some(it) == key(other))
}

/// Whether one of the `unanswered` seeds is this host's own name, and leads only to loopback, where this
/// node does not listen. Debian's `/etc/hosts` maps that name to 127.0.1.1.
async fn has_own_name_among(config: &MetaConfig, unanswered: BTreeSet<String>) -> bool {
    let Some(own) = &config.by_host_name else { return false };
    let Some(seed) = unanswered.iter().find(|it| is_same_host(it, own)) else { return false };
    let found = tokio::time::timeout(SEED_TIMEOUT, holdfast_io::net::names::resolve(seed)).await;
    matches!(found, Ok(Ok(addresses)) if addresses.iter().all(|it| it.ip().is_loopback()))
}

/// How a node enters the cluster that a peer belongs to.
#[derive(Debug, PartialEq, Eq)]
enum Joining {
    /// The node stores the initial membership, and starts as a voter if that lists it.
    Adopt(InitialMembership),
    /// The node is new to the cluster, and the peer does not know the initial membership.
    Bind,
    /// The peer cannot tell whether this node is a founder.
    AskAnother,
    /// The node has lost its store, so under its old id it could vote twice.
    LostState,
}

/// `found` is the answer of a peer that has a cluster, and `store_id` identifies this node's store.
fn joining(me: NodeId, store_id: StoreId, found: Discovery) -> Joining {
    let is_member = found.members.contains_key(&me);
    let Some(founding) = found.founding.filter(|it| Some(it.cluster) == found.cluster) else {
        return if is_member { Joining::AskAnother } else { Joining::Bind };
    };
    match founding.voters.get(&me) {
        // This node promised, but never learned that the value was chosen.
        Some(founder) if founder.store_id == store_id => Joining::Adopt(founding),
        None if !is_member => Joining::Adopt(founding),
        // A member that joined later has lost its store too, since a node binds its store to the
        // cluster before it asks to join.
        _ => Joining::LostState,
    }
}

impl GroupInner {
    pub(crate) async fn form_or_join(&self, seeds: Vec<String>) -> Result<(), MetaError> {
        let mut seeds = Vec::from_iter(BTreeSet::from_iter(seeds));
        if seeds.is_empty() {
            seeds.push(self.shared.config.advertise.clone());
        }
        self.add_contacts(seeds.iter().cloned());
        self.bootstrap.lock().await.seeds = Some(seeds.clone());
        let founding = self.bootstrap.lock().await.founding.clone();
        let incarnation = *self.shared.incarnation.borrow();
        match founding {
            // The value was chosen, but the previous process may have ended before applying it.
            Some(founding) => self.adopt(founding, incarnation).await?,
            None => self.find(&seeds).await?,
        }
        // Raft and the discovery task complete the join.
        let mut status = self.status.subscribe();
        loop {
            let has_joined = match self.shared.config.is_compute {
                true => self.has_caught_up().await?,
                false => self.is_listed(),
            };
            let cluster = *self.shared.cluster.borrow();
            let known = self.catalogue.borrow().cluster();
            if cluster.is_some() && known == cluster && has_joined {
                return Ok(());
            }
            if let Some(address) = self.shared.first.borrow().clone() {
                return Err(self.shared.duplicate_instance_error(address));
            }
            if self.shared.later.borrow().is_some() {
                return Err(self.is_superseded().await);
            }
            if let Some(cause) = self.failed() {
                return Err(MetaError::Stopped(cause));
            }
            let _ = tokio::time::timeout(RETRY, status.changed()).await;
            if *self.stop.borrow() {
                return Err(MetaError::Stopped("it was shut down".to_owned()));
            }
        }
    }

    /// Returns when this node has a cluster.
    async fn find(&self, seeds: &[String]) -> Result<(), MetaError> {
        let started = Instant::now();
        let mut attempts = 0_u32;
        let (me, here) = (self.me(), self.shared.config.advertise.clone());
        let mut seeds = seeds.to_vec();
        while self.shared.cluster.borrow().is_none() {
            let others = seeds.iter().filter(|seed| **seed != here).cloned().collect();
            let (found, silent) = self.shared.discover(others, SEED_TIMEOUT).await;
            let mut is_seed = seeds.contains(&here);
            let mut unanswered = BTreeSet::from_iter(seeds.iter().cloned());
            for (at, found) in found {
                unanswered.remove(&at);
                if found.node == me {
                    // The seed is this node under another name, or a duplicate instance.
                    is_seed = true;
                    if self.yields_to(&at).await {
                        return Err(self.shared.duplicate_instance_error(at));
                    }
                }
                self.join_discovered(found).await?;
            }
            if self.shared.cluster.borrow().is_some() {
                break;
            }
            let is_seed = is_seed || has_own_name_among(&self.shared.config, unanswered).await;
            let (all, mut pause_ms) = (started.elapsed() < GATHER, PAUSE_MS);
            let cause = match next_step(&self.shared.config, &seeds, is_seed, &silent) {
                Step::GiveUp => return Err(MetaError::Forgotten),
                Step::AwaitOwnCluster => {
                    if attempts.is_multiple_of(LOG_EVERY) {
                        tracing::warn!(?seeds, "{METADATA_LOST}");
                    }
                    *self.obstacle.lock() = Some(with_failures(METADATA_LOST, &silent));
                    attempts += 1;
                    if self.pause(PAUSE_MS).await {
                        return Err(MetaError::Stopped("it was shut down".to_owned()));
                    }
                    continue;
                }
                Step::UseSeeds(new) => {
                    seeds = new;
                    self.bootstrap.lock().await.seeds = Some(seeds.clone());
                    continue;
                }
                Step::Wait(cause) => Some(cause),
                Step::Propose if self.is_free_to_propose().await => {
                    self.try_bootstrap(&seeds, all).await?.err().map(|cause| cause.to_string())
                }
                Step::Propose => {
                    // Another node is proposing, and waits for this one to learn the result.
                    pause_ms = POLL_MS;
                    None
                }
            };
            // Nothing is logged at first, while nodes that start together find each other.
            if let Some(cause) = cause.filter(|_| !all) {
                if attempts.is_multiple_of(LOG_EVERY) {
                    tracing::info!(cause, ?seeds, "no cluster yet; retrying");
                }
                *self.obstacle.lock() = Some(cause);
                attempts += 1;
            }
            if self.shared.cluster.borrow().is_none() && self.pause(pause_ms).await {
                return Err(MetaError::Stopped("it was shut down".to_owned()));
            }
        }
        Ok(())
    }

    /// Whether the backoff after another node's proposal has passed.
    async fn is_free_to_propose(&self) -> bool {
        let heard = self.bootstrap.lock().await.heard;
        let spread = uuid::Uuid::new_v4().as_u128() % PROPOSAL_BACKOFF.as_millis();
        let backoff = PROPOSAL_BACKOFF + Duration::from_millis(spread as u64);
        heard.is_none_or(|heard| heard.elapsed() > backoff)
    }

    /// Sends a request to all other seeds, and returns their responses and the errors.
    async fn ask_all(
        &self,
        seeds: &[String],
        request: impl Fn() -> GroupRequest,
    ) -> (Vec<GroupResponse>, Vec<String>) {
        let others = seeds.iter().filter(|seed| **seed != self.shared.config.advertise);
        let anyone = others.map(|seed| (None, seed.clone()));
        let mut asked = self.shared.ask_each(anyone, request, SEED_TIMEOUT);
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((_, _, Ok(answer))) => answers.push(answer),
                Ok((_, _, Err(error))) => silent.push(error.to_string()),
                Err(error) => tracing::debug!(%error, "the task that probes a seed failed"),
            }
        }
        (answers, silent)
    }

    /// Joins the cluster that a discovery response names, if it names one.
    async fn join_discovered(&self, found: Discovery) -> Result<(), MetaError> {
        let Some(cluster) = found.cluster else { return Ok(()) };
        if self.shared.cluster.borrow().is_some() {
            return Ok(());
        }
        self.add_contacts(found.members.values().cloned());
        let (node, incarnation) = (self.me(), found.incarnation);
        match joining(node, self.store.store_id(), found) {
            Joining::Adopt(founding) => self.adopt(founding, incarnation).await,
            Joining::Bind => self.bind_to_cluster(cluster, incarnation).await,
            Joining::AskAnother => Ok(()),
            Joining::LostState => Err(MetaError::LostState { node, cluster }),
        }
    }

    /// Runs one Paxos round. With `all`, every seed must answer. The inner error says why no value
    /// was chosen.
    async fn try_bootstrap(
        &self,
        seeds: &[String],
        all: bool,
    ) -> Result<Result<(), NoQuorum>, MetaError> {
        let me = self.me();
        let ballot = self.bootstrap.lock().await.acceptor.next(me);
        // The proposer persists its own promise before any other node sees the ballot, so that no
        // ballot is ever used for two proposals.
        let own = self.vote_on_founding(me, seeds, |acceptor| self.promise(acceptor, ballot)).await;
        let prepare = || GroupRequest::Prepare { seeds: seeds.to_vec(), ballot };
        let (mut answers, silent) = self.ask_all(seeds, prepare).await;
        answers.push(own);
        let mut promises = Promises::default();
        for answer in answers {
            match answer {
                GroupResponse::Promised { node, founder, accepted } => {
                    promises.add(node, founder, accepted);
                }
                GroupResponse::Discovered(found) => self.join_discovered(found).await?,
                _ => {}
            }
        }
        if self.shared.cluster.borrow().is_some() {
            return Ok(Ok(()));
        }
        let count = promises.count();
        if let Some(lack) = NoQuorum::to_prepare(count, seeds.len(), all, &silent) {
            return Ok(Err(lack));
        }
        let voters = voters_wanted(self.shared.config.voters, count);
        let founding = promises.proposal(ClusterId::random(), voters);
        let own =
            self.vote_on_founding(me, seeds, |it| self.accept(it, ballot, founding.clone())).await;
        let accept =
            || GroupRequest::Accept { seeds: seeds.to_vec(), ballot, founding: founding.clone() };
        let (mut answers, _) = self.ask_all(seeds, accept).await;
        answers.push(own);
        if let Some(lack) = NoQuorum::to_accept(answers, seeds.len()) {
            return Ok(Err(lack));
        }
        self.adopt(founding.clone(), Incarnation::FIRST).await?;
        self.retry_election(&founding).await;
        Ok(Ok(()))
    }

    /// Stores the chosen membership, and initialises Raft if this node is one of its voters.
    async fn adopt(
        &self,
        founding: InitialMembership,
        incarnation: Incarnation,
    ) -> Result<(), MetaError> {
        let stored = founding.clone();
        self.store.run(move |store| store.put(key::FOUNDING, &stored)).await?;
        self.bootstrap.lock().await.founding = Some(founding.clone());
        self.add_contacts(founding.voters.values().map(|founder| founder.address.clone()));
        self.bind_to_cluster(founding.cluster, incarnation).await?;
        if !founding.voters.contains_key(&self.me()) {
            return Ok(());
        }
        let with_address =
            |(id, founder): (_, InitialVoter)| (RaftId(id), BasicNode { addr: founder.address });
        let voters: BTreeMap<_, _> = founding.voters.into_iter().map(with_address).collect();
        match self.raft.initialize(voters).await {
            Ok(()) => {
                tracing::info!(cluster = %founding.cluster, node = %self.me(), "forming a new cluster");
                Ok(())
            }
            // Raft was initialised earlier, or the leader has already contacted this node.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            // This group has been superseded by a recovered one meanwhile.
            Err(_) if self.shared.later.borrow().is_some() => Err(self.is_superseded().await),
            Err(error) => Err(MetaError::Stopped(error.to_string())),
        }
    }

    /// Each founder campaigns when it learns of the cluster. Simultaneous candidates split the
    /// vote, which costs an election timeout. The successful proposer therefore campaigns again as
    /// soon as all founders can vote.
    async fn retry_election(&self, founding: &InitialMembership) {
        let me = self.me();
        let others = founding.voters.iter().filter(|(id, _)| **id != me);
        let others: Vec<String> = others.map(|(_, founder)| founder.address.clone()).collect();
        let all_know = async {
            loop {
                let (found, _) = self.shared.discover(others.clone(), SEED_TIMEOUT).await;
                let knows =
                    |(_, found): &&(String, Discovery)| found.cluster == Some(founding.cluster);
                let known = found.iter().filter(knows).count() == others.len();
                if known || self.pause(POLL_MS).await {
                    return;
                }
            }
        };
        let known = tokio::time::timeout(FOUNDERS_TIMEOUT, all_know).await.is_ok();
        if known && self.leader().is_none() {
            // This has no effect on a leader. If it fails, the next election timeout does the same.
            let _ = self.raft.trigger().elect(false).await;
        }
    }

    /// Binds this node permanently to a cluster.
    async fn bind_to_cluster(
        &self,
        cluster: ClusterId,
        incarnation: Incarnation,
    ) -> Result<(), MetaError> {
        // The lock prevents answering a ballot between storing and publishing the binding.
        let bootstrap = self.bootstrap.lock().await;
        self.store.run(move |store| store.bind(cluster, incarnation)).await?;
        self.shared.incarnation.send_replace(incarnation);
        self.shared.cluster.send_replace(Some(cluster));
        *self.obstacle.lock() = None;
        drop(bootstrap);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> MetaConfig {
        MetaConfig {
            dir: "meta".into(),
            node: NodeId::from_u128(1),
            has_new_id: false,
            advertise: "b".to_owned(),
            by_host_name: None,
            seeds: Vec::new(),
            heartbeat_ms: 150,
            election_ms: (600, 1200),
            voters: None,
            replace_after_ms: u64::MAX,
            only_joins: false,
            bootstrap_mode: BootstrapMode::Together,
            level_policy: crate::LevelPolicy::Auto,
            is_compute: false,
            forget_after_ms: u64::MAX,
        }
    }

    #[test]
    fn only_a_seed_that_may_form_a_cluster_proposes_one() {
        use BootstrapMode::{Alone, Never, Together};
        let list = |names: &str| Vec::from_iter(names.chars().map(String::from));
        let wait = || Step::Wait(String::new());
        // The columns are the mode, `only_joins`, the seeds and the silent seeds. This node is b.
        for (bootstrap_mode, only_joins, seeds, silent, expected) in [
            (Together, false, "abc", "a", Step::Propose),
            (Together, false, "ac", "", Step::UseSeeds(list("abc"))),
            (Together, false, "ac", "a", wait()),
            (Alone, false, "ab", "", Step::UseSeeds(list("b"))),
            (Alone, false, "b", "", Step::Propose),
            (Never, false, "ab", "", wait()),
            (Together, true, "b", "", Step::GiveUp),
            (Alone, true, "ab", "", Step::AwaitOwnCluster),
        ] {
            let config = MetaConfig { bootstrap_mode, only_joins, ..config() };
            let step = next_step(&config, &list(seeds), seeds.contains('b'), &list(silent));
            let step = if matches!(step, Step::Wait(_)) { wait() } else { step };
            assert_eq!(step, expected, "{bootstrap_mode:?} {only_joins} {seeds} {silent}");
        }
    }

    #[test]
    fn a_seed_names_this_host_only_with_its_first_label_and_its_port() {
        for (seed, own, expected) in [
            ("n1:7", "n1:7", true),
            ("N1.lan:7", "n1:7", true),
            ("n1:7", "n1.lan:7", true),
            ("n1:8", "n1:7", false),
            ("n1:7", "n10:7", false),
            ("127.0.0.1:7", "127:7", false),
        ] {
            assert_eq!(is_same_host(seed, own), expected, "{seed} {own}");
        }
    }

    #[test]
    fn a_node_that_has_lost_its_store_does_not_join_under_its_old_id() {
        let (me, cluster) = (NodeId::from_u128(1), ClusterId::from_u128(1));
        let founded_by = |node, store| {
            let voter = InitialVoter { address: String::new(), store_id: StoreId(store) };
            InitialMembership { cluster, voters: [(NodeId::from_u128(node), voter)].into() }
        };
        for (founding, is_member, expected) in [
            (Some(founded_by(1, 7)), true, Joining::Adopt(founded_by(1, 7))),
            (Some(founded_by(1, 8)), false, Joining::LostState),
            (Some(founded_by(2, 7)), true, Joining::LostState),
            (Some(founded_by(2, 7)), false, Joining::Adopt(founded_by(2, 7))),
            (None, true, Joining::AskAnother),
            (None, false, Joining::Bind),
        ] {
            let found = Discovery {
                node: NodeId::from_u128(2),
                cluster: Some(cluster),
                members: is_member.then(|| (me, String::new())).into_iter().collect(),
                founding,
                incarnation: Incarnation::FIRST,
            };
            assert_eq!(joining(me, StoreId(7), found.clone()), expected, "{found:?}");
        }
    }
}
