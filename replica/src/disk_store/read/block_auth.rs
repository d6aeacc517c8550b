//! Looks up the authentication metadata (`BlockAuth`) of encrypted blocks. Like checksums, it is stored
//! with the log records and later in the map.

use crate::disk_store::{
    read::find::{BlockLocator, bits},
    record::LogOp,
    replica::VolIx,
};
use crate::store::MapLookup;
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS, SlotNo};
use holdfast_wire::BlockAuth;

/// The authentication metadata of each block in a slot, with [`BlockAuth::HOLE`] for absent blocks.
pub(crate) type SlotAuth = [BlockAuth; SLOT_BLOCKS];

impl BlockLocator<'_> {
    /// Returns the authentication metadata of a whole slot as of `seen`. Its map leaf must be
    /// cached.
    pub(crate) fn slot_auth(&mut self, at: VolIx, seen: Lsn, slot: SlotNo) -> SlotAuth {
        // A slot fetched by catch-up already includes the records at or below its LSN.
        let mapped = match self.replicas.get(at).map(|volume| self.store.lookup(volume.id, slot)) {
            Some(MapLookup::Record(map)) => map.lsn,
            _ => Lsn::ZERO,
        };
        self.find_auth(at, (mapped, seen), slot, BlockMask::MAX)
    }

    /// Returns the authentication metadata of the `wanted` blocks, from records after `above` and
    /// up to `seen`, or else from the map. The leaf must be cached if it is needed.
    pub(crate) fn find_auth(
        &self,
        at: VolIx,
        (above, seen): (Lsn, Lsn),
        slot: SlotNo,
        mut wanted: BlockMask,
    ) -> SlotAuth {
        let mut found = [BlockAuth::HOLE; SLOT_BLOCKS];
        let Some(volume) = self.replicas.get(at) else { return found };
        let chain = self.replicas.chain(volume, slot, seen);
        for (lsn, covers) in chain.take_while(|(lsn, _)| *lsn > above) {
            if let Some(LogOp::Write { range, crcs, .. } | LogOp::Fresh { range, crcs, .. }) =
                volume.log.record(lsn).map(|record| &record.op)
            {
                for i in bits(wanted & covers) {
                    let nth = slot.first_block().get() + i as u64 - range.start.get();
                    found[i] = crcs.auth()[nth as usize];
                }
            }
            wanted &= !covers;
            if wanted == 0 {
                return found;
            }
        }
        for (i, block_auth) in self.store.auth(volume.id, slot).enumerate() {
            if wanted & 1 << i != 0 {
                found[i] = block_auth;
            }
        }
        found
    }
}
