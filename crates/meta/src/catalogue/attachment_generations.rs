//! Attachment numbers, which fence the clients of earlier attachments.
//!
//! A volume gets a new number when another node takes it over, or when it is attached after a
//! detach. Numbers are unique across all volumes, and survive engine moves, relay changes and
//! restarts. A client that presents a number therefore reaches the volume only until it is taken
//! over, and never reaches a later volume of the same name.
//!
//! Earlier releases do not number attachments. Numbering starts with the first
//! [exclusive attachment](crate::Access::Exclusive), and older attachments have no
//! number until they are attached again.

use super::{Catalogue, Volume};
use crate::FeatureLevel;
use holdfast_types::{AttachmentNo, Epoch, NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// A numbered attachment of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentGeneration {
    /// The attachment number, which is never reused in the cluster.
    pub number: AttachmentNo,
    /// The node that the volume was attached to. The engine may have moved since.
    pub node: NodeId,
    /// The volume's epoch when it was attached. This attachment's engines have later epochs.
    pub since: Epoch,
}

impl Catalogue {
    /// The volume's current attachment, or its last one if it is detached. Returns `None` if it
    /// never had a numbered one.
    #[must_use]
    pub fn attachment_generation(&self, volume: VolumeId) -> Option<AttachmentGeneration> {
        self.volume(volume)?.attachment_generation
    }

    /// The number of the volume's current or last attachment, or zero if it has none.
    #[must_use]
    pub fn attachment_no(&self, volume: VolumeId) -> AttachmentNo {
        self.attachment_generation(volume).map_or(AttachmentNo::ZERO, |it| it.number)
    }

    /// The attachment number that was assigned last. A higher number comes from a newer catalogue.
    /// It is zero until numbering starts, as in a cluster with nodes of earlier releases.
    #[must_use]
    pub fn last_attachment_no(&self) -> AttachmentNo {
        self.last_attachment_no
    }

    pub(super) fn next_attachment_no(&mut self) -> AttachmentNo {
        // Saturate, because a peer's snapshot may contain any number.
        self.last_attachment_no =
            AttachmentNo::new(self.last_attachment_no.get().saturating_add(1));
        self.last_attachment_no
    }

    /// Gives `volume` a new attachment number, which belongs to `node`.
    pub(super) fn begin_attachment(&mut self, volume: &mut Volume, node: NodeId) {
        let (number, since) = (self.next_attachment_no(), volume.epoch);
        if self.feature_level() >= FeatureLevel::V7 {
            let is_first = volume.attachment_generation.is_none();
            volume.nvme_ids_from.get_or_insert((number, is_first));
        }
        volume.attachment_generation = Some(AttachmentGeneration { number, node, since });
    }
}
