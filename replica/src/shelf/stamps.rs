//! Looks up the authentication metadata (`Stamp`) of encrypted blocks. Like checksums, it is stored
//! with the log records and later in the map.

use super::{
    find::{Finder, bits},
    record::LogOp,
    replica::VolIx,
};
use crate::store::Lookup;
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS, SlotNo};
use holdfast_wire::Stamp;

/// The authentication metadata of each block in a slot, with [`Stamp::HOLE`] for absent blocks.
pub(super) type SlotStamps = [Stamp; SLOT_BLOCKS];

impl Finder<'_> {
    /// Returns the authentication metadata of a whole slot as of `seen`. Its map leaf must be
    /// cached.
    pub(super) fn slot_stamps(&mut self, at: VolIx, seen: Lsn, slot: SlotNo) -> SlotStamps {
        // A fetched slot has what records at or below its LSN did.
        let mapped = match self.replicas.get(at).map(|volume| self.store.lookup(volume.id, slot)) {
            Some(Lookup::Record(map)) => map.lsn,
            _ => Lsn::ZERO,
        };
        self.find_stamps(at, (mapped, seen), slot, BlockMask::MAX)
    }

    /// Returns the authentication metadata of the `wanted` blocks, from records after `above` and
    /// up to `seen`, or else from the map. The leaf must be cached if it is needed.
    pub(super) fn find_stamps(
        &self,
        at: VolIx,
        (above, seen): (Lsn, Lsn),
        slot: SlotNo,
        mut wanted: BlockMask,
    ) -> SlotStamps {
        let mut found = [Stamp::HOLE; SLOT_BLOCKS];
        let Some(volume) = self.replicas.get(at) else { return found };
        let chain = self.replicas.chain(volume, slot, seen);
        for (lsn, covers) in chain.take_while(|(lsn, _)| *lsn > above) {
            if let Some(LogOp::Write { range, crcs, .. } | LogOp::Fresh { range, crcs, .. }) =
                volume.log.record(lsn).map(|record| &record.op)
            {
                for i in bits(wanted & covers) {
                    let nth = slot.first_block().get() + i as u64 - range.start.get();
                    found[i] = crcs.stamps()[nth as usize];
                }
            }
            wanted &= !covers;
            if wanted == 0 {
                return found;
            }
        }
        for (i, stamp) in self.store.stamps(volume.id, slot).enumerate() {
            if wanted & 1 << i != 0 {
                found[i] = stamp;
            }
        }
        found
    }
}
