//! Conditional changes of a volume.
//!
//! Requests from automation can be delayed, repeated or concurrent, so preconditions are checked
//! atomically with the change. Changes are idempotent: one that is already in effect succeeds
//! regardless of its precondition.

use super::{Catalogue, LifecyclePhase, Volume};
use crate::{Access, Command, CommandOutcome, CommandResult, Rejected};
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

impl Precondition {
    /// Requires only that the volume is attached with this attachment number.
    #[must_use]
    pub fn attachment(number: AttachmentNo) -> Self {
        Self { attachment: Some(number), ..Self::default() }
    }
}

impl Volume {
    /// The id that the API reports and that `if_id` names. A snapshot view uses its snapshot's id,
    /// which is stable across views.
    #[must_use]
    pub fn shown_id(&self) -> String {
        self.view_origin().map_or_else(|| self.id.to_string(), |it| it.snapshot.to_string())
    }

    /// The number that `if_attachment` names, or `None` if the volume is detached.
    #[must_use]
    pub fn current_attachment(&self) -> Option<u64> {
        self.attached.map(|_| self.attachment_generation.map_or(0, |it| it.number.get()))
    }
}

impl Catalogue {
    /// The node that a volume was attached to. Its engine may have moved since.
    #[must_use]
    pub fn attached_node(&self, volume: &Volume) -> Option<NodeId> {
        let at = volume.attached?.node;
        Some(self.attachment_generation(volume.id).map_or(at, |it| it.node))
    }

    /// Executes a [`Command::If`].
    pub(super) fn apply_if(
        &mut self,
        volume: VolumeId,
        expected: &Precondition,
        command: &Command,
    ) -> CommandResult {
        let is_gone =
            self.addressable(volume).is_none_or(|it| it.phase == LifecyclePhase::Deleting);
        if is_gone && *command == (Command::DeleteVolume { volume }) {
            return Ok(CommandOutcome::Gone);
        }
        let held = self.active(volume)?;
        if self.is_in_effect(&held, expected, command) {
            return Ok(CommandOutcome::Volume(held.summary()));
        }
        let Err(failed) = self.compare(&held, expected) else { return self.dispatch(command) };
        // Released nodes refuse these even if they would change nothing, and all nodes must give the
        // same answer.
        if matches!(command, Command::Attach { .. } | Command::DeleteVolume { .. }) {
            return Err(failed);
        }
        // Any other command is in effect if executing it changes nothing.
        let mut trial = self.clone();
        trial.dispatch(command).ok().filter(|_| trial == *self).ok_or(failed)
    }

    /// Whether the volume is as `command` asks, although executing it again could change more. An
    /// attach, for example, would move the engine back and end the relays.
    fn is_in_effect(&self, held: &Volume, expected: &Precondition, command: &Command) -> bool {
        let is = |shared, read_only| {
            self.is_shared(held.id) == shared
                && held.attached.is_some_and(|at| at.read_only == read_only)
        };
        let is_user = |node| self.users(held).contains_key(&node);
        match *command {
            Command::Attach { node, access, .. } => match access {
                Access::Exclusive { read_only } => {
                    is(false, read_only)
                        && held.attachment_generation.is_some_and(|it| it.node == node)
                }
                Access::Shared { read_only } => is(true, read_only) && is_user(node),
                Access::Restricted { shared, read_only, .. } => {
                    is(shared, read_only) && held.restricted_users.contains(&node)
                }
                Access::NvmePath => held.serving_nodes().any(|it| it == node),
                Access::Unnumbered { .. } | Access::Reader => false,
            },
            Command::Release { node, .. } => !is_user(node),
            // An attachment with a lower number has ended permanently, so its detach is complete.
            Command::Detach { .. } => {
                let now = self.attachment_no(held.id);
                held.attached.is_none() || expected.attachment.is_some_and(|by| by < now)
            }
            Command::Resize { size_bytes, .. } => held.size_bytes == size_bytes,
            _ => false,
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
