//! The stamps of an encrypted volume's blocks. They are where the checksums are: with the records of
//! the log, then in the map.

use super::{
    find::{Finder, bits},
    record::LogOp,
    replica::VolIx,
};
use crate::store::Lookup;
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS, SlotNo};
use holdfast_wire::Stamp;

/// By block; [`Stamp::HOLE`] where there is no data.
pub(super) type SlotStamps = [Stamp; SLOT_BLOCKS];

impl Finder<'_> {
    /// The stamps of a whole slot as of `seen`. Its leaf is in memory.
    pub(super) fn slot_stamps(&mut self, at: VolIx, seen: Lsn, slot: SlotNo) -> SlotStamps {
        // A fetched slot has what records at or below its LSN did.
        let mapped = match self.replicas.get(at).map(|volume| self.store.lookup(volume.id, slot)) {
            Some(Lookup::Record(map)) => map.lsn,
            _ => Lsn::ZERO,
        };
        self.find_stamps(at, (mapped, seen), slot, BlockMask::MAX)
    }

    /// The stamps of the blocks `wanted`, from the records behind `above` and up to `seen`,
    /// else from the map, whose leaf is in memory if it is needed.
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
