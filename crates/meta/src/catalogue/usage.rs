//! Which nodes use a volume: the one that it was attached to, or several that *share* it.
//!
//! Those that share have one engine between them, and the others relay. Each has a number of its own, counted with
//! those of attachments, so that one can be shut out while the rest goes on. The first attaches the volume, and the
//! last detaches it.

use super::{Attachment, Catalogue, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use std::collections::BTreeMap;

impl Catalogue {
    /// Whether a volume is attached for as many nodes as ask.
    #[must_use]
    pub fn is_shared(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_some_and(|volume| !volume.shares.is_empty())
    }

    /// The nodes that a volume was given to, each with the number that its clients name.
    #[must_use]
    pub fn users(&self, volume: &Volume) -> BTreeMap<NodeId, AttachmentNo> {
        if let Some(shared) = self.volume(volume.id).filter(|it| !it.shares.is_empty()) {
            return shared.shares.clone();
        }
        let alone = self.attached_node(volume).map(|node| (node, self.attachment_no(volume.id)));
        alone.into_iter().collect()
    }

    /// Whether a volume is to have a replica where it is used.
    #[must_use]
    pub fn is_local(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_some_and(|volume| volume.keep_local)
    }

    /// The node that is to have a replica for that reason. While several use the volume, none is preferred.
    #[must_use]
    pub fn wanted_near(&self, volume: &Volume) -> Option<NodeId> {
        let users = self.is_local(volume.id).then(|| self.users(volume))?;
        users.keys().next().copied().filter(|_| users.len() == 1)
    }

    /// One more node uses a volume that is free, or shared in the same way.
    pub(super) fn share(
        &mut self,
        held: &Volume,
        by: Attachment,
    ) -> Result<CommandOutcome, Rejected> {
        match held.attached {
            None => self.attach(held.id, by, true)?,
            Some(at) if !held.shares.is_empty() && at.read_only == by.read_only => {
                self.set_relay(held.id, by.node, true)?
            }
            Some(at) => return Err(Rejected::Attached(at.node)),
        };
        let number = self.next_attachment_no();
        self.update(held.id, |held| _ = held.shares.insert(by.node, number))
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
        if at.node == node || held.engine_move == Some(node) {
            self.move_engine(held.id, next)?;
        }
        self.update(held.id, |held| {
            held.set_relay(node, false);
            held.shares = left;
        })
    }
}
