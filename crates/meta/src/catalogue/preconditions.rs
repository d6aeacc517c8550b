//! Changes of a volume that are made only if it is as whoever asks for them takes it to be.
//!
//! Automation asks late, twice, and at the same time as others. So what is expected is compared where the change is made. What is
//! done already is done, whatever was expected: a repetition succeeds and changes nothing.

use super::{Attachment, Catalogue, LifecyclePhase, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// What is taken for granted of a volume; by default nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// It is attached to no node.
    pub free: bool,
    /// It is attached, and was given to this node. Its engine may have moved since.
    pub node: Option<NodeId>,
    /// It is attached by this one.
    pub attachment: Option<AttachmentNo>,
    /// This is the epoch that was granted last.
    pub epoch: Option<Epoch>,
}

/// A change of a volume that can be asked for twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeChange {
    /// As [`Command::AttachNumbered`](crate::Command::AttachNumbered). One that the volume has already stays as it is, also where its engine is and
    /// who relays.
    Attach {
        /// The node to attach the volume to.
        node: NodeId,
        /// Whether writes are refused.
        read_only: bool,
    },
    /// As [`Command::Detach`](crate::Command::Detach).
    Detach,
    /// As [`Command::DeleteVolume`](crate::Command::DeleteVolume).
    Delete,
    /// As [`Command::Resize`](crate::Command::Resize).
    Resize {
        /// The new size.
        size_bytes: u64,
    },
    /// A node uses it beside others that do so in the same way.
    Share {
        /// The node that starts sharing the volume.
        node: NodeId,
        /// Whether writes are refused, to all of them.
        read_only: bool,
    },
    /// A node does not use it any more, if it did. After the last it is detached.
    Release {
        /// The node that releases the volume.
        node: NodeId,
    },
}

impl Catalogue {
    /// The node that an attached volume was given to. Its engine may have moved since.
    #[must_use]
    pub fn attached_node(&self, volume: &Volume) -> Option<NodeId> {
        let at = volume.attached?.node;
        Some(
            self.attachment_generation(volume.id)
                .map_or(at, |attachment_generation| attachment_generation.node),
        )
    }

    pub(super) fn change(
        &mut self,
        volume: VolumeId,
        expected: &Precondition,
        change: VolumeChange,
    ) -> Result<CommandOutcome, Rejected> {
        if change == VolumeChange::Delete
            && self.volume(volume).is_none_or(|held| held.phase == LifecyclePhase::Deleting)
        {
            return Ok(CommandOutcome::Gone);
        }
        let held = self.active(volume)?;
        if self.is_done(&held, expected, change) {
            return Ok(CommandOutcome::Volume(held.summary()));
        }
        self.compare(&held, expected)?;
        match change {
            VolumeChange::Attach { node, read_only } => {
                self.attach(volume, Attachment { node, read_only }, true)
            }
            VolumeChange::Detach => self.detach(volume),
            VolumeChange::Delete => self.delete_volume(volume),
            VolumeChange::Resize { size_bytes } => self.resize(volume, size_bytes),
            VolumeChange::Share { node, read_only } => {
                self.share(&held, Attachment { node, read_only })
            }
            VolumeChange::Release { node } => self.release(&held, node),
        }
    }

    fn is_done(&self, held: &Volume, expected: &Precondition, change: VolumeChange) -> bool {
        let is = |shared, read_only| {
            self.is_shared(held.id) == shared
                && held.attached.is_some_and(|at| at.read_only == read_only)
        };
        match change {
            VolumeChange::Attach { node, read_only } => {
                is(false, read_only)
                    && self
                        .attachment_generation(held.id)
                        .is_some_and(|attachment_generation| attachment_generation.node == node)
            }
            VolumeChange::Share { node, read_only } => {
                is(true, read_only) && self.users(held).contains_key(&node)
            }
            VolumeChange::Release { node } => !self.users(held).contains_key(&node),
            // What is over never comes back.
            VolumeChange::Detach => {
                let now = self.attachment_no(held.id);
                held.attached.is_none() || expected.attachment.is_some_and(|by| by < now)
            }
            VolumeChange::Delete => false,
            VolumeChange::Resize { size_bytes } => held.size_bytes == size_bytes,
        }
    }

    /// Checks the conditions of a change, and returns the first one that fails.
    pub fn compare(&self, held: &Volume, expected: &Precondition) -> Result<(), Rejected> {
        let home = self.attached_node(held);
        if let Some(node) = home.filter(|_| expected.free) {
            return Err(Rejected::Attached(node));
        }
        if expected.node.is_some() && expected.node != home {
            return Err(Rejected::NotAttached(home));
        }
        let now = self.attachment_no(held.id);
        match expected.attachment {
            Some(_) if home.is_none() => return Err(Rejected::NotAttached(None)),
            Some(expected) if expected != now => {
                return Err(Rejected::AttachmentMoved { held: now, expected });
            }
            _ => {}
        }
        expected.epoch.map_or(Ok(()), |epoch| held.check_epoch(epoch))
    }
}
