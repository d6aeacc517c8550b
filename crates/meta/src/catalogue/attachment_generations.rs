//! Whose turn it is with a volume: its attachment has a number.
//!
//! A volume that is taken from where it was attached, or attached again after it was detached, gets a number that no attachment
//! of any volume had before. That stays while engines move, nodes relay, and all of them start again. So whoever names
//! a number reaches the volume as long as nobody has taken it over, and never a later volume of the same name.
//!
//! Earlier releases do not count. So attachments are counted from the first [`Command::AttachNumbered`](crate::Command::AttachNumbered) on, and those of before
//! have no number until they are taken.

use super::{Catalogue, Volume};
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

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

impl Catalogue {
    /// The attachment of a volume, or its last one when it is detached; none if it was never counted.
    #[must_use]
    pub fn attachment_generation(&self, volume: VolumeId) -> Option<AttachmentGeneration> {
        self.volume(volume)?.attachment_generation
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
        self.last_attachment_no
    }

    pub(super) fn next_attachment_no(&mut self) -> AttachmentNo {
        // A peer's snapshot may contain any number.
        self.last_attachment_no =
            AttachmentNo::new(self.last_attachment_no.get().saturating_add(1));
        self.last_attachment_no
    }

    /// Gives `volume` a new attachment number, which belongs to `node`.
    pub(super) fn begin_attachment(&mut self, volume: &mut Volume, node: NodeId) {
        let (number, since) = (self.next_attachment_no(), volume.epoch);
        volume.attachment_generation = Some(AttachmentGeneration { number, node, since });
    }
}
