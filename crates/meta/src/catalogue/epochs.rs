//! Epochs and attachment numbers after the recovery of a metadata group.

use super::Catalogue;
use holdfast_types::{AttachmentNo, Epoch};

impl Catalogue {
    /// The highest epoch that was granted.
    pub(crate) fn epoch_max(&self) -> Epoch {
        self.volumes().map(|volume| volume.epoch).max().unwrap_or(Epoch::ZERO)
    }

    /// Ensures that each volume's next epoch, and the next attachment number, exceed `floor`.
    pub(crate) fn raise_epochs(&mut self, floor: Epoch) {
        self.update_each(|volume| volume.epoch < floor, |volume| volume.epoch = floor);
        // If no attachment was numbered, no number can repeat.
        if self.last_attachment_no != AttachmentNo::ZERO {
            self.last_attachment_no = self.last_attachment_no.max(AttachmentNo::new(floor.get()));
        }
    }
}
