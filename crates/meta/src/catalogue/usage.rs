//! Which nodes use a volume: the one that it was attached to, or several that *share* it.
//!
//! Sharing nodes use one engine, and those without it relay. Each has its own attachment number, so
//! that it can be fenced while the others continue. The first node attaches the volume, and the
//! last one detaches it.

use super::{Attachment, Catalogue, Volume};
use crate::{CommandOutcome, CommandResult, Rejected};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use std::collections::BTreeMap;

impl Catalogue {
    /// Whether a volume is attached in shared mode.
    #[must_use]
    pub fn is_shared(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_some_and(|volume| !volume.shared_attachments.is_empty())
    }

    /// The nodes that use a volume, each with the attachment number that its clients present.
    #[must_use]
    pub fn users(&self, volume: &Volume) -> BTreeMap<NodeId, AttachmentNo> {
        if let Some(shared) = self.volume(volume.id).filter(|it| !it.shared_attachments.is_empty())
        {
            return shared.shared_attachments.clone();
        }
        let alone = self.attached_node(volume).map(|node| (node, self.attachment_no(volume.id)));
        alone.into_iter().collect()
    }

    /// Whether a volume should have a replica on the node that uses it.
    #[must_use]
    pub fn is_local(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_some_and(|volume| volume.settings.keep_local)
    }

    /// The node that should have a local replica. There is none while several nodes use the volume.
    #[must_use]
    pub fn local_replica_node(&self, volume: &Volume) -> Option<NodeId> {
        let users = self.is_local(volume.id).then(|| self.users(volume))?;
        users.keys().next().copied().filter(|it| users.len() == 1 && !self.is_restricted(*it))
    }

    /// Adds a user to a volume that is detached, or shared with the same access mode.
    pub(super) fn attach_shared(&mut self, volume: VolumeId, by: Attachment) -> CommandResult {
        let held = self.active(volume)?;
        match held.attached {
            None => self.attach_for(by.node, held.id, by, true)?,
            Some(at) if !held.shared_attachments.is_empty() && at.read_only == by.read_only => {
                self.set_relay(held.id, by.node, true)?
            }
            Some(at) => return Err(Rejected::Attached(held.reported_node(at))),
        };
        let number = self.next_attachment_no();
        self.update(held.id, |held| _ = held.shared_attachments.insert(by.node, number))
    }

    /// Removes a user, and detaches the volume if it was the last one.
    pub(super) fn release(&mut self, volume: VolumeId, node: NodeId) -> CommandResult {
        let held = self.active(volume)?;
        let mut left = self.users(&held);
        if left.remove(&node).is_none() {
            return Ok(CommandOutcome::Volume(held.summary()));
        }
        let Some(at) = held.attached.filter(|_| !left.is_empty()) else {
            return self.detach(held.id);
        };
        if (at.node == node || held.engine_move == Some(node))
            && let Some(next) = self.engine_refuge(&held, node)
        {
            self.move_engine(held.id, next)?;
        }
        self.update(held.id, |held| {
            held.set_relay(node, false);
            held.shared_attachments = left;
            held.restricted_users.remove(&node);
        })
    }
}
