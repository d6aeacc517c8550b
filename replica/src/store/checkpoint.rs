//! Checkpoints, which move the store atomically from one durable state to the next.
//!
//! The steps are ordered as follows:
//! 1. Write every changed page, children before parents, to pages that are free in the durable
//!    state. A crash before step 3 leaves that state intact.
//! 2. Sync the data file once, which covers these pages and all applied data.
//! 3. Write superblock copy A durably. From here on, opening the disk yields the new state.
//! 4. Write superblock copy B durably.
//! 5. Release the old pages and the freed slots for reuse. The caller recycles the WAL.
//!
//! After step 3 the new state survives a power loss, but copy B refers to the old state until step
//! 4. If the old pages or slots were reused in between and copy A then became unreadable, a valid
//! superblock would point to a corrupt store. Waiting for B ensures that every valid copy always
//! refers to an intact state, even while the other copy is being written.
//!
//! The caller must not change any map ([`SlotStore::update`]) during a checkpoint. It may allocate and
//! release slots. Those are *held*, which is stored as *free*, so the slot-state pages have the
//! same content whenever they are written.

use super::{
    LogInfo, PhysBlock, PhysSlot, SlotStore, StoreEvent, StoreIoPurpose,
    page::{HEADER_BYTES, PAGE_BYTES, PageRef, TreeKind, seal, seal_with_annex},
    pages::PagePool,
    superblock::{SnapshotRoot, Superblock, TreeRoot},
    token,
    tree::PageTree,
};
use holdfast_io::{Buf, BufMut, DiskError, DiskErrorKind, IoQueue, Op, OpResult};
use holdfast_types::mutant::{self, Mutant};
use holdfast_wal::Ring;
use std::{
    collections::VecDeque,
    mem::{replace, take},
};

/// Pages per batch. They fill one 256 KiB buffer, the largest that the pool holds.
const BATCH_PAGES: u64 = 64;
/// Maximum number of page writes in flight (1 MiB). That keeps a device busy, while bounding both
/// the work per turn and the delay to WAL writes queued behind them.
const PAGES_IN_FLIGHT_MAX: u64 = 256;
/// Maximum number of buffer lists kept for reuse, enough for a checkpoint with scattered pages.
const LISTS_MAX: usize = 64;

/// The state of a running checkpoint.
pub(super) struct Checkpoint {
    /// The superblock to write. Its roots are set after step 2.
    superblock: Superblock,
    stage: CheckpointStage,
    /// The next page to encode.
    cursor: CheckpointCursor,
    /// The changed volumes in index order, each with a snapshot of its page from the start of the
    /// checkpoint. `None` means that the volume was removed.
    volumes: VecDeque<(u32, Option<BufMut>)>,
    gone: Vec<u32>,
    /// An upper bound on the pages still to be written. At least that many pages are free.
    pub(super) pages_to_write: u64,
    pages_at_start: u64,
    pages_in_flight: u64,
    /// The writes of those pages, and the limit on their number.
    writes_in_flight: usize,
    writes_max: usize,
    /// Pages to release when the checkpoint completes.
    pub(super) freed_pages: Vec<u64>,
    /// Slots to release when the checkpoint completes.
    pub(super) deferred: Vec<PhysSlot>,
    pub(super) deferred_blocks: Vec<PhysBlock>,
    /// The annex that was encoded last, until its leaf follows.
    annex: Option<WrittenAnnex>,
}

#[derive(Clone, Copy)]
struct WrittenAnnex {
    leaf: u64,
    page: u64,
    crc: u32,
}

/// Emptied lists that the next checkpoint uses again.
#[derive(Default)]
pub(super) struct SpareLists {
    volumes: VecDeque<(u32, Option<BufMut>)>,
    gone: Vec<u32>,
    freed_pages: Vec<u64>,
    deferred: Vec<PhysSlot>,
    /// The page numbers allocated for the current batch.
    page_numbers: Vec<u64>,
    /// Buffer lists for writes.
    bufs: Vec<Vec<Buf>>,
}

impl SpareLists {
    /// Wraps one buffer in a reused list.
    fn one(&mut self, buf: Buf) -> Vec<Buf> {
        let mut bufs = self.bufs.pop().unwrap_or_default();
        bufs.push(buf);
        bufs
    }

    /// Keeps the buffer list of a completed write for reuse.
    pub(super) fn keep(&mut self, result: OpResult) {
        if let OpResult::Written(mut bufs) = result
            && self.bufs.len() < LISTS_MAX
        {
            bufs.clear();
            self.bufs.push(bufs);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointStage {
    /// Pages are being encoded and written.
    Pages,
    Syncing,
    CopyDue(u64),
    WritingCopy(u64),
}

/// The next page to encode. Children come before their parents, which hold their checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointCursor {
    /// A level of the first pending volume's map. The level above the root is the volume's own
    /// page.
    Volume(usize),
    /// A level of one of the trees whose roots are in the superblock.
    Tree(TreeKind, usize),
    End,
}

impl SlotStore {
    /// Starts a checkpoint of all updates so far. `log.start` is the new recovery start point, and
    /// `log.ring` is the ring in which the WAL continues, which may come from [`Self::other_ring`].
    /// No data write that the state relies on may be in flight.
    ///
    /// [`Self::flush`] and [`Self::complete`] drive the checkpoint until
    /// [`StoreEvent::CheckpointDone`]. The store fails if there is no space for the pages, which
    /// [`Self::headroom`] and [`Self::dirty_limit`] exist to prevent.
    ///
    /// # Panics
    /// If a checkpoint is running, the store has failed, or the ring belongs to another disk.
    pub(crate) fn begin_checkpoint(&mut self, log: LogInfo) {
        assert!(self.checkpoint.is_none(), "a checkpoint is already running");
        assert!(self.failure.is_none(), "the store has failed");
        let Some(location) = self.files.logs.location(log.ring.file) else {
            panic!("the log belongs to another disk");
        };
        self.step_removals();
        self.collect();
        let mut volumes = take(&mut self.lists.volumes);
        while let Some(index) = self.volumes.dirty.pop_first() {
            self.volumes.catalogue.touch(u64::from(index));
            let is_gone = self.removals.is_finished(index) || self.collector.is_finished(index);
            let volume = self.volumes.get(index).filter(|_| !is_gone);
            let page = volume.map(|volume| {
                let mut page = self.pool.alloc(PAGE_BYTES);
                volume.encode(&mut page);
                page
            });
            volumes.push_back((index, page));
        }
        if !self.reserve_pages() {
            return self.fail(self.no_space_for_pages());
        }
        self.borrowed_pages = 0;
        let mut superblock = self.superblock.clone();
        superblock.generation += 1;
        superblock.start = log.start;
        // `data_synced` sets this root together with the others.
        superblock.snapshots =
            self.has_snapshots.then_some(SnapshotRoot { frozen_pages: TreeRoot::EMPTY, slots: 0 });
        let Ring { base, config, stream, indexed, .. } = log.ring;
        superblock.log = location;
        (superblock.wal_base, superblock.config) = (base, config);
        (superblock.stream, superblock.indexed) = (stream, indexed);
        superblock.slots = self.slots_to_record();
        superblock.slot_capacity = superblock.slot_capacity.max(superblock.slots);
        self.checkpoint = Some(Checkpoint {
            superblock,
            stage: CheckpointStage::Pages,
            cursor: CheckpointCursor::Volume(0),
            volumes,
            gone: take(&mut self.lists.gone),
            pages_to_write: self.pages_to_write(),
            pages_at_start: self.pages_to_write(),
            pages_in_flight: 0,
            writes_in_flight: 0,
            writes_max: usize::MAX,
            freed_pages: replace(&mut self.freed_pages, take(&mut self.lists.freed_pages)),
            deferred: replace(&mut self.deferred, take(&mut self.lists.deferred)),
            deferred_blocks: take(&mut self.deferred_blocks),
            annex: None,
        });
    }

    /// Limits the page writes that the running checkpoint keeps in flight.
    pub(crate) fn limit_page_writes(&mut self, writes_max: usize) {
        if let Some(running) = &mut self.checkpoint {
            running.writes_max = writes_max;
        }
    }

    /// Returns the fraction of the running checkpoint's pages that are written, or 1 if none runs.
    pub(crate) fn checkpoint_progress(&self) -> f64 {
        let writing = self.checkpoint.as_ref().filter(|it| it.stage == CheckpointStage::Pages);
        writing.map_or(1.0, |it| {
            1.0 - (it.pages_to_write + it.pages_in_flight) as f64 / it.pages_at_start.max(1) as f64
        })
    }

    fn no_space_for_pages(&self) -> DiskError {
        DiskError {
            op: "allocate",
            file: "data".to_owned(),
            offset: 0,
            len: self.pages_to_write() * PAGE_BYTES as u64,
            kind: DiskErrorKind::NoSpace,
            message: "no free slots for the store's own pages".to_owned(),
        }
    }

    /// Queues a dummy read, so that [`Self::complete`] runs and reports the failure.
    pub(super) fn flush_wakeup(&mut self, queue: &mut IoQueue) {
        let file = self.files.superblock;
        let read = Op::Read { file, offset: 0, buf: self.pool.alloc(PAGE_BYTES) };
        queue.push(token(StoreIoPurpose::Nudge, 0), read);
    }

    pub(super) fn flush_checkpoint(&mut self, queue: &mut IoQueue) {
        let Some(mut running) = self.checkpoint.take() else { return };
        if running.stage == CheckpointStage::Pages {
            self.write_pages(&mut running, queue);
            if running.cursor == CheckpointCursor::End && running.pages_in_flight == 0 {
                // Step 2. Every page write has ended, so the sync covers them.
                running.stage = CheckpointStage::Syncing;
                let file = match mutant::active(Mutant::SuperblockBeforeMaps) {
                    true => self.files.superblock,
                    false => self.files.data,
                };
                queue.push(token(StoreIoPurpose::SyncData, 0), Op::Sync { file });
            }
        }
        if let CheckpointStage::CopyDue(copy) = running.stage {
            // Steps 3 and 4 run in sequence, so that the two copies are never in flight together.
            running.stage = CheckpointStage::WritingCopy(copy);
            let mut buf = self.pool.alloc(PAGE_BYTES);
            running.superblock.encode_into(&mut buf);
            queue.push(
                token(StoreIoPurpose::WriteSuperblock, copy),
                Op::Write {
                    file: self.files.superblock,
                    offset: copy * PAGE_BYTES as u64,
                    bufs: self.lists.one(buf.freeze()),
                    durable: true,
                },
            );
        }
        self.checkpoint = Some(running);
    }

    /// Performs step 1, up to the limit on pages in flight.
    fn write_pages(&mut self, running: &mut Checkpoint, queue: &mut IoQueue) {
        while running.cursor != CheckpointCursor::End
            && running.pages_in_flight + BATCH_PAGES <= PAGES_IN_FLIGHT_MAX
            && running.writes_in_flight < running.writes_max
        {
            let mut batch = self.pool.alloc(BATCH_PAGES as usize * PAGE_BYTES);
            let mut page_numbers = take(&mut self.lists.page_numbers);
            for page in batch.chunks_exact_mut(PAGE_BYTES) {
                let Some(location) = self.make_page(running, page) else { break };
                let starts_run = page_numbers.last().is_none_or(|last| last + 1 != location);
                running.writes_in_flight += usize::from(starts_run);
                page_numbers.push(location);
                if running.writes_in_flight > running.writes_max {
                    break;
                }
            }
            running.pages_in_flight += page_numbers.len() as u64;
            self.push_pages(&batch.freeze(), &page_numbers, queue);
            page_numbers.clear();
            self.lists.page_numbers = page_numbers;
        }
    }

    /// Queues one write for each run of adjacent pages.
    fn push_pages(&mut self, batch: &Buf, page_numbers: &[u64], queue: &mut IoQueue) {
        let mut at = 0;
        for run in page_numbers.chunk_by(|a, b| a + 1 == *b) {
            let bytes = run.len() * PAGE_BYTES;
            queue.push(
                token(StoreIoPurpose::WritePages, run.len() as u64),
                Op::Write {
                    file: self.files.data,
                    offset: self.superblock.page_offset(run[0]),
                    bufs: self.lists.one(batch.slice(at..at + bytes)),
                    durable: false,
                },
            );
            at += bytes;
        }
    }

    /// Encodes the next page and returns the page number allocated for it.
    fn make_page(&mut self, running: &mut Checkpoint, page: &mut [u8]) -> Option<u64> {
        loop {
            let made = match running.cursor {
                CheckpointCursor::Volume(level) => match running.volumes.front() {
                    Some((index, _)) => {
                        let index = *index;
                        self.make_volume_page(running, index, level, page)
                    }
                    None => {
                        running.cursor = CheckpointCursor::Tree(TreeKind::Catalogue, 1);
                        None
                    }
                },
                CheckpointCursor::Tree(kind, level) => {
                    self.make_tree_page(running, kind, level, page)
                }
                CheckpointCursor::End => return None,
            };
            if made.is_some() {
                return made;
            }
        }
    }

    /// Returns one of the superblock's trees, and the tree that a checkpoint writes after it.
    fn tree_mut(&mut self, kind: TreeKind) -> (&mut PageTree, Option<TreeKind>, &mut PagePool) {
        let (tree, next) = match kind {
            TreeKind::Catalogue => (&mut self.volumes.catalogue, Some(TreeKind::FrozenPages)),
            TreeKind::FrozenPages => (&mut self.frozen_pages.tree, Some(TreeKind::BlockPool)),
            TreeKind::BlockPool => (&mut self.blocks.tree, Some(TreeKind::SlotStates)),
            TreeKind::SlotStates => (&mut self.slots.tree, None),
            TreeKind::Map | TreeKind::Annex => {
                unreachable!("maps have their roots in volume pages")
            }
        };
        (tree, next, &mut self.pages)
    }

    fn make_tree_page(
        &mut self,
        running: &mut Checkpoint,
        kind: TreeKind,
        level: usize,
        page: &mut [u8],
    ) -> Option<u64> {
        let (tree, next, _) = self.tree_mut(kind);
        if level > tree.height() {
            running.cursor = next.map_or(CheckpointCursor::End, |it| CheckpointCursor::Tree(it, 0));
            return None;
        }
        let Some(at) = tree.pop_dirty(level) else {
            running.cursor = CheckpointCursor::Tree(kind, level + 1);
            return None;
        };
        let present = match (level, kind) {
            (0, TreeKind::FrozenPages) => self.frozen_pages.encode(at, page),
            (0, TreeKind::BlockPool) => self.blocks.encode(at, page),
            (0, TreeKind::SlotStates) => self.slots.encode(at, page),
            _ => tree.encode_node(level, at, page),
        };
        let (tree, _, pool) = self.tree_mut(kind);
        running.put(pool, tree, (level, at), present, page)
    }

    fn make_volume_page(
        &mut self,
        running: &mut Checkpoint,
        index: u32,
        level: usize,
        page: &mut [u8],
    ) -> Option<u64> {
        let Some(volume) = self.volumes.get_mut(index) else {
            unreachable!("a volume is removed only between checkpoints")
        };
        let tree = &mut volume.map;
        if level > tree.height() {
            let Some((_, state)) = running.volumes.pop_front() else {
                unreachable!("the caller checked that a volume is queued")
            };
            running.cursor = CheckpointCursor::Volume(0);
            let catalogue = &mut self.volumes.catalogue;
            let mut identity = catalogue.identity(0, u64::from(index));
            catalogue.clean_leaf(u64::from(index));
            match state {
                Some(state) => {
                    page.copy_from_slice(&state[..]);
                    let Some(volume) = self.volumes.get(index) else {
                        unreachable!("the volume was looked up above")
                    };
                    volume.encode_root(page);
                    identity.owner = volume.state.stripe.to_bytes();
                }
                None => running.gone.push(index),
            }
            let present = !running.gone.contains(&index);
            let at = (0, u64::from(index));
            let tree = &mut self.volumes.catalogue;
            return running.put_as(&mut self.pages, tree, at, present, page, identity.owner);
        }
        let Some(at) = running.annex.map(|it| it.leaf).or_else(|| tree.pop_dirty(level)) else {
            running.cursor = CheckpointCursor::Volume(level + 1);
            return None;
        };
        let present = if level == 0 {
            let Some(leaf) = self.cache.peek((index, at)) else {
                unreachable!("dirty leaves stay in memory")
            };
            let (leaf, annex) = leaf.split_at(PAGE_BYTES);
            if !annex.is_empty() && running.annex.is_none() {
                page.copy_from_slice(annex);
                let crc =
                    seal(page, &tree.identity(0, at).of_annex(), running.superblock.generation);
                let page = running.take_page(&mut self.pages);
                running.annex = Some(WrittenAnnex { leaf: at, page, crc });
                return Some(page);
            }
            page.copy_from_slice(leaf);
            leaf[HEADER_BYTES..].iter().any(|byte| *byte != 0)
        } else {
            tree.encode_node(level, at, page)
        };
        let (old, freed) = (tree.page(level, at), running.freed_pages.len());
        let made = running.put(&mut self.pages, tree, (level, at), present, page);
        if !old.is_none() && !self.drops_last_reference(index, old) {
            running.freed_pages.truncate(freed);
        }
        made
    }

    pub(super) fn pages_written(&mut self, count: u64) {
        if let Some(running) = &mut self.checkpoint {
            running.pages_in_flight -= count;
            running.writes_in_flight -= 1;
        }
    }

    pub(super) fn data_synced(&mut self) {
        let (catalogue, states) = (root_of(&self.volumes.catalogue), root_of(&self.slots.tree));
        let Some(running) = &mut self.checkpoint else { unreachable!("a checkpoint syncs") };
        running.superblock.catalogue = catalogue;
        running.superblock.states = states;
        if let Some(snapshots) = &mut running.superblock.snapshots {
            snapshots.frozen_pages = root_of(&self.frozen_pages.tree);
        }
        if running.superblock.block_pool.is_some() || !self.blocks.tree.root().is_none() {
            running.superblock.block_pool = Some(root_of(&self.blocks.tree));
        }
        running.stage = CheckpointStage::CopyDue(0);
    }

    pub(super) fn superblock_written(&mut self, copy: u64) -> Option<StoreEvent> {
        let Some(running) = &mut self.checkpoint else {
            unreachable!("only a checkpoint writes the superblock")
        };
        if copy == 0 {
            running.stage = CheckpointStage::CopyDue(1);
            return None;
        }
        let Some(mut done) = self.checkpoint.take() else {
            unreachable!("the checkpoint was checked above")
        };
        // Step 5: release the old pages and the freed slots.
        self.superblock = done.superblock.clone();
        self.adopt_recorded_slots();
        self.map_dirty = 0;
        self.cache.all_clean();
        for index in done.gone.drain(..) {
            self.volumes.forget(index);
            self.removals.forget(index);
            self.cache.remove_map(index);
            self.frozen_loads.resident.retain(|resident| *resident != index);
            self.frozen_loads.unreadable.retain(|key, _| key.0 != index);
        }
        self.collected_durably();
        self.release(&mut done);
        let Checkpoint { volumes, gone, freed_pages, deferred, .. } = done;
        let SpareLists { page_numbers, bufs, .. } = take(&mut self.lists);
        self.lists = SpareLists { volumes, gone, freed_pages, deferred, page_numbers, bufs };
        tracing::debug!(generation = self.superblock.generation, "checkpoint done");
        Some(StoreEvent::CheckpointDone)
    }
}

impl Checkpoint {
    fn take_page(&mut self, pool: &mut PagePool) -> u64 {
        let Some(page) = pool.take() else { unreachable!("enough pages were reserved") };
        self.pages_to_write -= 1;
        page
    }

    /// Allocates a new location for page `at` (level, index) of `tree`, or drops the page if it is
    /// not `present`, and updates its parent.
    fn put(
        &mut self,
        pool: &mut PagePool,
        tree: &mut PageTree,
        at: (usize, u64),
        present: bool,
        page: &mut [u8],
    ) -> Option<u64> {
        let owner = tree.identity(at.0, at.1).owner;
        self.put_as(pool, tree, at, present, page, owner)
    }

    fn put_as(
        &mut self,
        pool: &mut PagePool,
        tree: &mut PageTree,
        (level, index): (usize, u64),
        present: bool,
        page: &mut [u8],
        owner: [u8; 16],
    ) -> Option<u64> {
        let (mut child, annex) = (PageRef::NONE, self.annex.take());
        if present {
            let mut identity = tree.identity(level, index);
            identity.owner = owner;
            child.page = self.take_page(pool);
            child.annex = annex.map_or(0, |annex| annex.page + 1);
            child.generation = self.superblock.generation;
            let annex_crc = annex.map_or(0, |annex| annex.crc);
            child.crc = seal_with_annex(page, &identity, child.generation, annex_crc);
        }
        self.freed_pages.extend(tree.set(level, index, child).pages());
        present.then_some(child.page)
    }
}

fn root_of(tree: &PageTree) -> TreeRoot {
    TreeRoot { child: tree.root(), height: tree.height() as u32 }
}
