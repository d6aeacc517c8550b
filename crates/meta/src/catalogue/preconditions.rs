//! Conditional changes of a volume.
//!
//! Requests from automation can be delayed, repeated or concurrent, so preconditions are checked
//! atomically with the change. Changes are idempotent: one that is already in effect succeeds
//! regardless of its precondition.

use super::{Attachment, Catalogue, LifecyclePhase, Volume};
use crate::{CommandOutcome, Rejected};
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// The conditions that a volume must meet. The default has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// The volume must be detached.
    pub free: bool,
    /// The volume must be attached to this node, although its engine may have moved since.
    pub node: Option<NodeId>,
    /// The volume must be attached with this attachment number.
    pub attachment: Option<AttachmentNo>,
    /// This must be the volume's current epoch.
    pub epoch: Option<Epoch>,
}

/// An idempotent change of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeChange {
    /// Like [`Command::AttachNumbered`](crate::Command::AttachNumbered), except that an identical
    /// existing attachment is left unchanged, including its engine's location and its relays.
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
    /// Adds a node to those that share the volume. All must use the same access mode.
    Share {
        /// The node that starts sharing the volume.
        node: NodeId,
        /// Whether writes are refused on all sharing nodes.
        read_only: bool,
    },
    /// Ends a node's use of the volume, if any. Releasing the last user detaches the volume.
    Release {
        /// The node that releases the volume.
        node: NodeId,
    },
    /// Makes a node a relay, unless it already serves the volume. A reader stays a reader.
    AddPath {
        /// The node to which an NVMe host has connected.
        node: NodeId,
    },
}

impl Catalogue {
    /// The node that a volume was attached to. Its engine may have moved since.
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
                self.attach_shared(&held, Attachment { node, read_only })
            }
            VolumeChange::Release { node } => self.release(&held, node),
            VolumeChange::AddPath { node } => {
                self.set_relay(volume, node, true)?;
                self.update(volume, |it| _ = it.nvme_paths.insert(node))
            }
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
            // An attachment with a lower number has ended permanently, so its detach is complete.
            VolumeChange::Detach => {
                let now = self.attachment_no(held.id);
                held.attached.is_none() || expected.attachment.is_some_and(|by| by < now)
            }
            VolumeChange::AddPath { node } => held.serving_nodes().any(|it| it == node),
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
