//! Looks up the authentication metadata (`BlockAuth`) of encrypted blocks. Like checksums, it is stored
//! with the log records and later in the map.

use crate::disk_store::{
    read::find::{BlockLocator, bits},
    state::{record::LogOp, replica::ReplicaNo},
};
use crate::store::MapLookup;
use holdfast_types::{BlockMask, Lsn, SLOT_BLOCKS, SlotNo};
use holdfast_wire::BlockAuth;

/// The authentication metadata of each block in a slot, with [`BlockAuth::HOLE`] for absent blocks.
pub(crate) type SlotAuth = [BlockAuth; SLOT_BLOCKS];

impl BlockLocator<'_> {
    /// Returns the authentication metadata of a whole slot as of `seen`. Its map leaf must be
    /// cached.
    pub(crate) fn slot_auth(&mut self, replica_no: ReplicaNo, seen: Lsn, slot: SlotNo) -> SlotAuth {
        // A slot fetched by catch-up already includes the records at or below its LSN.
        let mapped = match self
            .replicas
            .get(replica_no)
            .map(|replica| self.store.lookup(replica.stripe, slot))
        {
            Some(MapLookup::Record(map)) => map.lsn,
            _ => Lsn::ZERO,
        };
        self.find_auth(replica_no, (mapped, seen), slot, BlockMask::MAX)
    }

    /// Returns the authentication metadata of the `wanted` blocks, from records after `above` and
    /// up to `seen`, or else from the map. The leaf must be cached if it is needed.
    pub(crate) fn find_auth(
        &self,
        replica_no: ReplicaNo,
        (above, seen): (Lsn, Lsn),
        slot: SlotNo,
        mut wanted: BlockMask,
    ) -> SlotAuth {
        let mut found = [BlockAuth::HOLE; SLOT_BLOCKS];
        let Some(replica) = self.replicas.get(replica_no) else { return found };
        let chain = self.replicas.chain(replica, slot, seen);
        for (lsn, covers) in chain.take_while(|(lsn, _)| *lsn > above) {
            if let Some(LogOp::Write { range, crcs, .. } | LogOp::Fresh { range, crcs, .. }) =
                replica.log.record(lsn).map(|record| &record.op)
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
        for (i, block_auth) in self.store.auth(replica.stripe, slot).enumerate() {
            if wanted & 1 << i != 0 {
                found[i] = block_auth;
            }
        }
        found
    }
}
