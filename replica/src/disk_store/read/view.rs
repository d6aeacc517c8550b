//! Resolves a slot as of a given LSN to the device location of each block, for catch-up and
//! digests.

use crate::disk_store::{
    read::copy_run::{CopyRun, add_block},
    read::find::{BlockLocator, bits},
    state::{record::LogOp, replica::ReplicaNo},
};
use crate::store::{MapId, MapLookup, MapRecord, PhysSlot};
use holdfast_io::FileId;
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, Lsn, SLOT_BLOCKS, SlotNo, SnapshotId,
    mutant::{self, Mutant},
    unbind_crc,
};
use holdfast_wire::BlockAuths;

/// A slot that will be part of a reply.
#[derive(Debug)]
pub(crate) struct SlotItem {
    pub(crate) slot: SlotNo,
    pub(crate) lsn: Lsn,
    pub(crate) mask: BlockMask,
    /// The blocks that are present but omitted from the reply.
    pub(crate) kept: BlockMask,
    /// The authentication metadata of the blocks in `mask`.
    pub(crate) auth: BlockAuths,
}

/// A slot as of some LSN.
pub(crate) struct SlotView {
    pub(crate) lsn: Lsn,
    mask: BlockMask,
    kept: BlockMask,
    /// The file, offset and checksum of each present block.
    at: [(FileId, u64, u32); SLOT_BLOCKS],
    /// An LSN at or after the last write of each present block.
    births: [Lsn; SLOT_BLOCKS],
    auth: BlockAuths,
}

impl SlotView {
    fn empty() -> Self {
        Self {
            lsn: Lsn::ZERO,
            mask: 0,
            kept: 0,
            at: [(FileId(0), 0, 0); SLOT_BLOCKS],
            births: [Lsn::ZERO; SLOT_BLOCKS],
            auth: BlockAuths::NONE,
        }
    }

    /// Returns a superset of the present blocks that were written after `lsn`.
    pub(crate) fn written_after(&self, lsn: Lsn) -> BlockMask {
        bits(self.mask).filter(|i| self.births[*i] > lsn).fold(0, |mask, i| mask | 1 << i)
    }

    /// Leaves out the blocks that are not `wanted`.
    pub(crate) fn narrow(&mut self, wanted: BlockMask) {
        let auths = bits(self.mask).zip(self.auth.iter());
        self.auth = auths
            .filter(|(i, _)| wanted & 1 << i != 0)
            .map(|(_, block_auth)| *block_auth)
            .collect();
        (self.mask, self.kept) = (self.mask & wanted, self.mask & !wanted);
    }

    /// Converts the view to a reply item, and adds its blocks to the read list.
    pub(crate) fn item(&self, slot: SlotNo, number: u32, runs: &mut Vec<CopyRun>) -> SlotItem {
        for i in (0..SLOT_BLOCKS).filter(|i| self.mask & (1 << i) != 0) {
            let (file, offset, crc) = self.at[i];
            let block = slot.first_block().get() + i as u64;
            add_block(runs, number, block, (file, offset), crc);
        }
        SlotItem { slot, lsn: self.lsn, mask: self.mask, kept: self.kept, auth: self.auth.clone() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.mask == 0
    }
}

/// Why a slot cannot be viewed now.
pub(crate) enum ViewError {
    /// The map leaf is not in memory.
    Miss,
    /// The replica has been removed.
    Gone,
}

impl BlockLocator<'_> {
    /// Adds the `wanted` blocks of a map record to a view.
    fn add_mapped(
        &self,
        view: &mut SlotView,
        map: MapId,
        slot: SlotNo,
        record: &MapRecord,
        wanted: BlockMask,
    ) {
        view.lsn = view.lsn.max(record.lsn);
        let family = self.store.family(map);
        for (i, phys) in bits(wanted).filter_map(|i| Some((i, record.block(i)?))) {
            let block = BlockNo::new(slot.first_block().get() + i as u64);
            let (file, offset) = self.store.block_location(phys);
            view.at[i] = (file, offset, unbind_crc(record.crcs[i], family, block));
            let redirect =
                record.redirects.get(i).filter(|_| !mutant::active(Mutant::RedirectNotSent));
            view.births[i] = redirect.map_or(record.birth, |redirect| redirect.birth);
            view.mask |= 1 << i;
        }
    }

    /// Locates each block of a slot in a snapshot, which must be here.
    pub(crate) fn view_frozen(
        &mut self,
        id: SnapshotId,
        slot: SlotNo,
    ) -> Result<Option<SlotView>, ViewError> {
        let map = MapId::Frozen(id);
        let record = match self.store.lookup(map, slot) {
            MapLookup::Miss => return Err(ViewError::Miss),
            MapLookup::Absent => return Ok(None),
            MapLookup::Record(record) => record,
        };
        let mut view = SlotView::empty();
        self.add_mapped(&mut view, map, slot, &record, BlockMask::MAX);
        if self.store.frozen_state(id).is_some_and(|state| state.encrypted) {
            let auths = self.store.auth(map, slot).enumerate();
            view.auth = auths
                .filter(|(i, _)| record.mask & 1 << i != 0)
                .map(|(_, block_auth)| block_auth)
                .collect();
        }
        Ok(Some(view))
    }

    /// Locates each block of the slot as of `seen`, which must be durable and not below the floor.
    pub(crate) fn view_slot(
        &mut self,
        replica_no: ReplicaNo,
        seen: Lsn,
        slot: SlotNo,
    ) -> Result<Option<SlotView>, ViewError> {
        let Some(replica) = self.replicas.get(replica_no) else { return Err(ViewError::Gone) };
        let map = match self.store.lookup(replica.stripe, slot) {
            MapLookup::Miss => return Err(ViewError::Miss),
            MapLookup::Absent => None,
            MapLookup::Record(map) => Some(map),
        };
        let mut view = SlotView::empty();
        let mut wanted = BlockMask::MAX;
        for (lsn, covers) in self.replicas.chain(replica, slot, seen) {
            // A slot fetched by catch-up already includes the records at or below its LSN.
            if map.is_some_and(|map| lsn <= map.lsn) {
                break;
            }
            view.lsn = view.lsn.max(lsn);
            let take = wanted & covers;
            wanted &= !take;
            let Some(record) = replica.log.record(lsn) else {
                unreachable!("the index refers only to records in the log")
            };
            for i in (0..SLOT_BLOCKS).filter(|i| take & (1 << i) != 0) {
                let block = slot.first_block().get() + i as u64;
                view.at[i] = match &record.op {
                    LogOp::Write { range, crcs, .. } => {
                        let nth = (block - range.start.get()) as usize;
                        let Some(at) = record.logged.and_then(|logged| logged.payload_at) else {
                            unreachable!("a durable record has a log position")
                        };
                        let ring = self.ring;
                        (ring.file, ring.offset(at.plus((nth * BLOCK_BYTES) as u64)), crcs[nth])
                    }
                    LogOp::Fresh { range, crcs, slots, .. } => {
                        let nth = (block - range.start.get()) as usize;
                        let (file, base) = self.store.location(PhysSlot(slots[nth / SLOT_BLOCKS]));
                        (file, base + (i * BLOCK_BYTES) as u64, crcs[nth])
                    }
                    LogOp::Discard { .. } => continue,
                    LogOp::EpochStart | LogOp::Resize { .. } | LogOp::Snapshot(_) => {
                        unreachable!("this kind of record covers no block")
                    }
                };
                view.births[i] = lsn;
                view.mask |= 1 << i;
            }
        }
        if let Some(map) = map {
            self.add_mapped(&mut view, replica.stripe.into(), slot, &map, wanted);
        }
        if replica.encrypted {
            let auths = self.slot_auth(replica_no, seen, slot);
            view.auth = bits(view.mask).map(|i| auths[i]).collect();
        }
        Ok((view.lsn > Lsn::ZERO).then_some(view))
    }
}
