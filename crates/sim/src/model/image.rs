//! The content of a volume at one LSN, and its committed snapshots.

use super::{BLOCK_SECTORS, WriteId};
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, SLOT_BLOCKS, SlotNo, SnapshotId};
use std::{rc::Rc, sync::Arc};

/// The write that each sector of a block comes from.
pub(super) type SectorWrites = [WriteId; BLOCK_SECTORS];

/// The content of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The checksum of each block, or `None` for a hole.
    pub blocks: Vec<Option<u32>>,
    /// What clients read in each block.
    pub writes: Vec<SectorWrites>,
}

impl Image {
    /// Returns the image with this size. Added blocks are holes.
    #[must_use]
    pub fn resized(mut self, blocks: u64) -> Self {
        self.blocks.resize(blocks as usize, None);
        self.writes.resize(blocks as usize, SectorWrites::default());
        self
    }

    /// Returns the size in slots.
    #[must_use]
    pub fn slots(&self) -> u64 {
        self.blocks.len().div_ceil(SLOT_BLOCKS) as u64
    }

    /// Returns what a replica must report for the slots that hold data.
    #[must_use]
    pub fn digests(&self) -> Vec<SlotDigest> {
        let digests = (0..self.slots()).map(|slot| self.digest(slot));
        digests.filter(|digest| digest.mask != 0).collect()
    }

    /// Returns the digest of one slot, which is empty beyond the end.
    #[must_use]
    pub fn digest(&self, slot: u64) -> SlotDigest {
        let mut digest = SlotDigest { slot: SlotNo::new(slot), mask: 0, crcs: [0; SLOT_BLOCKS] };
        let blocks = self.blocks.iter().skip(slot as usize * SLOT_BLOCKS).take(SLOT_BLOCKS);
        for (index, crc) in blocks.enumerate() {
            let Some(crc) = crc else { continue };
            digest.mask |= 1 << index;
            digest.crcs[index] = *crc;
        }
        digest
    }
}

/// A snapshot whose creation is committed.
#[derive(Clone, Debug)]
pub struct ModelSnapshot {
    /// The LSN of the record that created the snapshot.
    pub lsn: Lsn,
    /// The committed state at that LSN.
    pub image: Rc<Image>,
    /// The label of the record that created the snapshot.
    pub label: Arc<[u8]>,
    /// The snapshot that the volume had last created or reverted to.
    pub parent: Option<SnapshotId>,
    /// The LSN of the snapshot's committed deletion.
    pub deleted: Option<Lsn>,
}

/// What a newly committed snapshot record has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotChange {
    /// A snapshot was created.
    Created,
    /// An existing snapshot was deleted.
    Deleted {
        /// The deleted snapshot.
        id: SnapshotId,
        /// The volume was last reverted to this snapshot.
        was_revert_target: bool,
    },
    /// The volume was reverted.
    Reverted {
        /// The target is not an ancestor of the state that it replaced.
        is_forward: bool,
    },
    /// No engine may log this record, for the given reason.
    Illegal(String),
}
