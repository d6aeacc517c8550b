//! The read-only, offline consistency check of a store. It walks every tree, compares the maps with
//! the slot states, and optionally verifies every block's checksum. The inspection tools print its
//! report.

pub use super::image::Inconsistency;

use super::{
    LeafFormat, PhysSlot, StoreError,
    image::{CheckpointImage, PageToRead},
    page::{PageRef, TreeKind},
    record::{Allocation, MapRecord},
    slots::SlotState,
    tree::PageTree,
};
use holdfast_io::{BufMut, BufPool, Disk, Op, OpenMode};
use holdfast_types::{
    BLOCK_BYTES, BlockMask, BlockNo, DiskId, Epoch, HistoryId, Lsn, ReplicaId, SLOT_BLOCKS,
    SLOT_BYTES, SlotNo, StripeId, block_crc, bound_crc,
};
use holdfast_wire::snapshot::SnapshotReport;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The scope of a check.
pub struct FsckOptions<'a> {
    /// Whether to read and verify every data block in addition to the metadata.
    pub deep: bool,
    /// Selects blocks that may fail their checksum. After a crash, these are the blocks covered by
    /// unapplied WAL records, which an apply pass may have started to overwrite.
    pub skip: &'a dyn Fn(StripeId, BlockNo) -> bool,
    /// Slots that live WAL records refer to. They must not hold metadata.
    pub external: &'a [PhysSlot],
}

impl Default for FsckOptions<'_> {
    fn default() -> Self {
        Self { deep: false, skip: &|_, _| false, external: &[] }
    }
}

/// One replica, as stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSummary {
    /// The volume that the replica belongs to.
    pub stripe: StripeId,
    /// The id of this replica.
    pub replica: ReplicaId,
    /// The volume's history.
    pub history: HistoryId,
    /// Size in blocks.
    pub blocks: u64,
    /// Whether the volume is encrypted.
    pub encrypted: bool,
    /// The highest LSN applied to the store.
    pub applied: Lsn,
    /// Slots fetched from another replica may be as new as this LSN. It exceeds `applied` while a
    /// catch-up is unfinished.
    pub fetched: Lsn,
    /// Epoch of the record at `applied`.
    pub applied_epoch: Epoch,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Whether the replica may have lost acknowledged records or promises.
    pub suspect: bool,
    /// Whether the replica is being removed.
    pub removing: bool,
    /// Slots with data.
    pub mapped_slots: u64,
    /// Blocks with data.
    pub mapped_blocks: u64,
    /// Discarded slots that keep their LSN.
    pub tombstones: u64,
    /// The number of leaf pages in the map.
    pub map_leaves: u64,
    /// Interior pages of the map.
    pub map_interiors: u64,
    /// The replica's snapshots, including any that a catch-up fetched ahead of `applied`.
    pub snapshots: Vec<SnapshotReport>,
}

/// What a store holds, and what is wrong with it.
#[derive(Clone, Debug)]
pub struct FsckReport {
    /// The id in the disk's superblock.
    pub disk: DiskId,
    /// Number of the last checkpoint.
    pub generation: u64,
    /// Whether it is laid out as a raw device.
    pub device: bool,
    /// Bytes of a WAL segment.
    pub wal_segment_bytes: u32,
    /// Segments of the WAL.
    pub wal_segments: u32,
    /// WAL position from which recovery starts.
    pub wal_start: u64,
    /// Maximum number of slots.
    pub slot_capacity: u64,
    /// Current number of slots.
    pub slots: u64,
    /// Number of free slots.
    pub free_slots: u64,
    /// Number of slots that hold data.
    pub data_slots: u64,
    /// The number of data slots that are divided into redirected blocks.
    pub pool_slots: u64,
    /// The number of redirected blocks.
    pub pool_blocks: u64,
    /// Number of slots that hold metadata pages.
    pub meta_slots: u64,
    /// Metadata pages in use.
    pub pages_used: u64,
    /// Number of free metadata pages.
    pub pages_free: u64,
    /// A summary of each replica, including those being removed.
    pub volumes: Vec<VolumeSummary>,
    /// The number of frozen maps: snapshots, origins of clones, and deleted ones that are not freed.
    pub frozen_maps: u64,
    /// The number of frozen maps that the collector has yet to merge or free.
    pub mergeable_maps: u64,
    /// Blocks compared with their checksum.
    pub blocks_checked: u64,
    /// The faults found. The list is empty if the store is consistent.
    pub faults: Vec<Inconsistency>,
}

/// Checks a store offline. The store must not be open.
pub fn fsck(disk: &mut dyn Disk, options: &FsckOptions<'_>) -> Result<FsckReport, StoreError> {
    let pool = BufPool::new(0);
    let image = CheckpointImage::load(disk, &pool, OpenMode::ReadOnly)?;
    let named = vec![0; image.slots.count() as usize];
    let mut check = StoreChecker {
        image,
        options,
        pool,
        inherited: named.clone(),
        named,
        frozen_pages: BTreeSet::new(),
        blocks_checked: 0,
    };
    let indexes: Vec<u32> = check.image.volumes.iter().map(|(index, _)| index).collect();
    let mut volumes = Vec::with_capacity(indexes.len());
    for index in indexes {
        volumes.extend(check.map(disk, index)?);
    }
    check.leaks();
    check.external();
    let frozen_maps = check.image.volumes.frozen_count();
    let frozen = check.image.volumes.iter().filter_map(|(_, map)| map.frozen.as_ref());
    let mergeable_maps = frozen.filter(|frozen| !frozen.is_kept()).count() as u64;
    let CheckpointImage { superblock, slots, pages, blocks, faults, .. } = check.image;
    Ok(FsckReport {
        disk: superblock.disk,
        generation: superblock.generation,
        device: superblock.device,
        wal_segment_bytes: superblock.config.segment_bytes,
        wal_segments: superblock.config.segments,
        wal_start: superblock.start.position.get(),
        slot_capacity: superblock.slot_capacity,
        slots: slots.count(),
        free_slots: slots.total(SlotState::Free),
        data_slots: slots.total(SlotState::Data),
        pool_slots: blocks.slots().count() as u64,
        pool_blocks: blocks.slots().map(|(_, mask)| u64::from(mask.count_ones())).sum(),
        meta_slots: slots.total(SlotState::Meta),
        pages_used: pages.used(),
        pages_free: pages.free(),
        volumes,
        frozen_maps,
        mergeable_maps,
        blocks_checked: check.blocks_checked,
        faults,
    })
}

struct StoreChecker<'a> {
    image: CheckpointImage,
    options: &'a FsckOptions<'a>,
    pool: BufPool,
    /// The blocks of each slot that a map owns.
    named: Vec<BlockMask>,
    /// The blocks of each slot that a map shares with an ancestor.
    inherited: Vec<BlockMask>,
    /// The pages that frozen maps name.
    frozen_pages: BTreeSet<u64>,
    blocks_checked: u64,
}

impl StoreChecker<'_> {
    /// Checks one map. Returns its summary if it is a head.
    fn map(
        &mut self,
        disk: &mut dyn Disk,
        index: u32,
    ) -> Result<Option<VolumeSummary>, StoreError> {
        let Some(volume) = self.image.volumes.get(index) else { return Ok(None) };
        let (state, family) = (&volume.state, volume.lineage.family);
        let (id, is_frozen) = (state.stripe, volume.frozen.is_some());
        let snapshots = match volume.is_replica() {
            true => self.image.volumes.snapshots(id, Lsn::new(u64::MAX)),
            false => Vec::new(),
        };
        let mut summary = VolumeSummary {
            stripe: id,
            replica: state.replica,
            history: state.history,
            blocks: state.blocks,
            encrypted: state.encrypted,
            applied: state.applied,
            fetched: state.fetched,
            applied_epoch: state.applied_epoch,
            promised: state.promised,
            suspect: state.suspect,
            removing: volume.removing,
            mapped_slots: 0,
            mapped_blocks: 0,
            tombstones: 0,
            map_leaves: 0,
            map_interiors: volume.map.pages().filter(|(level, ..)| *level > 0).count() as u64,
            snapshots,
        };
        // Unless the map is frozen, this tree only supplies the expected page identities.
        let mut tree = volume.map.unloaded();
        let leaves: Vec<PageToRead> =
            match volume.frozen.as_ref().map(|frozen| frozen.cursor.unwrap_or(0)) {
                None => volume.map.stored_leaves(),
                Some(cursor) => {
                    self.image.load_nodes(disk, &self.pool, &mut tree)?;
                    let mut leaves = tree.stored_leaves();
                    leaves.retain(|(_, leaf, _)| *leaf >= cursor);
                    let pages = tree.interior_pages().chain(leaves.iter().copied());
                    self.frozen_pages.extend(pages.flat_map(|(.., page)| page.pages()));
                    // A leaf that an ancestor shares is checked there.
                    leaves.retain(|(_, leaf, page)| {
                        page.generation > self.image.volumes.inherited_upto(index, *leaf).1
                    });
                    leaves
                }
            };
        let format = LeafFormat::of(summary.encrypted);
        for batch in leaves.chunks(64) {
            let read = self.read_leaves(disk, &tree, batch)?;
            summary.map_leaves += read.len() as u64;
            for (slot, record) in read.iter().flat_map(|(leaf, page)| format.decode(*leaf, page)) {
                let lsn = record.lsn;
                // A replica that is being removed may have been deleted during an apply pass, so
                // its slots may be newer than its applied LSN.
                let newest = summary.applied.max(summary.fetched);
                if lsn > newest && !summary.removing {
                    self.image.faults.push(Inconsistency::SlotNewer { stripe: id, slot, lsn });
                }
                summary.tombstones += u64::from(record.phys.is_none());
                summary.mapped_slots += u64::from(record.phys.is_some());
                summary.mapped_blocks += u64::from(record.mask.count_ones());
                if !record.is_sound() {
                    let why = format!("slot {slot} of volume {id} has invalid redirects");
                    self.image.faults.push(Inconsistency::Page(why));
                }
                let (inherited, _) =
                    self.image.volumes.inherited_upto(index, format.locate(slot).0.0);
                // Skip the checksums of slots that an interrupted catch-up may have partly
                // overwritten. The catch-up will write those blocks again.
                let is_checked = self.options.deep && summary.fetched <= summary.applied.max(lsn);
                for (space, birth) in record.allocations() {
                    if self.name(id, space, birth <= inherited) && birth > inherited && is_checked {
                        self.blocks(disk, (id, family), slot, &record, space)?;
                    }
                }
            }
        }
        Ok((!is_frozen).then_some(summary))
    }

    /// Returns the valid leaves of a batch by number, each followed by its annex if that is valid.
    fn read_leaves(
        &mut self,
        disk: &mut dyn Disk,
        tree: &PageTree,
        batch: &[PageToRead],
    ) -> Result<BTreeMap<u64, Vec<u8>>, StoreError> {
        let mut leaves = BTreeMap::new();
        self.image.read_pages(disk, &self.pool, tree, batch, |_, leaf, page| {
            leaves.insert(leaf, page.to_vec());
        })?;
        let annex = |(_, leaf, it): &PageToRead| Some((0, *leaf, it.to_annex(leaves.get(leaf)?)?));
        let annexes: Vec<(usize, u64, PageRef)> = batch.iter().filter_map(annex).collect();
        let tree = PageTree::new(TreeKind::Annex, tree.identity(0, 0).owner);
        self.image.read_pages(disk, &self.pool, &tree, &annexes, |_, leaf, page| {
            leaves.entry(leaf).or_default().extend_from_slice(page);
        })?;
        Ok(leaves)
    }

    /// Records that a map record refers to `space`, and returns whether that is marked as data.
    fn name(&mut self, stripe: StripeId, space: Allocation, is_inherited: bool) -> bool {
        let pool = &self.image.blocks;
        let (phys, mask, is_marked) = match space {
            Allocation::Slot(slot) => (slot, BlockMask::MAX, pool.mapped(slot) == 0),
            Allocation::Block(it) => (it.slot(), it.bit(), pool.mapped(it.slot()) & it.bit() != 0),
        };
        if !is_marked || self.image.slots.get(phys) != Some(SlotState::Data) {
            self.image.faults.push(Inconsistency::SlotNotData { phys, stripe });
            return false;
        }
        let masks = if is_inherited { &mut self.inherited } else { &mut self.named };
        if !is_inherited && masks[phys.0 as usize] & mask != 0 {
            self.image.faults.push(Inconsistency::SlotSharedTwice { phys, stripe });
        }
        masks[phys.0 as usize] |= mask;
        true
    }

    /// Verifies the blocks of a record that lie in `space`.
    fn blocks(
        &mut self,
        disk: &mut dyn Disk,
        (stripe, family): (StripeId, StripeId),
        slot: SlotNo,
        record: &MapRecord,
        space: Allocation,
    ) -> Result<(), StoreError> {
        let (first, buf): (_, BufMut) = match space {
            Allocation::Slot(slot) => (slot.block(0), self.pool.alloc(SLOT_BYTES)),
            Allocation::Block(block) => (block, self.pool.alloc(BLOCK_BYTES)),
        };
        let (file, offset) = (self.image.files.data, self.image.superblock.page_offset(first.0));
        let data = super::read_result(disk.run(Op::Read { file, offset, buf })?);
        for at in 0..SLOT_BLOCKS {
            let block = BlockNo::new(slot.first_block().get() + at as u64);
            let nth = record.block(at).and_then(|it| it.0.checked_sub(first.0));
            let bytes = nth.and_then(|nth| data.chunks_exact(BLOCK_BYTES).nth(nth as usize));
            let Some(bytes) = bytes.filter(|_| !(self.options.skip)(stripe, block)) else {
                continue;
            };
            self.blocks_checked += 1;
            if bound_crc(block_crc(bytes), family, block) != record.crcs[at] {
                self.image.faults.push(Inconsistency::Block { stripe, block });
            }
        }
        Ok(())
    }

    /// Checks that all data has an owner, and that exactly the frozen maps' pages are marked.
    fn leaks(&mut self) {
        for slot in self.image.slots.all(SlotState::Data) {
            let pooled = self.image.blocks.mapped(slot);
            let unowned =
                if pooled == 0 { BlockMask::MAX } else { pooled } & !self.named[slot.0 as usize];
            if unowned & self.inherited[slot.0 as usize] != 0 {
                self.image.faults.push(Inconsistency::SlotOrphaned(slot));
            } else if unowned != 0 {
                self.image.faults.push(Inconsistency::SlotLeaked(slot));
            }
        }
        let marked: BTreeSet<u64> = self.image.frozen_pages.iter().collect();
        let wrong = marked.symmetric_difference(&self.frozen_pages);
        self.image.faults.extend(wrong.copied().map(Inconsistency::FrozenPage));
    }

    /// Checks that no slot in a WAL record holds metadata. A slot beyond the end was added after
    /// the checkpoint, and WAL recovery verifies its contents.
    fn external(&mut self) {
        for phys in self.options.external {
            let holds_pages = self.image.slots.get(*phys) == Some(SlotState::Meta)
                && !self.image.pages.is_empty_slot(phys.0);
            if holds_pages {
                self.image.faults.push(Inconsistency::ExternalNotFree(*phys));
            }
        }
    }
}

impl fmt::Display for FsckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.device { "raw device" } else { "directory" };
        writeln!(f, "disk {} ({kind}), checkpoint {}", self.disk, self.generation)?;
        writeln!(
            f,
            "wal: {} segments of {} bytes, recovery starts at {}",
            self.wal_segments, self.wal_segment_bytes, self.wal_start
        )?;
        writeln!(
            f,
            "slots: {} ({} free, {} data, {} metadata); pages: {} used, {} to spare",
            self.slots,
            self.free_slots,
            self.data_slots,
            self.meta_slots,
            self.pages_used,
            self.pages_free
        )?;
        if self.pool_slots > 0 {
            writeln!(f, "redirected blocks: {} in {} slots", self.pool_blocks, self.pool_slots)?;
        }
        for volume in &self.volumes {
            write!(f, "{volume}")?;
        }
        if self.blocks_checked > 0 {
            writeln!(f, "blocks checked: {}", self.blocks_checked)?;
        }
        match self.faults.len() {
            0 => writeln!(f, "no faults"),
            n => {
                writeln!(f, "faults: {n}")?;
                self.faults.iter().try_for_each(|fault| writeln!(f, "  {fault}"))
            }
        }
    }
}

impl fmt::Display for VolumeSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encrypted = if self.encrypted { ", encrypted" } else { "" };
        writeln!(f, "volume {} ({} blocks{encrypted})", self.stripe, self.blocks)?;
        writeln!(f, "  replica {}, history {}", self.replica, self.history)?;
        writeln!(
            f,
            "  applied LSN {} of epoch {}, promised epoch {}{}{}",
            self.applied,
            self.applied_epoch,
            self.promised,
            if self.suspect { ", suspect" } else { "" },
            if self.removing { ", being removed" } else { "" }
        )?;
        if self.fetched > self.applied {
            writeln!(f, "  catch-up unfinished: slots fetched as of up to LSN {}", self.fetched)?;
        }
        writeln!(
            f,
            "  {} slots and {} blocks mapped, {} tombstones, {} map leaves, {} interior pages",
            self.mapped_slots,
            self.mapped_blocks,
            self.tombstones,
            self.map_leaves,
            self.map_interiors
        )?;
        self.snapshots
            .iter()
            .try_for_each(|it| writeln!(f, "  snapshot {} at LSN {}", it.id, it.lsn))
    }
}
