//! Where a volume's clients are, as far as that is not where its engine is.
//!
//! An attached volume has its engine on the node that it is attached to, and is served there. Other nodes
//! *relay* it: they serve it to their clients by passing I/O on to the engine. So an engine can move while
//! clients stay: its node is told where it shall go, answers what is under way, lets go, and says so;
//! from then on it relays. To attach a volume anew shuts all others out.

use super::{Attachment, Catalogue, IndexKey, Volume};
use crate::{CommandOutcome, Precondition, Rejected};
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};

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
        }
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

    /// Where a volume's engine shall go.
    #[must_use]
    pub fn moves_to(&self, volume: VolumeId) -> Option<NodeId> {
        self.volume(volume)?.engine_move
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
        let home = volume.attached.map(|attached| attached.node);
        let engines = |node: NodeId| self.volumes.totals(&IndexKey::Engine(node)).volumes;
        let copies = || volume.set.members.iter().map(|copy| copy.node);
        let rank = |node: &NodeId| {
            let relays = self.relays(volume.id).any(|relay| relay == *node);
            (!relays, !copies().any(|copy| copy == *node), engines(*node))
        };
        let others = copies().chain(self.relays(volume.id)).filter(|node| Some(*node) != home);
        others.filter(|node| able(*node)).min_by_key(rank)
    }

    pub(super) fn move_engine(
        &mut self,
        volume: VolumeId,
        to: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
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
    ) -> Result<CommandOutcome, Rejected> {
        let mut held = self.active(volume)?;
        let Attachment { node: from, read_only } = held.attachment()?;
        held.check_epoch(epoch)?;
        if from != to {
            if held.engine_move.take() != Some(to) {
                return Err(Rejected::NotAttached(Some(from)));
            }
            held.attached = Some(Attachment { node: to, read_only });
            held.relays.remove(&to);
            let keeps_clients = held.shares.is_empty()
                || held.shares.contains_key(&from)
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
    ) -> Result<CommandOutcome, Rejected> {
        if relays {
            self.known_node(node)?;
        }
        let mut held = self.active(volume)?;
        held.readers.remove(&node);
        if held.attachment()?.node != node {
            held.set_relay(node, relays);
        } else if !relays {
            return Err(Rejected::Attached(node));
        }
        Ok(self.store(held))
    }

    pub(super) fn attach_reader(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        attachment: AttachmentNo,
    ) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?;
        self.compare(&held, &Precondition { attachment: Some(attachment), ..Default::default() })?;
        if self.users(&held).contains_key(&node) {
            return Err(Rejected::Attached(node));
        }
        self.set_relay(volume, node, true)?;
        self.update(volume, |held| _ = held.readers.insert(node))
    }
}
