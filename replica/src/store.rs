//! The slot store of one disk. It records where blocks are, their checksums, and which slots are
//! free. Checkpoints persist this state atomically, together with the applied LSNs.
//!
//! All metadata is kept in 4 KiB pages of copy-on-write trees: the *catalogue* (one leaf per
//! map), the *slot states*, the *frozen pages*, the *block pool*, and one *map* per volume and
//! snapshot. A changed page is written to a free location, its parent holds its location and
//! checksum, and the superblock holds the roots.
//! Durable metadata is therefore never overwritten, and a checkpoint takes effect when the
//! superblock is written.
//!
//! [`SlotStore`] is sans-IO except for [`SlotStore::format`], [`SlotStore::open`] and [`fsck`], which run while
//! no other I/O is in flight. docs/format/store.md gives the byte layout and the write ordering.

mod blank_check;
mod block_pool;
mod cache;
mod checkpoint;
mod codec;
mod collect;
mod compaction;
mod compare;
mod counts;
mod error;
mod extent;
mod fold;
mod forest;
mod format;
mod fragments;
mod frozen_load;
mod frozen_pages;
mod fsck;
mod growth;
mod image;
mod interior;
mod leaf;
mod log_home;
mod log_location;
mod map;
mod page;
mod pages;
mod preview;
mod punched;
mod reclaim;
mod record;
mod redirect;
mod remains;
mod removal;
mod reopen;
mod shares;
mod slots;
mod snapshot;
mod sorted;
mod space;
mod superblock;
mod tree;
mod usage;
mod volume;

#[cfg(test)]
mod tests;

pub use error::StoreError;
pub use extent::disk_ids_at;
pub(crate) use extent::stored_capacity;
pub(crate) use forest::{MapId, Unreadable};
pub(crate) use format::{check_blank, prepare_for_parts};
pub(crate) use frozen_load::NotReady;
pub use fsck::{FsckOptions, FsckReport, Inconsistency, VolumeSummary, fsck};
pub(crate) use leaf::{LeafFormat, LeafNo, MAP_SLOTS_MAX};
pub(crate) use log_home::{LogHome, fitting};
pub(crate) use map::MapLookup;
pub use preview::Deletion;
pub(crate) use preview::Measurement;
pub(crate) use record::MapRecord;
pub use record::PhysSlot;
pub(crate) use redirect::{PhysBlock, REDIRECTS_MAX, Redirect, Redirects};
pub use remains::drive_of_further_parts;
pub(crate) use remains::part_sizes;
pub(crate) use reopen::check_reopen;
pub(crate) use shares::DriveShares;
pub(crate) use space::PhysRun;
pub use volume::REPLICA_LABEL_BYTES_MAX;
pub use volume::VOLUMES_MAX as REPLICAS_PER_DISK_MAX;
pub(crate) use volume::{Torn, VolumeState};

use self::{
    block_pool::BlockPool,
    cache::{LeafCache, LeafKey},
    checkpoint::{Checkpoint, SpareLists},
    collect::Collector,
    compaction::Compaction,
    forest::Volumes,
    fragments::Fragments,
    frozen_load::FrozenLoads,
    frozen_pages::FrozenPages,
    growth::Growth,
    image::{CheckpointImage, StoreFiles},
    page::PAGE_BYTES,
    pages::PagePool,
    punched::PunchedSlots,
    reclaim::ReclaimState,
    removal::Removals,
    slots::SlotAllocator,
    superblock::Superblock,
    volume::StoredReplica,
};
use holdfast_io::{
    BufPool, Completion, Disk, DiskError, IoQueue, OpResult, OpenMode, Token,
    signature::WipeConsent,
};
use holdfast_types::{DiskId, IdMap, SLOT_BYTES, StripeId};
use holdfast_wal::{RecoveryStart, Ring};
use holdfast_wire::snapshot::SnapshotReport;
use std::collections::{BTreeMap, HashMap};

/// A replica's state and snapshots in a checkpoint.
type Checkpointed = (VolumeState, Vec<SnapshotReport>);

/// Top byte of every token that the store uses.
pub(crate) const TOKEN_OWNER: u8 = 0x53;

/// Minimum number of cached leaves, regardless of the settings. A smaller cache could stall.
const CACHE_LEAVES_MIN: usize = 32;

/// The layout that a disk is formatted with.
#[derive(Clone, Debug)]
pub(crate) struct StoreOptions {
    pub(crate) id: DiskId,
    /// Bytes of a WAL segment.
    pub(crate) segment_bytes: u32,
    /// Segments in the WAL's ring.
    pub(crate) segments: u32,
    /// Maximum size of the slot area in bytes, or `None` to use all available space.
    pub(crate) capacity_bytes: Option<u64>,
}

/// The WAL's location and recovery start point, as stored in the superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogInfo {
    pub(crate) ring: Ring,
    /// The first frame that is still needed.
    pub(crate) start: RecoveryStart,
}

/// A notification from the slot store.
#[derive(Debug)]
pub(crate) enum StoreEvent {
    /// A requested leaf is in memory. It stays there until its first lookup, or while it is pinned.
    LeafLoaded {
        /// The map that contains the leaf.
        map: MapId,
        /// The leaf that was loaded.
        leaf: LeafNo,
    },
    /// A requested leaf could not be loaded. The blocks that it maps must not be served.
    LeafFailed {
        /// The map that contains the leaf.
        map: MapId,
        /// The leaf that failed to load.
        leaf: LeafNo,
        /// The I/O error. `None` means that the page failed validation or the volume was removed.
        error: Option<DiskError>,
    },
    /// The checkpoint is durable in both superblocks. The WAL below its start is no longer needed,
    /// and slots freed before it can be allocated.
    CheckpointDone,
    /// A write or sync failed, or there was no space for map pages. No further checkpoint will
    /// complete. This event is emitted once.
    Failed(DiskError),
}

/// The purpose of a store operation, encoded in the four bits below its token's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreIoPurpose {
    /// A read of a map leaf. The token's detail is the volume index and the leaf number.
    Load = 1,
    /// A write of checkpoint pages. The detail is the number of pages.
    WritePages = 2,
    SyncData = 3,
    /// A write of a superblock. The detail is the number of the copy.
    WriteSuperblock = 4,
    Grow = 5,
    /// A read of a leaf of a map that is being removed. The detail is as for `Load`.
    ReadRemoved = 6,
    /// A dummy read whose completion reports a failure that no I/O caused.
    Nudge = 7,
    Reclaim = 8,
    /// A read of a frozen map's interior page. The detail is the number of the read.
    LoadInterior = 9,
    /// A discard of free slots within an extent. The detail is the number of the run.
    ReturnFragment = 10,
}

const DETAIL_BITS: u32 = 52;
const _: () = assert!(forest::MAPS_MAX == 1 << (DETAIL_BITS - LEAF_BITS));
/// Leaf numbers get this many of the detail's bits: 2³⁴ leaves of 46 slots map 46 PiB.
const LEAF_BITS: u32 = 34;

fn token(work: StoreIoPurpose, detail: u64) -> Token {
    assert!(detail < 1 << DETAIL_BITS, "the token detail {detail} is out of range");
    Token(u64::from(TOKEN_OWNER) << 56 | (work as u64) << DETAIL_BITS | detail)
}

fn key_detail((volume, leaf): LeafKey) -> u64 {
    assert!(leaf < 1 << LEAF_BITS, "leaf {leaf} is beyond any volume");
    u64::from(volume) << LEAF_BITS | leaf
}

fn detail_key(detail: u64) -> LeafKey {
    ((detail >> LEAF_BITS) as u32, detail & ((1 << LEAF_BITS) - 1))
}

fn parse(token: Token) -> (StoreIoPurpose, u64) {
    assert_eq!((token.0 >> 56) as u8, TOKEN_OWNER, "the token belongs to another owner");
    let work = match (token.0 >> DETAIL_BITS) as u8 & 0xf {
        1 => StoreIoPurpose::Load,
        2 => StoreIoPurpose::WritePages,
        3 => StoreIoPurpose::SyncData,
        4 => StoreIoPurpose::WriteSuperblock,
        5 => StoreIoPurpose::Grow,
        6 => StoreIoPurpose::ReadRemoved,
        7 => StoreIoPurpose::Nudge,
        8 => StoreIoPurpose::Reclaim,
        9 => StoreIoPurpose::LoadInterior,
        10 => StoreIoPurpose::ReturnFragment,
        other => unreachable!("unknown token kind {other}"),
    };
    (work, token.0 & ((1 << DETAIL_BITS) - 1))
}

/// The slot store of one disk.
pub(crate) struct SlotStore {
    pool: BufPool,
    files: StoreFiles,
    /// The durable state.
    superblock: Superblock,
    slots: SlotAllocator,
    pages: PagePool,
    blocks: BlockPool,
    /// Whether blocks may be redirected, which needs a format that release 0.5 refuses.
    allows_redirects: bool,
    origin_logs: snapshot::OriginLogs,
    /// The next leaf of each head that is being scanned for blocks to fold.
    fold_scans: BTreeMap<u32, u64>,
    /// The checkpoint that will store the leaves that the fold scans have returned.
    folded_by: u64,
    volumes: Volumes,
    cache: LeafCache,
    frozen_pages: FrozenPages,
    frozen_loads: FrozenLoads,
    collector: Collector,
    /// Whether the disk has had a snapshot, which decides the format version.
    has_snapshots: bool,
    /// The sum of the heads' `shared_pages`.
    shared_pages: u64,
    /// The time of the last [`Self::tick`].
    now_ms: u64,
    /// Leaves being loaded, with the names of their maps.
    loads: HashMap<LeafKey, MapId>,
    load_queue: Vec<LeafKey>,
    /// The reads of leaves with an annex by token, each with the result that came first.
    half_read: IdMap<u64, Option<Result<OpResult, DiskError>>>,
    /// Number of dirty map pages, not counting annexes.
    map_dirty: u64,
    /// The pages by which the dirty limit is raised until the next checkpoint starts.
    borrowed_pages: u64,
    /// Pool blocks that become free when the next checkpoint to start has completed.
    deferred_blocks: Vec<PhysBlock>,
    /// Slots that become free when the next checkpoint to start has completed.
    deferred: Vec<PhysSlot>,
    /// Pages that become free when the next checkpoint to start has completed.
    freed_pages: Vec<u64>,
    growth: Growth,
    /// Set for a part of a divided drive.
    shares: Option<std::sync::Arc<DriveShares>>,
    /// The slot count of an enlarged device; zero until it is enlarged.
    enlarged_slots: u64,
    /// Unused slots whose backing space was punched out. They are marked as held.
    punched: PunchedSlots,
    reclaim_state: ReclaimState,
    compaction: Compaction,
    fragments: Fragments,
    removals: Removals,
    checkpoint: Option<Checkpoint>,
    lists: SpareLists,
    failure: Option<DiskError>,
    /// Whether the failure has yet to be reported.
    failure_unreported: bool,
}

impl SlotStore {
    /// Formats an empty disk, or a device that `consent` permits overwriting, including its WAL
    /// ring. Returns once the format is durable.
    pub(crate) fn format(
        disk: &mut dyn Disk,
        options: &StoreOptions,
        consent: &WipeConsent,
    ) -> Result<DiskId, StoreError> {
        format::format(disk, options, consent)
    }

    /// Returns the name of the WAL file of a stopped disk, without modifying the disk.
    pub(crate) fn log_file(disk: &mut dyn Disk) -> Result<String, StoreError> {
        let image = CheckpointImage::load(disk, &BufPool::new(0), OpenMode::ReadOnly)?;
        Ok(image.superblock.log.name(image.superblock.disk))
    }

    /// Returns a stopped disk's id and its replicas as of the last checkpoint, except those being
    /// removed. The disk is not modified.
    pub(crate) fn stored(disk: &mut dyn Disk) -> Result<(DiskId, Vec<Checkpointed>), StoreError> {
        let image = CheckpointImage::load(disk, &BufPool::new(0), OpenMode::ReadOnly)?;
        let volumes = image.volumes.iter().filter(|(_, volume)| volume.is_replica());
        let stored = |state: &VolumeState| {
            (state.clone(), image.volumes.snapshots(state.stripe, state.applied))
        };
        Ok((image.superblock.disk, volumes.map(|(_, volume)| stored(&volume.state)).collect()))
    }

    /// Returns the location of a stopped disk's WAL, without modifying the disk.
    pub(crate) fn log_info(disk: &mut dyn Disk) -> Result<LogInfo, StoreError> {
        let image = CheckpointImage::load(disk, &BufPool::new(0), OpenMode::ReadOnly)?;
        Ok(LogInfo { ring: image.files.ring(&image.superblock), start: image.superblock.start })
    }

    /// Opens a formatted disk with blocking I/O. `cache_bytes` limits the map leaves in memory, and
    /// `pool` supplies the store's I/O buffers.
    pub(crate) fn open(
        disk: &mut dyn Disk,
        pool: BufPool,
        cache_bytes: u64,
    ) -> Result<(Self, LogInfo), StoreError> {
        let mut image = CheckpointImage::load(disk, &pool, OpenMode::Existing)?;
        if let Some(fault) = image.faults.first() {
            return Err(StoreError::Damaged(fault.to_string()));
        }
        image.adopt_growth(disk)?;
        let CheckpointImage {
            files, superblock, slots, pages, blocks, frozen_pages, volumes, ..
        } = image;
        let log = LogInfo { ring: files.ring(&superblock), start: superblock.start };
        let leaves = (cache_bytes / PAGE_BYTES as u64) as usize;
        let growth = Growth::new(&superblock, slots.count());
        let removals = Removals::new(&volumes);
        let mut store = Self {
            blocks,
            allows_redirects: superblock.block_pool.is_some(),
            origin_logs: snapshot::OriginLogs::Unique,
            fold_scans: BTreeMap::new(),
            folded_by: 0,
            half_read: IdMap::default(),
            borrowed_pages: 0,
            deferred_blocks: Vec::new(),
            frozen_pages,
            frozen_loads: FrozenLoads::default(),
            collector: Collector::new(&volumes),
            has_snapshots: superblock.snapshots.is_some(),
            shared_pages: volumes.iter().map(|(_, head)| head.shared_pages).sum(),
            now_ms: 0,
            pool,
            files,
            superblock,
            slots,
            pages,
            volumes,
            cache: LeafCache::new(leaves.max(CACHE_LEAVES_MIN)),
            loads: HashMap::new(),
            load_queue: Vec::new(),
            map_dirty: 0,
            deferred: Vec::new(),
            freed_pages: Vec::new(),
            growth,
            shares: None,
            enlarged_slots: 0,
            punched: PunchedSlots::default(),
            reclaim_state: ReclaimState::default(),
            compaction: Compaction::default(),
            fragments: Fragments::default(),
            removals,
            checkpoint: None,
            lists: SpareLists::default(),
            failure: None,
            failure_unreported: false,
        };
        let maps: Vec<u32> = store.volumes.iter().map(|(index, _)| index).collect();
        maps.into_iter().for_each(|index| store.scan_for_folds(index));
        Ok((store, log))
    }

    pub(crate) fn allow_redirects(&mut self) {
        self.allows_redirects = true;
    }

    /// The disk's id.
    pub(crate) fn disk_id(&self) -> DiskId {
        self.superblock.disk
    }

    /// Iterates over the replicas in no particular order, except those being removed.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &VolumeState> {
        self.volumes
            .iter()
            .filter(|(_, volume)| volume.is_replica())
            .map(|(_, volume)| &volume.state)
    }

    /// A replica's state.
    pub(crate) fn volume(&self, id: StripeId) -> Option<&VolumeState> {
        Some(&self.volumes.get(self.volumes.index(id)?)?.state)
    }

    /// Returns a replica's state for modification. The next checkpoint to *start* persists it. The
    /// ids must not change, and the size may only grow.
    pub(crate) fn volume_mut(&mut self, id: StripeId) -> Option<&mut VolumeState> {
        let index = self.volumes.index(id)?;
        self.volumes.dirty.insert(index);
        Some(&mut self.volumes.get_mut(index)?.state)
    }

    /// Adds an empty replica. Returns `false` if it already exists or the disk has
    /// [`volume::VOLUMES_MAX`] replicas.
    pub(crate) fn add_volume(&mut self, state: VolumeState) -> bool {
        let accepts = self.volumes.accepts(state.stripe, self.has_snapshots);
        accepts.then(|| self.volumes.add(StoredReplica::new(state))).is_some()
    }

    /// Removes a replica from [`Self::volumes`] immediately. Its map and slots are freed a few
    /// leaves per [`Self::flush`], resuming after a crash. Returns `false` if it does not exist.
    pub(crate) fn remove_volume(&mut self, id: StripeId) -> bool {
        let Some(damaged) = self.volume(id).map(|state| state.map_lost) else { return false };
        self.unlist_all(id, damaged);
        self.keep_fork_points(id);
        self.remove_head(MapId::Staging(id));
        self.remove_head(id.into())
    }

    /// Advances the clock by which frozen maps are unloaded and unpinned.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        let is_new_second = now_ms / 1000 != self.now_ms / 1000;
        self.now_ms = now_ms;
        self.review_compaction();
        self.review_fragments();
        self.review_shares();
        if is_new_second {
            self.unload_unused();
            self.collector.rescan();
        }
    }

    /// Whether freeing a map can go on without waiting for I/O.
    pub(crate) fn wants_turn(&self) -> bool {
        self.checkpoint.is_none() && (self.collector.has_more() || self.removals.has_more)
    }

    /// Whether the space of a deleted snapshot waits for a checkpoint.
    pub(crate) fn has_collected(&self) -> bool {
        self.collector.has_finished()
    }

    /// Queues only the loads of map pages.
    pub(crate) fn flush_reads(&mut self, queue: &mut IoQueue) {
        if !self.load_queue.is_empty() || !self.frozen_loads.is_idle() {
            self.flush_loads(queue);
            self.flush_frozen_loads(queue);
        }
    }

    /// Queues every operation that can start: leaf loads, the next checkpoint step, growth and
    /// removal. Call this once per turn.
    pub(crate) fn flush(&mut self, queue: &mut IoQueue) {
        if self.failure.is_none() {
            self.collect();
            self.scan_counts();
        }
        self.flush_reads(queue);
        if self.failure.is_none() {
            self.flush_checkpoint(queue);
            self.flush_growth(queue);
            self.flush_removals(queue);
        } else if self.failure_unreported {
            self.flush_wakeup(queue);
        }
    }

    /// Handles a completed operation whose token's top byte is [`TOKEN_OWNER`].
    pub(crate) fn complete(&mut self, completion: Completion, events: &mut Vec<StoreEvent>) {
        let (work, detail) = parse(completion.token);
        let Some(result) = self.join_reads(completion.token, completion.result) else { return };
        match (work, result) {
            (StoreIoPurpose::Load, result) => {
                events.extend(self.loaded(detail_key(detail), result))
            }
            (StoreIoPurpose::ReadRemoved, result) => {
                self.removed_leaf_read(detail_key(detail), result)
            }
            (StoreIoPurpose::LoadInterior, result) => {
                self.interior_loaded(detail as usize, result, events)
            }
            (StoreIoPurpose::Grow, result) => self.grown(detail as usize, result),
            (StoreIoPurpose::Reclaim, result) => self.on_reclaimed(result),
            (StoreIoPurpose::ReturnFragment, result) => {
                self.fragment_returned(detail as usize, result)
            }
            (StoreIoPurpose::Nudge, _) => {}
            (_, Err(error)) => self.fail(error),
            // A failure drops the running checkpoint, but its operations in flight still complete.
            (_, Ok(_)) if self.failure.is_some() => {}
            (StoreIoPurpose::WritePages, Ok(written)) => {
                self.lists.keep(written);
                self.pages_written(detail);
            }
            (StoreIoPurpose::SyncData, Ok(_)) => self.data_synced(),
            (StoreIoPurpose::WriteSuperblock, Ok(written)) => {
                self.lists.keep(written);
                events.extend(self.superblock_written(detail));
            }
        }
        if std::mem::take(&mut self.failure_unreported)
            && let Some(error) = &self.failure
        {
            events.push(StoreEvent::Failed(error.clone()));
        }
    }

    /// Whether the store waits for no operation and has none to queue.
    pub(crate) fn is_idle(&self) -> bool {
        self.loads.is_empty()
            && self.frozen_loads.is_idle()
            && self.checkpoint.is_none()
            && !self.growth.is_running()
            && !self.reclaim_state.is_running()
            && !self.fragments.is_running()
            && self.removals.is_idle()
    }

    /// Stops all writes because the disk failed outside the store. No event is emitted.
    pub(crate) fn stop(&mut self, error: &DiskError) {
        self.fail(error.clone());
        self.failure_unreported = false;
    }

    /// Latches the first failure. Nothing more is written, and a failed sync is never retried,
    /// because it may have dropped data.
    pub(crate) fn fail(&mut self, error: DiskError) {
        if self.failure.is_none() {
            self.failure = Some(error);
            self.failure_unreported = true;
            self.checkpoint = None;
        }
    }
}

fn read_result(result: OpResult) -> holdfast_io::BufMut {
    match result {
        OpResult::Read(buf) => buf,
        other => unreachable!("a read ended as {other:?}"),
    }
}
