//! The cluster's feature level: checking it, raising it, and refusing older nodes (ADR 0046).
//!
//! Nodes report what they support in messages and never in the log, because an older node could not
//! decode such an entry. The survey covers the nodes in the catalogue and in the Raft group. A
//! compute node's release blocks a new level only while it is reachable and serves a volume, because
//! refusing the node would interrupt that volume. The manual policy counts in every role.

mod raise;
mod survey;

pub(super) use raise::Trigger;
pub(crate) use survey::Support;
pub use survey::{BlockReason, Blocker, LevelBlocked, LevelPolicy, MANUAL_LEVEL_TAG};

use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::network::NetworkContext;
use super::{Incarnation, MetaError, ProposeError};
use crate::{Catalogue, FeatureLevel, Node};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use survey::Survey;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The timeout for a node's report. A running node needs one round trip.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval at which a refused node is logged again.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The size limit for the sets of node ids that peers can add to. It equals the cluster's node
/// limit.
const REMEMBERED_MAX: usize = 1024;

/// A peer whose release does not support the cluster's feature level.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster is at feature level {level}, and node {name} runs an older release that does not \
     support it; upgrade that node to holdfast {}",
    env!("CARGO_PKG_VERSION")
)]
pub struct OutdatedPeer {
    /// The peer's name, or its id if the catalogue does not list it.
    pub name: String,
    /// The cluster's level.
    pub level: FeatureLevel,
}

/// This node's in-memory state about feature levels, in addition to the catalogue's.
#[derive(Default)]
pub(crate) struct LevelState {
    /// The level that each node reported last.
    reported: Mutex<BTreeMap<NodeId, FeatureLevel>>,
    /// Nodes that connected with the newest level while the cluster was being formed.
    founders: Mutex<BTreeSet<NodeId>>,
    /// The restricted nodes that have last reported the manual policy. They cannot have tags.
    manual: Mutex<BTreeSet<NodeId>>,
    /// When each refused node was last logged.
    refused: Mutex<BTreeMap<NodeId, Instant>>,
    /// A join holds this lock shared, and raising the level holds it exclusively, so that no node
    /// joins between the survey and the level change.
    admission: tokio::sync::RwLock<()>,
}

/// Fails if a later release has raised `catalogue` beyond what this one supports.
pub(crate) fn check_supported(catalogue: &Catalogue) -> Result<(), MetaError> {
    match catalogue.feature_level() {
        level if level > FeatureLevel::NEWEST => Err(MetaError::LevelUnsupported(level)),
        _ => Ok(()),
    }
}

impl GroupInner {
    /// The catalogue's level, or level 2 if this node has other evidence of it.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        let catalogue = self.catalogue.borrow().clone();
        let level = catalogue.feature_level();
        if level >= FeatureLevel::V2 || catalogue.cluster().is_none() {
            return level;
        }
        // A recovered group implies level 2, because release 0.1 cannot take part in one.
        let recovered = *self.shared.incarnation.borrow() != Incarnation::FIRST;
        let nodes = self.counted_nodes();
        let reported = self.levels.reported.lock();
        let supports = |node| reported.get(node).is_some_and(|level| *level >= FeatureLevel::V2);
        if recovered || nodes.keys().all(supports) { FeatureLevel::V2 } else { level }
    }

    /// Returns once the cluster is at `needed`. Every proposal passes through this check.
    pub(crate) async fn require_level(
        &self,
        needed: FeatureLevel,
        until: Instant,
    ) -> Result<(), ProposeError> {
        let is_reached = || self.feature_level() >= needed;
        if is_reached() {
            return Ok(());
        }
        // This node may not have applied the level change yet.
        self.read_barrier(until.saturating_duration_since(Instant::now())).await?;
        if is_reached() {
            return Ok(());
        }
        let blockers = self.blockers(needed).await;
        if is_reached() {
            return Ok(());
        }
        if !blockers.is_empty() {
            return Err(LevelBlocked { needed, current: self.feature_level(), blockers }.into());
        }
        let mut catalogue = self.catalogue.clone();
        let risen = catalogue.wait_for(|catalogue| catalogue.feature_level() >= needed);
        match timeout_at(until, risen).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ProposeError::Unavailable(format!(
                "the leader has not raised the feature level to {needed} yet"
            ))),
        }
    }

    /// Asks the nodes, and returns those that keep the cluster from `level`.
    pub(super) async fn blockers(&self, level: FeatureLevel) -> Vec<Blocker> {
        let blockers = self.survey().await.blockers(level, |_, _| false);
        // Only the leader hears from restricted nodes.
        let has_restricted = self.catalogue.borrow().all_nodes().any(Node::is_restricted);
        let leader =
            self.leader().filter(|_| blockers.is_empty() && has_restricted && !self.leads());
        let Some((leader, address)) = leader else { return blockers };
        match self.shared.ask(Some(leader), &address, GroupRequest::Holders, PROBE_TIMEOUT).await {
            Ok(GroupResponse::LevelBlocked(blocked)) => blocked.blockers,
            _ => blockers,
        }
    }

    /// Records the policy that a restricted node has reported.
    pub(super) fn note_policy(&self, node: NodeId, policy: LevelPolicy) {
        let catalogue = self.catalogue.borrow().clone();
        let mut manual = self.levels.manual.lock();
        if policy == LevelPolicy::Auto {
            manual.remove(&node);
        } else if manual.insert(node) {
            manual.retain(|it| catalogue.is_restricted(*it));
        }
    }

    /// The compute and restricted nodes that are known to have the manual policy without a survey.
    fn holders(&self) -> Survey {
        let (catalogue, manual) = (self.catalogue.borrow().clone(), self.levels.manual.lock());
        let holds = |node: &&Node| {
            manual.contains(&node.id) && node.is_restricted()
                || node.configured_tags.iter().any(|tag| tag.as_str() == MANUAL_LEVEL_TAG)
        };
        Survey::holding(catalogue.all_nodes().filter(|it| it.is_compute).filter(holds))
    }

    /// Answers [`GroupRequest::Holders`].
    pub(super) fn report_holders(&self) -> GroupResponse {
        let (needed, current) = (FeatureLevel::NEWEST, self.feature_level());
        let blockers = self.holders().blockers(needed, |_, _| false);
        GroupResponse::LevelBlocked(LevelBlocked { needed, current, blockers })
    }

    /// The address of every active node and every member of the Raft group.
    fn counted_nodes(&self) -> BTreeMap<NodeId, String> {
        let catalogue = self.catalogue.borrow().clone();
        let registered = catalogue.active_nodes().map(|node| (node.id, node.peer.clone()));
        let members = self.members().into_iter().filter(|(id, _)| !catalogue.was_removed(*id));
        registered.chain(members).collect()
    }

    pub(super) fn own_support(&self) -> Support {
        Support { level: FeatureLevel::NEWEST, policy: self.shared.config.level_policy }
    }

    /// Asks each of `nodes` what it supports, and returns the answers.
    async fn probe_all(&self, nodes: BTreeMap<NodeId, String>) -> BTreeMap<NodeId, Support> {
        let mut probes = JoinSet::new();
        for (node, address) in nodes.into_iter().filter(|(node, _)| *node != self.me()) {
            let shared = self.shared.clone();
            probes.spawn(async move { Some((node, shared.probe_support(node, &address).await?)) });
        }
        let mut answers = BTreeMap::from([(self.me(), self.own_support())]);
        while let Some(answer) = probes.join_next().await {
            answers.extend(answer.ok().flatten());
        }
        answers
    }

    /// Finds out which level the nodes support, and which of them have the manual policy.
    async fn survey(&self) -> Survey {
        let mut survey = self.survey_counted().await;
        survey.add_holders(self.holders());
        // Earlier releases declare no tag. There can be hundreds of idle nodes, so they are asked
        // only if nothing else keeps the level from rising.
        if survey.blockers(self.next_level(), |_, _| false).is_empty() {
            let catalogue = self.catalogue.borrow().clone();
            let idle = || catalogue.nodes().filter(|it| catalogue.is_idle(it));
            let answers = self.probe_all(idle().map(|it| (it.id, it.peer.clone())).collect()).await;
            let is_manual =
                |id| answers.get(&id).is_some_and(|it| it.policy == LevelPolicy::Manual);
            survey.0.extend(Survey::holding(idle().filter(|it| is_manual(it.id))).0);
        }
        survey
    }

    /// The lowest level to which the cluster could be raised.
    fn next_level(&self) -> FeatureLevel {
        FeatureLevel::new(self.feature_level().get().saturating_add(1)).max(FeatureLevel::V3)
    }

    /// Asks each of [`Self::counted_nodes`] which feature level it supports.
    async fn survey_counted(&self) -> Survey {
        let nodes = self.counted_nodes();
        let answers = self.probe_all(nodes.clone()).await;
        let catalogue = self.catalogue.borrow().clone();
        let mut reported = self.levels.reported.lock();
        reported.extend(answers.iter().map(|(node, support)| (*node, support.level)));
        reported.retain(|node, _| nodes.contains_key(node));
        Survey::of(&catalogue, nodes.into_keys(), &answers)
    }

    /// See [`MetaGroup::check_peer`](super::MetaGroup::check_peer).
    pub(crate) fn check_peer(
        &self,
        node: NodeId,
        supported: FeatureLevel,
    ) -> Result<(), OutdatedPeer> {
        let catalogue = self.catalogue.borrow().clone();
        if supported >= FeatureLevel::NEWEST {
            if catalogue.cluster().is_none() {
                let mut founders = self.levels.founders.lock();
                if founders.len() < REMEMBERED_MAX {
                    founders.insert(node);
                }
            }
            return Ok(());
        }
        let level = catalogue.feature_level();
        if supported >= level {
            return Ok(());
        }
        let name = catalogue.node(node).map_or_else(|| node.to_string(), |it| it.name.clone());
        let outdated = OutdatedPeer { name, level };
        let mut refused = self.levels.refused.lock();
        refused.retain(|_, logged| logged.elapsed() < REFUSAL_LOG_INTERVAL);
        if refused.len() < REMEMBERED_MAX && !refused.contains_key(&node) {
            refused.insert(node, Instant::now());
            tracing::warn!(%node, reason = outdated.to_string(), "refused a node");
        }
        Err(outdated)
    }

    /// Admits a node to the Raft group, unless its release is too old.
    pub(super) async fn admit_if_supported(
        &self,
        node: NodeId,
        mut supported: FeatureLevel,
        address: String,
    ) -> GroupResponse {
        if !self.leads() || self.members().contains_key(&node) {
            return self.admit_learner(node, address).await;
        }
        // Probe the node, because the handshake does not distinguish release 0.1 from 0.2.
        if supported <= FeatureLevel::V2 {
            let Some(support) = self.shared.probe_support(node, &address).await else {
                return GroupResponse::Unsure(format!("the leader cannot reach {address}"));
            };
            supported = support.level;
            self.levels.reported.lock().insert(node, supported);
        }
        let _no_rise = self.levels.admission.read().await;
        match self.check_peer(node, supported) {
            Ok(()) => self.admit_learner(node, address).await,
            Err(reason) => super::handle::stopped(reason),
        }
    }
}

impl NetworkContext {
    /// What a node supports, or `None` if it does not answer. Releases 0.1 and 0.2 cannot report
    /// that, so they are recognised by the requests that they reject.
    async fn probe_support(&self, node: NodeId, address: &str) -> Option<Support> {
        let released = |level| Some(Support { level, policy: LevelPolicy::Auto });
        match self.ask(Some(node), address, GroupRequest::Support, PROBE_TIMEOUT).await {
            Ok(GroupResponse::Support(support)) => return Some(support),
            Err(error) if error.is_not_understood() => {}
            _ => return None,
        }
        match self.ask(Some(node), address, GroupRequest::Process, PROBE_TIMEOUT).await {
            Ok(GroupResponse::Process { .. }) => released(FeatureLevel::V2),
            Err(error) if error.is_not_understood() => released(FeatureLevel::V1),
            _ => None,
        }
    }
}
