//! What each node supports, and which nodes keep the cluster from a level.

use crate::{Catalogue, FeatureLevel, Node};
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The maximum number of nodes that a message lists by name. The others are only counted.
const NAMED_MAX: usize = 8;

/// The tag that a compute node with the manual policy declares, so that the policy also holds while
/// the node is down.
pub const MANUAL_LEVEL_TAG: &str = "feature-level-manual";

/// When the feature level rises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelPolicy {
    /// The level is raised as soon as every node supports it.
    #[default]
    Auto,
    /// Only on an operator's command. One node with this policy holds back the whole cluster.
    Manual,
}

/// What a node reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Support {
    /// The highest level that its release supports.
    pub(crate) level: FeatureLevel,
    pub(crate) policy: LevelPolicy,
}

/// Why a node keeps the cluster from a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockReason {
    /// The node's release supports no higher level than this.
    Older(FeatureLevel),
    /// The node does not answer, so it may run any release.
    Unreachable,
    /// The node has the [manual policy](LevelPolicy::Manual).
    Manual,
}

/// A node that keeps the cluster from a level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    /// The node's id.
    pub node: NodeId,
    /// The node's name, or its id if it has joined the Raft group and has not registered.
    pub name: String,
    /// Why the node prevents the level from rising.
    pub reason: BlockReason,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.reason {
            BlockReason::Older(level) => write!(f, "{name} supports only level {level}"),
            BlockReason::Unreachable => write!(f, "{name} does not answer"),
            BlockReason::Manual => write!(f, "{name} runs with --feature-level manual"),
        }
    }
}

/// The cluster has not reached a level, because of these nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct LevelBlocked {
    /// The level that is needed.
    pub needed: FeatureLevel,
    /// The cluster's level.
    pub current: FeatureLevel,
    /// The nodes that have to change first.
    pub blockers: Vec<Blocker>,
}

impl fmt::Display for LevelBlocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { needed, current, blockers } = self;
        let named: Vec<_> = blockers.iter().take(NAMED_MAX).map(ToString::to_string).collect();
        let named = named.join(", ");
        write!(
            f,
            "feature level {needed} is required, but the cluster is at level {current}: {named}"
        )?;
        match blockers.len().saturating_sub(NAMED_MAX) {
            0 => Ok(()),
            more => write!(f, " (and {more} more nodes)"),
        }
    }
}

/// The name and the response of each registered node and Raft member, from one round of requests.
#[derive(Debug, Default)]
pub(crate) struct Survey(pub(super) BTreeMap<NodeId, (String, Option<Support>)>);

impl Survey {
    /// The survey of `nodes`. A compute node that has not answered does not block any level.
    pub(super) fn of(
        catalogue: &Catalogue,
        nodes: impl Iterator<Item = NodeId>,
        answers: &BTreeMap<NodeId, Support>,
    ) -> Self {
        let entry = |node: NodeId| {
            let name = catalogue.node(node).map_or_else(|| node.to_string(), |it| it.name.clone());
            let absent = Support { level: FeatureLevel::NEWEST, policy: LevelPolicy::Auto };
            let support = answers.get(&node).copied();
            (node, (name, support.or(catalogue.is_compute(node).then_some(absent))))
        };
        Self(nodes.map(entry).collect())
    }

    /// The survey of nodes whose manual policy counts, and whose release does not.
    pub(super) fn holding<'a>(nodes: impl Iterator<Item = &'a Node>) -> Self {
        let holding = Support { level: FeatureLevel::NEWEST, policy: LevelPolicy::Manual };
        Self(nodes.map(|it| (it.id, (it.name.clone(), Some(holding)))).collect())
    }

    /// Gives `holders` the manual policy. A node that was surveyed keeps its level, or stays unreachable.
    pub(super) fn add_holders(&mut self, holders: Self) {
        for (node, holder) in holders.0 {
            let (_, support) = self.0.entry(node).or_insert(holder);
            *support = support.map(|it| Support { policy: LevelPolicy::Manual, ..it });
        }
    }

    /// Returns the nodes that block an upgrade to `level`, except those for which `is_waived` is
    /// true.
    pub(super) fn blockers(
        &self,
        level: FeatureLevel,
        is_waived: impl Fn(NodeId, BlockReason) -> bool,
    ) -> Vec<Blocker> {
        let blocker = |(&node, (name, support)): (&NodeId, &(String, Option<Support>))| {
            let reason = match support {
                None => BlockReason::Unreachable,
                Some(support) if support.level < level => BlockReason::Older(support.level),
                // The manual policy does not apply to level 2, which is inferred and never raised.
                Some(Support { policy: LevelPolicy::Manual, .. }) if level > FeatureLevel::V2 => {
                    BlockReason::Manual
                }
                Some(_) => return None,
            };
            (!is_waived(node, reason)).then(|| Blocker { node, name: name.clone(), reason })
        };
        let mut blockers: Vec<_> = self.0.iter().filter_map(blocker).collect();
        blockers.sort_by(|a, b| a.name.cmp(&b.name));
        blockers
    }

    /// The highest level that this release and all nodes that answered support.
    pub(super) fn common_level(&self) -> FeatureLevel {
        let levels = self.0.values().filter_map(|(_, support)| Some(support.as_ref()?.level));
        levels.fold(FeatureLevel::NEWEST, Ord::min)
    }
}
