//! Where a volume's clients are, as far as that is not where its engine is.
//!
//! An attached volume has its engine on the node that it is attached to, and is served there. Other nodes
//! *relay* it: they serve it to their clients by passing I/O on to the engine. So an engine can move while
//! clients stay: its node is told where it shall go, answers what is under way, lets go, and says so;
//! from then on it relays. To attach a volume anew shuts all others out.

use super::{Attachment, Catalogue, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that relay each volume, and pending engine moves. This is an optional trailing section
/// of the stored catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoutingState {
    /// Who relays each volume.
    relays: BTreeMap<VolumeId, BTreeSet<NodeId>>,
    /// Where engines shall go.
    moves: BTreeMap<VolumeId, NodeId>,
}

impl RoutingState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// It is served by nobody, or by one node alone.
    pub(super) fn forget_volume(&mut self, volume: VolumeId) {
        self.relays.remove(&volume);
        self.moves.remove(&volume);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.moves.retain(|_, to| *to != node);
        self.relays.retain(|_, nodes| {
            nodes.remove(&node);
            !nodes.is_empty()
        });
    }

    pub(super) fn set_relays(&mut self, volume: VolumeId, node: NodeId, relays: bool) {
        let nodes = self.relays.entry(volume).or_default();
        let _ = if relays { nodes.insert(node) } else { nodes.remove(&node) };
        if nodes.is_empty() {
            self.relays.remove(&volume);
        }
    }
}

impl Catalogue {
    /// The nodes that relay a volume.
    pub fn relays(&self, volume: VolumeId) -> impl Iterator<Item = NodeId> {
        self.routes.relays.get(&volume).into_iter().flatten().copied()
    }

    /// Where a volume's engine shall go.
    #[must_use]
    pub fn moves_to(&self, volume: VolumeId) -> Option<NodeId> {
        self.routes.moves.get(&volume).copied()
    }

    /// The node for an engine that has to leave its own, of those that are `able` to take it. One that relays comes
    /// first: clients are there, and a host with several paths keeps one that is optimized. Then one with a
    /// replica, and then the one with the fewest engines.
    #[must_use]
    pub fn next_engine_node(
        &self,
        volume: &Volume,
        able: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let home = |volume: &Volume| volume.attached.map(|attached| attached.node);
        let engines = |node: NodeId| {
            let is_there = |other: &&Volume| self.moves_to(other.id).or(home(other)) == Some(node);
            self.volumes().filter(is_there).count()
        };
        let copies = || volume.set.members.iter().map(|copy| copy.node);
        let rank = |node: &NodeId| {
            let relays = self.relays(volume.id).any(|relay| relay == *node);
            (!relays, !copies().any(|copy| copy == *node), engines(*node))
        };
        let others =
            copies().chain(self.relays(volume.id)).filter(|node| Some(*node) != home(volume));
        others.filter(|node| able(*node)).min_by_key(rank)
    }

    /// The attachment of a volume in use.
    fn attachment(&mut self, volume: VolumeId) -> Result<Attachment, Rejected> {
        self.active(volume)?.attached.ok_or(Rejected::NotAttached(None))
    }

    pub(super) fn move_engine(
        &mut self,
        volume: VolumeId,
        to: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
        if !self.nodes.contains_key(&to) {
            return Err(Rejected::NoNode(to));
        }
        if self.attachment(volume)?.node == to {
            self.routes.moves.remove(&volume);
        } else {
            self.routes.moves.insert(volume, to);
        }
        Ok(CommandOutcome::Volume(self.active(volume)?.clone()))
    }

    pub(super) fn hand_over(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        to: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
        let Attachment { node: from, read_only } = self.attachment(volume)?;
        let held = self.active(volume)?;
        if held.epoch != epoch {
            return Err(Rejected::EpochMoved { held: held.epoch, expected: epoch });
        }
        if from != to {
            if self.routes.moves.get(&volume) != Some(&to) {
                return Err(Rejected::NotAttached(Some(from)));
            }
            self.active(volume)?.attached = Some(Attachment { node: to, read_only });
            self.routes.moves.remove(&volume);
            self.routes.set_relays(volume, to, false);
            self.routes.set_relays(volume, from, self.keeps_clients(volume, from));
        }
        Ok(CommandOutcome::Volume(self.active(volume)?.clone()))
    }

    pub(super) fn set_relay(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        relays: bool,
    ) -> Result<CommandOutcome, Rejected> {
        if relays && !self.nodes.contains_key(&node) {
            return Err(Rejected::NoNode(node));
        }
        let attached = self.attachment(volume)?.node;
        if attached != node {
            self.routes.set_relays(volume, node, relays);
        } else if !relays {
            return Err(Rejected::Attached(node));
        }
        Ok(CommandOutcome::Volume(self.active(volume)?.clone()))
    }
}
