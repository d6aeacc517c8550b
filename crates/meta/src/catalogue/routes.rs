//! Relays and engine moves.
//!
//! An attached volume is served on its engine's node. Other nodes can *relay* it by forwarding
//! their clients' I/O to the engine. An engine can therefore move while clients stay connected: its
//! node learns the target, finishes the requests in flight, proposes the handover, and becomes a
//! relay. A new attachment removes all relays.

use super::{Attachment, Catalogue, Volume};
use crate::{CommandResult, Rejected};
use holdfast_types::{Epoch, NodeId, VolumeId};

impl Volume {
    /// The nodes that accept the volume's clients: the engine's node, and then the relays.
    pub fn serving_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.attached.map(|attached| attached.node).into_iter().chain(self.relays.iter().copied())
    }

    pub(super) fn set_relay(&mut self, node: NodeId, relays: bool) {
        if relays {
            self.relays.insert(node);
        } else {
            self.relays.remove(&node);
            self.readers.remove(&node);
            self.nvme_paths.remove(&node);
        }
    }

    /// Ends the maintenance attachment, the engine move and the relay that involve `node`.
    pub(super) fn leave(&mut self, node: NodeId) {
        self.maintenance_node.take_if(|at| *at == node);
        self.engine_move.take_if(|to| *to == node);
        self.set_relay(node, false);
    }

    fn attachment(&self) -> Result<Attachment, Rejected> {
        self.attached.ok_or(Rejected::NotAttached(None))
    }
}

impl Catalogue {
    /// The nodes that relay a volume.
    pub fn relays(&self, volume: VolumeId) -> impl Iterator<Item = NodeId> {
        self.volume(volume).into_iter().flat_map(|volume| &volume.relays).copied()
    }

    /// The target of the volume's pending engine move.
    #[must_use]
    pub fn moves_to(&self, volume: VolumeId) -> Option<NodeId> {
        self.volume(volume)?.engine_move
    }

    /// Chooses a new node for an engine among those that are `able` to run it. Relays come first,
    /// because they have clients, and a multipath host then keeps an optimized path. Next come
    /// the nodes with the most replicas, and then the node with the fewest engines.
    #[must_use]
    pub fn next_engine_node(
        &self,
        volume: &Volume,
        able: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let home = volume.attached.map(|attached| attached.node);
        let copies = || volume.voters().map(|copy| copy.node);
        let rank = |node: &NodeId| {
            let relays = self.relays(volume.id).any(|relay| relay == *node);
            let held = copies().filter(|copy| copy == node).count();
            (!relays, std::cmp::Reverse(held), self.stripe_engine_count(*node))
        };
        let others = copies().chain(self.relays(volume.id)).filter(|node| Some(*node) != home);
        others.filter(|node| able(*node)).min_by_key(rank)
    }

    pub(super) fn move_engine(&mut self, volume: VolumeId, to: NodeId) -> CommandResult {
        self.known_node(to)?;
        let mut held = self.active(volume)?;
        held.engine_move = (held.attachment()?.node != to).then_some(to);
        Ok(self.store(held))
    }

    pub(super) fn hand_over(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        to: NodeId,
    ) -> CommandResult {
        let mut held = self.active(volume)?;
        let Attachment { node: from, read_only } = held.attachment()?;
        held.check_epoch(epoch)?;
        if from != to {
            if held.engine_move.take() != Some(to) {
                return Err(Rejected::NotAttached(Some(from)));
            }
            held.attached = Some(Attachment { node: to, read_only });
            held.relays.remove(&to);
            let keeps_clients = (held.shared_attachments.is_empty()
                && held.restricted_users.is_empty())
                || held.shared_attachments.contains_key(&from)
                || held.readers.contains(&from);
            held.set_relay(from, keeps_clients);
        }
        Ok(self.store(held))
    }

    pub(super) fn set_relay(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        relays: bool,
    ) -> CommandResult {
        if relays {
            self.known_node(node)?;
        }
        let mut held = self.active(volume)?;
        held.readers.remove(&node);
        held.nvme_paths.remove(&node);
        if held.attachment()?.node != node {
            held.set_relay(node, relays);
        } else if !relays {
            return Err(Rejected::Attached(node));
        }
        Ok(self.store(held))
    }

    pub(super) fn attach_reader(&mut self, volume: VolumeId, node: NodeId) -> CommandResult {
        let held = self.active(volume)?;
        if self.users(&held).contains_key(&node) {
            return Err(Rejected::Attached(node));
        }
        self.set_relay(volume, node, true)?;
        self.update(volume, |held| _ = held.readers.insert(node))
    }
}
