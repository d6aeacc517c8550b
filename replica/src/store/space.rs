//! Space management: allocating and freeing slots, and reserving headroom for metadata.

use super::{
    LeafFormat, PhysBlock, PhysSlot, SlotStore,
    checkpoint::Checkpoint,
    page::{PAGE_BYTES, SLOT_PAGES},
    slots::SlotState,
    tree::FANOUT,
};
use holdfast_io::FileId;
use holdfast_types::{
    DISCARD_SLOTS_MAX, SLOT_BYTES,
    mutant::{self, Mutant},
};
use holdfast_wire::ENCRYPTED_DISCARD_SLOTS_MAX;

/// A checkpoint of at least this many pages writes them in runs.
const RUNS_FROM_PAGES: u64 = 128;
/// It takes further slots for that only while this many remain free for data.
const RUNS_SPARE_SLOTS: u64 = 1024;

/// Free pages that a checkpoint may need beyond those counted as dirty: upper
/// levels, and the slot-state pages that describe the slots it takes.
const PAGES_SLACK: u64 = 64;
/// Maximum number of map leaves that one record dirties. The largest discard sets the bound, and it
/// is applied in full however many pages are already dirty.
const RECORD_PAGES_MAX: u64 = DISCARD_SLOTS_MAX.div_ceil(LeafFormat::Plain.records()) + 1;
const _: () = assert!(
    ENCRYPTED_DISCARD_SLOTS_MAX.div_ceil(LeafFormat::Authenticated.records()) < RECORD_PAGES_MAX
);
/// The dirty page limit is at most the number of slots divided by this value, so that a small disk
/// does not reserve more space for checkpoints than for data.
const DIRTY_LIMIT_DIVISOR: u64 = 8;
/// The lower bound on the dirty page limit. With fewer pages, apply passes are too short to
/// coalesce writes.
const DIRTY_LIMIT_MIN: u64 = 64;
/// The upper bound on the dirty page limit (32 MiB). A pass that needs more pages borrows free
/// space for them.
const DIRTY_LIMIT_MAX: u64 = 8192;
/// The fraction of free slots that can be promised. In the worst case, an isolated slot needs its
/// own leaf and interior page (⅛ of a slot), so eight of nine free slots are promised.
const PROMISED_OF: (u64, u64) = (8, 9);
/// This fraction of the slots, up to 16 MiB, is never promised. A catch-up writes whole slots to
/// new locations, so on a full disk it replaces that many slots per checkpoint.
const EXCHANGE_DIVISOR: u64 = 128;
const EXCHANGE_SLOTS_MAX: u64 = 256;

fn exchange_slots(slots: u64) -> u64 {
    (slots / EXCHANGE_DIVISOR).min(EXCHANGE_SLOTS_MAX)
}

fn with_upper_levels(pages: u64) -> u64 {
    pages + pages / 4
}

/// A run of consecutive physical slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PhysRun {
    /// The first slot of the run.
    pub(crate) start: PhysSlot,
    /// The number of slots, at least one.
    pub(crate) count: u32,
}

impl PhysRun {
    pub(super) fn slots(self) -> impl DoubleEndedIterator<Item = PhysSlot> {
        (self.start.0..self.start.0 + u64::from(self.count)).map(PhysSlot)
    }

    pub(super) fn bytes(self) -> u64 {
        u64::from(self.count) * SLOT_BYTES as u64
    }
}

impl SlotStore {
    /// Allocates up to `max` contiguous slots, or fewer if no such run is found nearby. Returns
    /// `None` if only the headroom is left. The slots remain free on disk until [`Self::update`]
    /// maps them.
    pub(crate) fn alloc_run(&mut self, max: u32) -> Option<PhysRun> {
        let spare = self.slots.total(SlotState::Free).saturating_sub(self.headroom());
        let max = u64::from(max).min(spare) as u32;
        if max == 0 {
            return None;
        }
        let run = self.slots.find_run(max)?;
        self.slots.set_run(run, SlotState::Held);
        Some(run)
    }

    /// Allocates a punched slot, as a fallback when promised space was lost in a power failure
    /// before its allocation was durable. Writing to it allocates backing space or waits for some.
    pub(crate) fn alloc_punched(&mut self) -> Option<PhysSlot> {
        self.punched.take_lowest(1).map(|run| run.start)
    }

    /// Marks a slot that a recovered WAL record refers to. Mark all such slots before the first
    /// [`Self::alloc_run`]. Returns `false` if the slot does not exist or is not free.
    pub(crate) fn mark_used(&mut self, phys: PhysSlot) -> bool {
        match self.slots.get(phys) {
            Some(SlotState::Free) => {}
            // The last checkpoint emptied this metadata slot, and it was reused before another
            // checkpoint could record it as free.
            Some(SlotState::Meta) if self.pages.is_empty_slot(phys.0) => {
                self.pages.remove_slot(phys.0);
            }
            _ => return false,
        }
        self.slots.set(phys, SlotState::Held);
        true
    }

    /// Frees, immediately, a slot from [`Self::alloc_run`] that no logged record refers to.
    pub(crate) fn free_unused(&mut self, phys: PhysSlot) {
        assert_eq!(self.slots.get(phys), Some(SlotState::Held), "slot {} was not taken", phys.0);
        self.slots.set(phys, SlotState::Free);
    }

    /// Frees an unmapped slot from [`Self::alloc_run`] or [`Self::mark_used`] once the next
    /// checkpoint to start is durable. That checkpoint's WAL start must be after every record that
    /// refers to the slot.
    pub(crate) fn free_deferred(&mut self, phys: PhysSlot) {
        assert_eq!(self.slots.get(phys), Some(SlotState::Held), "slot {} was not taken", phys.0);
        if mutant::active(Mutant::SlotReusedBeforeCheckpoint) {
            return self.slots.set(phys, SlotState::Free);
        }
        self.deferred.push(phys);
    }

    /// Returns the number of slots with backing space, whether used or free.
    pub(crate) fn slots(&self) -> u64 {
        self.slots.count() - self.punched.count()
    }

    /// Returns how many slots can be promised. [`Self::alloc_run`] can supply that many, with
    /// enough left for their map pages and checkpoints.
    pub(crate) fn free_slots(&self) -> u64 {
        Self::promised(self.slots.total(SlotState::Free).saturating_sub(self.kept_free()))
    }

    /// Returns the pages that may be needed without a reservation. A discard copies the shared
    /// pages that it changes, and deleting a snapshot rewrites its catalogue page.
    fn copy_pages(&self) -> u64 {
        self.shared_pages + self.volumes.frozen_count()
    }

    /// Returns the free slots that are never promised.
    pub(super) fn kept_free(&self) -> u64 {
        self.kept_for_pages() + exchange_slots(self.slots())
    }

    /// Returns by how much [`Self::kept_free`] rises when the data area grows by `more` slots.
    pub(super) fn kept_of_growth(&self, more: u64) -> u64 {
        let pages = |slots| with_upper_levels(self.dirty_limit_of(slots));
        let (before, after) = (self.slots(), self.slots() + more);
        Self::slots_for_pages(pages(after) - pages(before)) + exchange_slots(after)
            - exchange_slots(before)
    }

    /// Whether the blocks of one slot may be redirected while `reserved` slots are promised.
    ///
    /// The slot stays shared, so later records may still need its reservation. The blocks therefore
    /// come from space that is not promised, which includes half of the exchange slots.
    pub(crate) fn can_redirect(&self, reserved: u64) -> bool {
        self.allows_redirects && self.can_exchange(reserved + exchange_slots(self.slots()) / 2)
    }

    fn kept_for_pages(&self) -> u64 {
        self.headroom() + Self::slots_for_pages(self.copy_pages())
    }

    /// Whether a slot can be allocated in exchange for one that the next checkpoint frees, while
    /// `reserved` slots are promised.
    pub(crate) fn can_exchange(&self, reserved: u64) -> bool {
        let left = self.slots.total(SlotState::Free).checked_sub(self.kept_for_pages() + 1);
        left.is_some_and(|left| Self::promised(left) >= reserved)
    }

    /// Returns the slots that hold this many pages.
    pub(crate) fn slots_for_pages(pages: u64) -> u64 {
        pages.div_ceil(SLOT_PAGES)
    }

    /// Whether `pages` more pages may become shared while `reserved` slots are promised. This may
    /// take half of the checkpoint headroom, so that a snapshot that had enough space when it was
    /// requested does not block the log.
    pub(crate) fn may_share_pages(&self, pages: u64, reserved: u64) -> bool {
        let free = self.slots.total(SlotState::Free).saturating_sub(reserved);
        self.next_free_pages() + free * SLOT_PAGES
            >= self.pages_wanted() / 2 + self.copy_pages() + pages
    }

    /// Returns how many of `slots` free slots can be promised after metadata overhead.
    pub(crate) fn promised(slots: u64) -> u64 {
        let (promised, of) = PROMISED_OF;
        slots / of * promised + slots % of * promised / of
    }

    /// The inverse of [`Self::promised`].
    pub(crate) fn needed_to_promise(slots: u64) -> u64 {
        let (promised, of) = PROMISED_OF;
        (slots * of).div_ceil(promised)
    }

    /// Returns the number of backed slots that are not free.
    pub(crate) fn taken_slots(&self) -> u64 {
        self.slots().saturating_sub(self.slots.total(SlotState::Free))
    }

    /// Returns how many freed slots the running and the next checkpoint will make allocatable.
    pub(crate) fn deferred_slots(&self) -> u64 {
        let count = |slots: &[PhysSlot], blocks: &[PhysBlock]| {
            slots.len() as u64 + Self::slots_for_pages(blocks.len() as u64)
        };
        let running = self.checkpoint.as_ref().map(|it| count(&it.deferred, &it.deferred_blocks));
        count(&self.deferred, &self.deferred_blocks) + running.unwrap_or(0)
    }

    /// Returns the number of slots and blocks that wait for the next checkpoint to start.
    pub(super) fn deferred_count(&self) -> usize {
        self.deferred.len() + self.deferred_blocks.len()
    }

    /// Returns the free slots reserved so that a checkpoint never runs out of space: the pages
    /// needed at the dirty limit, less the pages already free.
    pub(crate) fn headroom(&self) -> u64 {
        self.pages_wanted().saturating_sub(self.next_free_pages()).div_ceil(SLOT_PAGES)
    }

    /// Free pages that the next checkpoint may need.
    pub(super) fn pages_wanted(&self) -> u64 {
        let dirty = match self.checkpoint {
            Some(_) => self.volumes.dirty.len() as u64,
            None => self.dirty_pages(),
        };
        let most = dirty.max(self.dirty_limit_wanted() + RECORD_PAGES_MAX + self.blocks.pages());
        with_upper_levels(most) + PAGES_SLACK
    }

    /// Returns the free pages that the next checkpoint will have.
    fn next_free_pages(&self) -> u64 {
        match &self.checkpoint {
            Some(running) => (self.pages.free() + running.freed_pages.len() as u64)
                .saturating_sub(running.pages_to_write),
            None => self.pages.free(),
        }
    }

    /// Pages that a checkpoint would write now, an upper bound.
    pub(super) fn dirty_pages(&self) -> u64 {
        let volumes = self.volumes.dirty.len() as u64;
        let catalogue = match volumes {
            0 => 0,
            n => n.div_ceil(FANOUT) + self.volumes.catalogue.height() as u64,
        };
        self.dirty_outside_catalogue() + volumes + catalogue
    }

    fn dirty_outside_catalogue(&self) -> u64 {
        let bitmaps = [&self.slots.tree, &self.frozen_pages.tree, &self.blocks.tree];
        let bitmaps: usize = bitmaps.iter().map(|tree| tree.dirty_pages()).sum();
        self.map_dirty + self.cache.dirty_annexes() + bitmaps as u64
    }

    /// Returns the dirty limit implied by the disk size and the cache size.
    fn dirty_limit_wanted(&self) -> u64 {
        self.dirty_limit_of(self.slots()) + self.borrowed_pages
    }

    fn dirty_limit_of(&self, slots: u64) -> u64 {
        let by_slots = (slots / DIRTY_LIMIT_DIVISOR).clamp(DIRTY_LIMIT_MIN, DIRTY_LIMIT_MAX);
        by_slots.min(self.cache.limit() as u64 / 2)
    }

    /// Returns how many more map pages may become dirty, leaving some for the slot states.
    pub(crate) fn map_pages_left(&self) -> u64 {
        let left = self.dirty_limit_pages().saturating_sub(self.dirty_pages());
        left - self.slots.pages().min(left / 2)
    }

    /// Raises the dirty limit by an eighth until the next checkpoint starts. Returns `false` if that
    /// would take too much of the cache or of the `unclaimed` free slots.
    pub(crate) fn borrow_pages(&mut self, unclaimed: u64) -> bool {
        let limit = self.dirty_limit_wanted();
        let more = limit / 8;
        let fits = limit + more <= self.cache.limit() as u64 * 3 / 4
            && 4 * Self::slots_for_pages(more) <= unclaimed;
        self.borrowed_pages += if fits { more } else { 0 };
        fits
    }

    /// Returns the dirty limit that free space allows. It is lower than desired when a full disk is
    /// reopened with a larger cache.
    fn dirty_limit_pages(&self) -> u64 {
        let pages = self.next_free_pages() + self.slots.total(SlotState::Free) * SLOT_PAGES;
        self.dirty_limit_wanted().min(pages.saturating_sub(PAGES_SLACK) * 4 / 5)
    }

    /// Bytes of metadata that a checkpoint would write now.
    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.dirty_pages() * PAGE_BYTES as u64
    }

    /// Applying must pause for a checkpoint when [`Self::dirty_bytes`] reaches this limit.
    pub(crate) fn dirty_limit(&self) -> u64 {
        self.dirty_limit_pages() * PAGE_BYTES as u64
    }

    /// Whether the data area is large enough to have the slot.
    pub(crate) fn has_slot(&self, phys: PhysSlot) -> bool {
        self.slots.get(phys).is_some()
    }

    /// File and byte offset of a slot.
    pub(crate) fn location(&self, phys: PhysSlot) -> (FileId, u64) {
        (self.files.data, self.superblock.slot_offset(phys))
    }

    /// File and byte offset of a block.
    pub(crate) fn block_location(&self, block: PhysBlock) -> (FileId, u64) {
        (self.files.data, self.superblock.page_offset(block.0))
    }

    /// Allocates enough metadata pages for a checkpoint of the current dirty set. Returns `false`
    /// if slots run out. Each slot taken may dirty a slot-state page and its ancestors, but
    /// provides more pages than that.
    pub(super) fn reserve_pages(&mut self) -> bool {
        self.reserve_low_pages();
        while self.pages.free() < self.pages_to_write() {
            let free = self.slots.find_run(1).map(|run| run.start);
            let Some(slot) = free.or_else(|| self.alloc_punched()) else { return false };
            self.slots.set(slot, SlotState::Meta);
            self.pages.add_slot(slot.0);
        }
        self.reserve_page_runs();
        true
    }

    /// Gives a large checkpoint empty slots, because each scattered page takes a request of its own.
    /// The free pages stay within twice the used ones, and only a disk with room to spare gets any.
    fn reserve_page_runs(&mut self) {
        let is_worth_it = self.pages_to_write() >= RUNS_FROM_PAGES && !self.compaction.is_running();
        while is_worth_it
            && self.pages.free_in_empty_slots() < self.pages_to_write()
            && self.pages.free() < 2 * self.pages.used()
            && self.can_exchange(self.growth.reserved_slots + RUNS_SPARE_SLOTS)
            && let Some(run) = self.slots.find_run(1)
        {
            self.slots.set(run.start, SlotState::Meta);
            self.pages.add_slot(run.start.0);
        }
        self.pages.prefer_runs(is_worth_it);
    }

    /// Pages that are to be written now, an upper bound.
    pub(super) fn pages_to_write(&self) -> u64 {
        self.dirty_outside_catalogue() + self.volumes.catalogue.dirty_pages() as u64
    }

    /// Releases the space that a completed checkpoint freed, emptying its lists. Empty metadata
    /// slots are freed too, unless the next checkpoint may need them.
    pub(super) fn release(&mut self, done: &mut Checkpoint) {
        let Checkpoint { freed_pages: pages, deferred: slots, deferred_blocks: blocks, .. } = done;
        if !slots.is_empty() || !blocks.is_empty() {
            self.reclaim_state.rescan(&self.slots);
        }
        blocks.drain(..).for_each(|block| self.release_block(block));
        for page in pages.drain(..) {
            self.pages.release(page);
        }
        for slot in slots.drain(..) {
            self.slots.set(slot, SlotState::Free);
        }
        self.release_high_pages();
        while let Some(slot) = self.pages.surplus(self.pages_wanted()) {
            self.pages.remove_slot(slot);
            self.slots.set(PhysSlot(slot), SlotState::Free);
        }
        self.growth.allow_full_step();
    }
}
