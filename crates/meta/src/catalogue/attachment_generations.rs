//! Whose turn it is with a volume: its attachment has a number.
//!
//! A volume that is taken from where it was attached, or attached again after it was detached, gets a number that no attachment
//! of any volume had before. That stays while engines move, nodes relay, and all of them start again. So whoever names
//! a number reaches the volume as long as nobody has taken it over, and never a later volume of the same name.
//!
//! Earlier releases do not count. So attachments are counted from the first [`Command::AttachNumbered`](crate::Command::AttachNumbered) on, and those of before
//! have no number until they are taken.

use super::Catalogue;
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentGeneration {
    /// The attachment number, which is never reused in the cluster.
    pub number: AttachmentNo,
    /// The node that it was given to. The engine may have moved since.
    pub node: NodeId,
    /// The epoch that was in force then: its engines have later ones.
    pub since: Epoch,
}

/// The latest attachment of each volume, and the counter that numbers attachments. This is an
/// optional trailing section of the stored catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttachmentGenerations {
    /// The number given last, to whichever volume.
    last: AttachmentNo,
    /// The last attachment of each volume, also when that is over.
    volumes: BTreeMap<VolumeId, AttachmentGeneration>,
}

impl AttachmentGenerations {
    /// Whether attachments are not counted yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.last == AttachmentNo::ZERO
    }

    /// A number that nobody has had.
    pub(super) fn next(&mut self) -> AttachmentNo {
        // What a peer's snapshot says may be any number.
        self.last = AttachmentNo::new(self.last.get().saturating_add(1));
        self.last
    }

    pub(super) fn begin(&mut self, volume: VolumeId, node: NodeId, since: Epoch) {
        let number = self.next();
        self.volumes.insert(volume, AttachmentGeneration { number, node, since });
    }

    pub(super) fn forget_volume(&mut self, volume: VolumeId) {
        self.volumes.remove(&volume);
    }

    /// No number up to this one is given any more.
    pub(super) fn skip_past(&mut self, number: AttachmentNo) {
        self.last = self.last.max(number);
    }
}

impl Catalogue {
    /// The attachment of a volume, or its last one when it is detached; none if it was never counted.
    #[must_use]
    pub fn attachment_generation(&self, volume: VolumeId) -> Option<AttachmentGeneration> {
        self.attachment_generations.volumes.get(&volume).copied()
    }

    /// The number of that, or zero.
    #[must_use]
    pub fn attachment_no(&self, volume: VolumeId) -> AttachmentNo {
        self.attachment_generation(volume)
            .map_or(AttachmentNo::ZERO, |attachment_generation| attachment_generation.number)
    }

    /// The number that was given last. A higher one is of a later catalogue; zero while none was given, as in a cluster
    /// with nodes of earlier releases.
    #[must_use]
    pub fn last_attachment_no(&self) -> AttachmentNo {
        self.attachment_generations.last
    }
}
