//! Which nodes use a volume: the one that it was attached to, or several that *share* it.
//!
//! Those that share have one engine between them, and the others relay. Each has a number of its own, counted with
//! those of attachments, so that one can be shut out while the rest goes on. The first attaches the volume, and the
//! last detaches it.

use super::{Attachment, Catalogue, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Records which nodes use each volume. This is an optional trailing section of the stored
/// catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeUsers {
    /// Of attached volumes only, and never without a node.
    shares: BTreeMap<VolumeId, BTreeMap<NodeId, AttachmentNo>>,
    /// Volumes that are to have a replica where they are used.
    local: BTreeSet<VolumeId>,
}

impl VolumeUsers {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn end_shares(&mut self, volume: VolumeId) {
        self.shares.remove(&volume);
    }

    pub(super) fn forget_volume(&mut self, volume: VolumeId) {
        self.end_shares(volume);
        self.local.remove(&volume);
    }
}

impl Catalogue {
    /// Whether a volume is attached for as many nodes as ask.
    #[must_use]
    pub fn is_shared(&self, volume: VolumeId) -> bool {
        self.usage.shares.contains_key(&volume)
    }

    /// The nodes that a volume was given to, each with the number that its clients name.
    #[must_use]
    pub fn users(&self, volume: &Volume) -> BTreeMap<NodeId, AttachmentNo> {
        let alone = self.attached_node(volume).map(|node| (node, self.attachment_no(volume.id)));
        self.usage.shares.get(&volume.id).cloned().unwrap_or_else(|| alone.into_iter().collect())
    }

    /// Whether a volume is to have a replica where it is used.
    #[must_use]
    pub fn is_local(&self, volume: VolumeId) -> bool {
        self.usage.local.contains(&volume)
    }

    /// The node that is to have a replica for that reason. While several use the volume, none is preferred.
    #[must_use]
    pub fn wanted_near(&self, volume: &Volume) -> Option<NodeId> {
        let users = self.is_local(volume.id).then(|| self.users(volume))?;
        users.keys().next().copied().filter(|_| users.len() == 1)
    }

    pub(super) fn keep_local(
        &mut self,
        volume: VolumeId,
        local: bool,
    ) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?.clone();
        let all = &mut self.usage.local;
        let _ = if local { all.insert(volume) } else { all.remove(&volume) };
        Ok(CommandOutcome::Volume(held))
    }

    /// One more node uses a volume that is free, or shared in the same way.
    pub(super) fn share(
        &mut self,
        held: &Volume,
        by: Attachment,
    ) -> Result<CommandOutcome, Rejected> {
        let shared = match held.attached {
            None => self.take(held.id, by)?,
            Some(at) if self.is_shared(held.id) && at.read_only == by.read_only => {
                self.set_relay(held.id, by.node, true)?
            }
            Some(at) => return Err(Rejected::Attached(at.node)),
        };
        self.usage
            .shares
            .entry(held.id)
            .or_default()
            .insert(by.node, self.attachment_generations.next());
        Ok(shared)
    }

    /// A node that uses a volume does so no longer.
    pub(super) fn release(
        &mut self,
        held: &Volume,
        node: NodeId,
    ) -> Result<CommandOutcome, Rejected> {
        let mut left = self.users(held);
        left.remove(&node);
        let (Some(&next), Some(at)) = (left.keys().next(), held.attached) else {
            return self.detach(held.id);
        };
        if at.node == node || self.moves_to(held.id) == Some(node) {
            self.move_engine(held.id, next)?;
        }
        self.routes.set_relays(held.id, node, false);
        self.usage.shares.insert(held.id, left);
        Ok(CommandOutcome::Volume(held.clone()))
    }

    /// Whether a node may have clients of a volume that stay when its engine leaves.
    pub(super) fn keeps_clients(&self, volume: VolumeId, node: NodeId) -> bool {
        self.usage.shares.get(&volume).is_none_or(|users| users.contains_key(&node))
    }

    /// The numbers of all that share a volume are over.
    pub(super) fn renumber_shares(&mut self, volume: VolumeId) {
        for number in self.usage.shares.get_mut(&volume).into_iter().flat_map(BTreeMap::values_mut)
        {
            *number = self.attachment_generations.next();
        }
    }
}
