//! Where a volume keeps the blocks of its model.

use super::model::BLOCK_BYTES;

pub(super) const MIB: usize = 1 << 20;
/// The blocks of a *region*, which is one MiB of the model and is contiguous in the volume.
pub(super) const MIB_BLOCKS: usize = MIB / BLOCK_BYTES;
/// The range that one leaf of a backup's tree covers. Checkpoints of backups, and the cursors of
/// restores and standbys, advance at its borders.
pub(super) const LEAF_BYTES: usize = 64 * MIB;

/// A volume's size determines its layout, so clones, snapshots and restores have that of their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// The model covers the whole volume.
    Dense,
    /// Each region lies across the border between two leaves, and the rest is never written. A
    /// comparison then costs no more than that of a small volume.
    Wide,
}

impl Layout {
    pub(super) fn of(size_bytes: usize) -> Layout {
        if size_bytes > LEAF_BYTES { Layout::Wide } else { Layout::Dense }
    }

    /// The size of a volume whose model has `blocks`.
    pub(super) fn size_bytes(self, blocks: usize) -> usize {
        match self {
            Layout::Dense => blocks * BLOCK_BYTES,
            Layout::Wide => blocks / MIB_BLOCKS * LEAF_BYTES + MIB,
        }
    }

    /// The position of a block of the model in the volume.
    pub(super) fn offset(self, block: usize) -> usize {
        match self {
            Layout::Dense => block * BLOCK_BYTES,
            Layout::Wide => {
                (block / MIB_BLOCKS + 1) * LEAF_BYTES - MIB / 2 + block % MIB_BLOCKS * BLOCK_BYTES
            }
        }
    }
}

/// The offsets of the regions of a volume.
pub(super) fn regions(size_bytes: usize) -> impl Iterator<Item = usize> {
    let layout = Layout::of(size_bytes);
    let offsets = (0..).map(move |region| layout.offset(region * MIB_BLOCKS));
    offsets.take_while(move |offset| *offset < size_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_determines_the_layout_and_its_regions() {
        for (layout, half_mibs) in [(Layout::Dense, [0, 2]), (Layout::Wide, [127, 255])] {
            let size_bytes = layout.size_bytes(2 * MIB_BLOCKS);
            assert_eq!(Layout::of(size_bytes), layout);
            assert!(regions(size_bytes).eq(half_mibs.map(|it| it * MIB / 2)));
        }
    }
}
