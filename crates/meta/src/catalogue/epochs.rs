//! Epochs, and numbers of attachments, of a cluster whose metadata group was recovered.

use super::Catalogue;
use holdfast_types::{AttachmentNo, Epoch};

impl Catalogue {
    /// The highest epoch that was granted.
    pub(crate) fn epoch_max(&self) -> Epoch {
        self.volumes.values().map(|volume| volume.epoch).max().unwrap_or(Epoch::ZERO)
    }

    /// Has the next epoch of each volume, and the next number of an attachment, be above `floor`.
    pub(crate) fn raise_epochs(&mut self, floor: Epoch) {
        for volume in self.volumes.values_mut() {
            volume.epoch = volume.epoch.max(floor);
        }
        // Where none was counted, none can come again.
        if !self.attachment_generations.is_empty() {
            self.attachment_generations.skip_past(AttachmentNo::new(floor.get()));
        }
    }
}
