//! Locates the blocks of a slot: in the newest unapplied record that covers them, or else through
//! the map.

use crate::disk_store::state::{record::LogOp, replica::ReplicaNo, replicas::ReplicaTable};
use crate::store::{MapLookup, PhysSlot, SlotStore};
use holdfast_io::FileId;
use holdfast_types::{BLOCK_BYTES, BlockMask, BlockNo, Lsn, SLOT_BLOCKS, SlotNo, unbind_crc};
use holdfast_wal::Ring;
use holdfast_wire::Refusal;

/// Where a block is found.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BlockLocation {
    Zeroes,
    /// The block is in the cached payload of this record.
    Record(Lsn),
    /// The block is on disk, with this file, offset and checksum.
    Disk(FileId, u64, u32),
}

/// Looks up blocks. It changes nothing in the store except the cache's access state.
pub(crate) struct BlockLocator<'a> {
    pub(crate) store: &'a mut SlotStore,
    pub(crate) replicas: &'a ReplicaTable,
    pub(crate) ring: &'a Ring,
}

impl BlockLocator<'_> {
    /// Locates the blocks in `mask` of a slot. `found` must be initialized to `BlockLocation::Zeroes`. The
    /// error `Unknown` means that the volume is gone, and any other that the map leaf is not
    /// cached.
    pub(crate) fn find_blocks(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        slot: SlotNo,
        mask: BlockMask,
        found: &mut [BlockLocation; SLOT_BLOCKS],
    ) -> Result<(), Refusal> {
        let Some(replica) = self.replicas.get(replica_no) else {
            return Err(Refusal::Unknown);
        };
        let seen = replica.seen(lsn);
        let mut wanted = mask;
        for (lsn, covers) in self.replicas.chain(replica, slot, seen) {
            let take = wanted & covers;
            if take == 0 {
                continue;
            }
            wanted &= !take;
            let Some(record) = replica.log.record(lsn) else {
                unreachable!("the index refers only to records in the log")
            };
            for (i, found) in found.iter_mut().enumerate().filter(|(i, _)| take & (1 << i) != 0) {
                let block = slot.first_block().get() + i as u64;
                *found = match &record.op {
                    LogOp::Write { payload: Some(_), .. }
                    | LogOp::Fresh { payload: Some(_), .. } => BlockLocation::Record(lsn),
                    LogOp::Write { range, crcs, payload: None } => {
                        let nth = (block - range.start.get()) as usize;
                        let Some(at) = record.logged.and_then(|logged| logged.payload_at) else {
                            unreachable!("a payload is evicted only once it is durable")
                        };
                        let at = at.plus((nth * BLOCK_BYTES) as u64);
                        BlockLocation::Disk(self.ring.file, self.ring.offset(at), crcs[nth])
                    }
                    LogOp::Fresh { range, crcs, slots, payload: None, .. } => {
                        let nth = (block - range.start.get()) as usize;
                        let phys = PhysSlot(slots[nth / SLOT_BLOCKS]);
                        let (file, offset) = self.store.location(phys);
                        BlockLocation::Disk(file, offset + (i * BLOCK_BYTES) as u64, crcs[nth])
                    }
                    LogOp::Discard { .. } => BlockLocation::Zeroes,
                    LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
                        unreachable!("this kind of record covers no block")
                    }
                };
            }
            if wanted == 0 {
                return Ok(());
            }
        }
        match self.store.lookup(replica.stripe, slot) {
            MapLookup::Absent => {}
            MapLookup::Miss => return Err(Refusal::Behind { wanted: lsn }),
            MapLookup::Record(map) => {
                let family = self.store.family(replica.stripe);
                for (i, phys) in bits(wanted).filter_map(|i| Some((i, map.block(i)?))) {
                    let (file, offset) = self.store.block_location(phys);
                    let block = BlockNo::new(slot.first_block().get() + i as u64);
                    found[i] =
                        BlockLocation::Disk(file, offset, unbind_crc(map.crcs[i], family, block));
                }
            }
        }
        Ok(())
    }
}

/// The numbers of the blocks in a mask.
pub(crate) fn bits(mut mask: BlockMask) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(lowest)
    })
}
