//! Reference models of each volume: the records that were sent, those that were acknowledged, and
//! every version of every block.

mod content;
mod encryption;
mod image;
mod reference_log;
mod volume;

pub use content::{BLOCK_SECTORS, SECTOR_BYTES, WriteId};
pub use encryption::EncryptionModel;
pub use image::{Image, ModelSnapshot, SnapshotChange};
pub use reference_log::{RecordEffect, RecordId, ReferenceLog};
pub use volume::{Existence, LogEntry, SentOp, VolumeModel};

use holdfast_types::StripeId;
use std::collections::BTreeMap;

/// The expected state of a node's volumes. The simulator keeps it across crashes.
#[derive(Clone, Debug, Default)]
pub struct Model {
    /// The volumes that were created or are being created, by id.
    pub volumes: BTreeMap<StripeId, VolumeModel>,
    /// Deleted volumes, whose ids may be used again for empty ones.
    pub deleted: Vec<StripeId>,
    last_write: u64,
}

impl Model {
    /// The number of the next write.
    pub fn next_write(&mut self) -> WriteId {
        self.last_write += 1;
        WriteId(self.last_write)
    }
}
