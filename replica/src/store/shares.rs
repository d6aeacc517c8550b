//! What the parts of a drive share in memory: their capacity, their map cache and their failure
//! (ADR 0099). A part takes the lock at a tick or a growth step, and never for a request.

use super::{SlotStore, growth::EXTENT_SLOTS};
use holdfast_io::{DiskError, ExtentPool};
use holdfast_types::SLOT_BYTES;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};

/// The shared state of a divided drive.
pub(crate) struct DriveShares {
    /// The free space of a raw device.
    pub(crate) extents: Option<Arc<ExtentPool>>,
    /// The first failure of any part.
    pub(crate) failure: OnceLock<DiskError>,
    /// The limit on the slots of all parts.
    slots_max: u64,
    usage: Mutex<Usage>,
}

struct Usage {
    /// The slots of each part that have backing space, or are about to get it.
    slots: Vec<u64>,
    cached_pages: Vec<usize>,
    /// The parts that are about to return extents.
    vacating: Vec<bool>,
    /// The free space of the file system, when it was last measured.
    file_system_slots: u64,
}

impl DriveShares {
    pub(crate) fn new(parts: usize, slots_max: u64, extents: Option<Arc<ExtentPool>>) -> Self {
        // A part that has not opened yet is assumed to have an equal share.
        let slots = vec![slots_max / parts as u64; parts];
        let usage = Mutex::new(Usage {
            slots,
            cached_pages: vec![0; parts],
            vacating: vec![false; parts],
            file_system_slots: u64::MAX,
        });
        Self { extents, failure: OnceLock::new(), slots_max, usage }
    }

    pub(crate) fn set_file_system_bytes(&self, free_bytes: u64) {
        self.usage.lock().file_system_slots = free_bytes / SLOT_BYTES as u64;
    }

    /// The slots that any part could still take, if a directory's file system has them.
    pub(super) fn free_slots(&self) -> u64 {
        let on_device =
            self.extents.as_ref().map_or(u64::MAX, |it| it.free_bytes() / SLOT_BYTES as u64);
        on_device.min(self.slots_max.saturating_sub(self.taken_slots()))
    }

    pub(super) fn taken_slots(&self) -> u64 {
        self.usage.lock().total()
    }

    /// Lets a part that has `slots` take `more`, unless that exceeds the limit.
    pub(super) fn claim(&self, part: usize, slots: u64, more: u64) -> bool {
        let mut usage = self.usage.lock();
        usage.slots[part] = slots;
        let fits = more <= self.slots_max.saturating_sub(usage.total());
        usage.slots[part] += if fits { more } else { 0 };
        fits
    }
}

impl Usage {
    fn total(&self) -> u64 {
        self.slots.iter().copied().fold(0, u64::saturating_add)
    }
}

impl SlotStore {
    pub(crate) fn shares(&self) -> Option<&DriveShares> {
        self.shares.as_deref()
    }

    pub(crate) fn join_drive(&mut self, shares: Arc<DriveShares>) {
        self.shares = Some(shares);
        self.set_growth_min(EXTENT_SLOTS);
        self.review_shares();
    }

    /// Publishes what this part uses, and adapts to what the others use.
    pub(super) fn review_shares(&mut self) {
        let Some(shares) = &self.shares else { return };
        let (part, free_slots, limit) =
            (self.disk_id().part_index(), shares.free_slots(), self.cache.limit());
        let mut usage = shares.usage.lock();
        if !self.growth.is_running() {
            usage.slots[part] = self.slots();
        }
        let free_slots = free_slots.min(usage.file_system_slots);
        self.growth.share(free_slots, usage.slots.len() as u64);
        if self.is_compaction_urgent() {
            self.compaction.note_urgent(self.now_ms);
        }
        usage.vacating[part] = self.is_vacating() || self.offers_fragments();
        self.growth.expects_extents = usage.vacating.contains(&true);
        // The parts whose caches are full divide what the others leave unused, so that a single large
        // volume has as much cache as on an undivided drive.
        usage.cached_pages[part] = self.cache.pages();
        let others = || {
            usage
                .cached_pages
                .iter()
                .enumerate()
                .filter(|it| it.0 != part)
                .map(|it| limit.saturating_sub(*it.1))
        };
        let borrowed =
            others().sum::<usize>() / (1 + others().filter(|unused| *unused == 0).count());
        drop(usage);
        self.cache.set_borrowed(borrowed);
        // Between two ticks, the pool may run out and get back less than it had. Its level therefore
        // decides, and not whether it has risen.
        if free_slots >= self.smallest_growth_step() {
            self.retry_growth();
        }
    }
}
