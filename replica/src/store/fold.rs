//! Finds the map leaves in which redirected blocks can be *folded* back into their slots.
//!
//! Once no snapshot shares a physical slot, its blocks that were redirected take space twice. The
//! next write to the slot folds them. This scan supplies the other slots to apply passes. It starts
//! when a head inherits slots from a deleted snapshot, and again when the disk is opened.

use super::{LeafNo, SlotStore};
use holdfast_types::StripeId;

impl SlotStore {
    /// Starts the scan of a map, if it is a head with redirected blocks.
    pub(super) fn scan_for_folds(&mut self, index: u32) {
        if self.volumes.get(index).is_some_and(|it| it.is_replica() && it.redirected > 0) {
            self.fold_scans.insert(index, 0);
        }
    }

    /// Whether folding may free space, including the leaves that a pass has already taken.
    pub(crate) fn is_folding(&self) -> bool {
        self.has_folds() || self.folded_by > self.superblock.generation
    }

    /// Whether any scan is unfinished.
    pub(crate) fn has_folds(&self) -> bool {
        !self.fold_scans.is_empty()
    }

    /// Returns the next leaf that its head does not share, and that has redirects or is being compacted.
    pub(crate) fn next_fold(&mut self) -> Option<(StripeId, LeafNo)> {
        let wants_all = self.compaction.is_running();
        loop {
            let (index, from) = self.fold_scans.pop_first()?;
            let Some(head) = self.volumes.get(index).filter(|it| it.is_replica()) else { continue };
            let (_, inherited) = self.volumes.frozen_at(head.lineage.parent);
            let found = head
                .map
                .next_stored(from, |it| it.generation > inherited && (wants_all || it.annex != 0));
            if let Some(leaf) = found {
                self.fold_scans.insert(index, leaf + 1);
                self.folded_by = self.superblock.generation + 1;
                return Some((head.state.stripe, LeafNo(leaf)));
            }
        }
    }
}
