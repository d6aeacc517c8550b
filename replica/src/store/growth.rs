//! Grows the data file ahead of demand, at its end or by reallocating punched runs.

use super::{
    PhysRun, PhysSlot, SlotStore, StoreIoPurpose, slots::SlotState, superblock::Superblock, token,
};
use holdfast_io::{DiskError, DiskErrorKind, IoQueue, Op, OpResult};

/// The data file grows in steps of an eighth of its size, within these bounds:
/// few steps on a large disk, no waste on a small one (64 MiB … 1 GiB).
const GROWTH_SLOTS: std::ops::RangeInclusive<u64> = 1024..=16384;
const GROWTH_DIVISOR: u64 = 8;
/// The file grows while at most this many steps are free beyond the checkpoint headroom.
const STEPS_AHEAD: u64 = 2;
/// The smaller step to try when a full one does not fit (4 MiB).
const GROWTH_SLOTS_LAST: u64 = 64;
/// The maximum number of punched runs that one step reallocates together. `fallocate` first drains
/// the file's direct I/O, so reallocating short runs one at a time would pay that wait for each.
const GROWTH_RUNS_MAX: usize = 32;

/// The slots of a device's extent, which is also the smallest full step of any drive's part.
pub(super) const EXTENT_SLOTS: u64 = holdfast_io::EXTENT_BYTES / holdfast_types::SLOT_BYTES as u64;

/// How the data area grows.
pub(super) struct Growth {
    /// Maximum number of slots.
    capacity: u64,
    /// Minimum growth step in slots.
    step_min: u64,
    /// Maximum growth step in slots, unless the minimum is higher.
    step_max: u64,
    /// This part's share of its drive's unallocated slots, or zero on an undivided disk.
    pub(super) pooled_slots: u64,
    /// Whether another part of the drive is about to return extents.
    pub(super) expects_extents: bool,
    /// The ranges of the running step. Those that have completed are `None`.
    running: Vec<Option<GrowthStep>>,
    /// A range of the running step did not fit.
    is_partial: bool,
    /// The last full step did not fit, so small steps are tried.
    tight: bool,
    /// Even a small step failed for lack of space.
    no_space: bool,
    /// No full step has succeeded since one failed. Unlike `tight`, this outlasts retries.
    exhausted: bool,
    /// A caller is waiting for space although some slots are free.
    wanted: bool,
    /// The free slots that are reserved, and so do not count as free space.
    pub(super) reserved_slots: u64,
    /// The free slots that volumes with reserved space may need, including those for their maps.
    pub(super) earmarked_slots: u64,
}

/// The range that a growth step allocates.
#[derive(Clone, Copy, Debug)]
enum GrowthStep {
    /// Extends the file to this number of slots.
    End(u64),
    /// Reallocates a punched run.
    Punched(PhysRun),
    /// Allocates nothing, because the parts of the drive have reached its capacity.
    Refused,
}

impl Growth {
    pub(super) fn new(superblock: &Superblock, slots: u64) -> Self {
        let capacity = if superblock.has_fixed_size() { slots } else { superblock.slot_capacity };
        let step_min = *GROWTH_SLOTS.start();
        Self {
            capacity,
            step_max: *GROWTH_SLOTS.end(),
            pooled_slots: 0,
            expects_extents: false,
            step_min,
            running: Vec::new(),
            is_partial: false,
            tight: false,
            no_space: false,
            exhausted: false,
            wanted: false,
            reserved_slots: 0,
            earmarked_slots: 0,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Records the completion of one range of a growth step. After a full step runs out of space,
    /// the next step is small. After a small step runs out of space, growth waits for a retry.
    fn complete(&mut self, nth: usize, fits: bool) -> GrowthStep {
        let Some(step) = self.running[nth].take() else { unreachable!("a range completed twice") };
        self.is_partial |= !fits;
        if self.running.iter().all(Option::is_none) {
            self.running.clear();
            self.exhausted = self.tight || self.is_partial;
            if std::mem::take(&mut self.is_partial) {
                (self.no_space, self.tight) = (self.tight, !self.tight);
            }
        }
        step
    }

    /// Forgets that the last steps ran out of space.
    pub(super) fn allow_full_step(&mut self) {
        (self.no_space, self.tight) = (false, false);
    }

    fn step(&self, slots: u64) -> u64 {
        (slots / GROWTH_DIVISOR).min(self.step_max).max(self.step_min)
    }

    /// Shrinks the steps of a drive's `parts` along with its free space. A part keeps only a few steps in reserve,
    /// so it returns the rest before another part runs out.
    pub(super) fn share(&mut self, free_slots: u64, parts: u64) {
        self.pooled_slots = free_slots / parts;
        self.step_max = (self.pooled_slots / GROWTH_DIVISOR).min(*GROWTH_SLOTS.end());
    }
}

/// Returns the initial number of slots in a new data file.
pub(super) fn first_slots() -> u64 {
    *GROWTH_SLOTS.start()
}

impl SlotStore {
    /// Returns how many slots growth could add, at the end of the file or in punched runs.
    pub(crate) fn growth_slots(&self) -> u64 {
        self.growth.capacity.saturating_sub(self.slots.count()) + self.punched.count()
    }

    /// Like [`Self::growth_slots`], without what the other parts of the drive have taken.
    pub(crate) fn available_growth_slots(&self) -> u64 {
        self.growth_slots().min(self.shares().map_or(u64::MAX, |it| it.free_slots()))
    }

    /// Returns how many slots may never be promised if the data area grows by `more`, out of a `supply`.
    /// It keeps more free slots when it is larger. Of a supply that ends below its capacity, it cannot
    /// take a rest that is smaller than its last step.
    pub(crate) fn growth_overhead(&self, more: u64, supply: u64) -> u64 {
        // The other parts may return some of their slots. A claim beyond that only asks what there is.
        let most = supply.saturating_add(self.shares().map_or(0, |it| it.taken_slots()));
        let more = if more <= most { more } else { supply };
        let has_rest = more > 0 && (supply < self.growth_slots() || self.shares.is_some());
        self.kept_of_growth(more) + if has_rest { GROWTH_SLOTS_LAST } else { 0 }
    }

    /// Whether the data area can grow: it is below its capacity or has punched slots, and the last
    /// attempt did not run out of space.
    pub(crate) fn can_grow(&self) -> bool {
        self.growth_slots() > 0 && !self.growth.no_space || self.growth.is_running()
    }

    /// Whether growth may succeed again once another part of the drive has been compacted.
    pub(crate) fn expects_extents(&self) -> bool {
        self.growth.expects_extents
    }

    /// Whether growth cannot be relied on to supply more slots.
    pub(crate) fn is_at_limit(&self) -> bool {
        self.growth.exhausted || self.growth_slots() == 0
    }

    /// Sets the minimum step by which the data area grows, so that tests can use small steps.
    pub(crate) fn set_growth_min(&mut self, slots: u64) {
        self.growth.step_min = slots;
    }

    /// Returns the size of the next growth step in slots.
    pub(crate) fn growth_step(&self) -> u64 {
        self.growth.step(self.slots())
    }

    /// Returns the fewest slots that a growth step can take.
    pub(super) fn smallest_growth_step(&self) -> u64 {
        if self.superblock.is_thin() { EXTENT_SLOTS } else { GROWTH_SLOTS_LAST }
    }

    /// Returns how many of `spare` slots must be free in the data area itself. A part grows in small
    /// steps, so all but one step of them may still be in the pool of its drive.
    pub(crate) fn own_spare_slots(&self, spare: u64) -> u64 {
        let pooled = if self.is_at_limit() { 0 } else { self.growth.pooled_slots };
        spare.saturating_sub(pooled).max(spare.min(self.growth_step()))
    }

    /// Sets the number of free slots that are reserved, so that growth stays ahead of them.
    pub(crate) fn set_reserved_slots(&mut self, slots: u64) {
        self.growth.reserved_slots = slots;
    }

    /// Keeps enough backing space to promise `slots`, beyond the usual steps.
    pub(crate) fn set_earmarked_slots(&mut self, slots: u64) {
        let slots = Self::needed_to_promise(slots);
        if slots < std::mem::replace(&mut self.growth.earmarked_slots, slots) {
            self.reclaim_state.rescan(&self.slots);
        }
    }

    /// Requests a growth step even though slots are free, because they are all reserved.
    pub(crate) fn want_growth(&mut self) {
        // A step that is already running may provide enough space.
        self.growth.wanted = !self.growth.is_running();
    }

    /// Allows another growth attempt after one ran out of space. Call this from a slow timer.
    pub(crate) fn retry_growth(&mut self) {
        self.growth.no_space = false;
    }

    /// Starts a growth step before free space runs out, so that writers need not wait. Punched runs
    /// are reallocated first, which keeps the file short.
    pub(super) fn flush_growth(&mut self, queue: &mut IoQueue) {
        let step = self.growth_step();
        // Most reservations for shared slots are never used, so they count towards the second
        // growth step of headroom.
        let needed = self.kept_free()
            + self.growth.earmarked_slots
            + (STEPS_AHEAD * step).max(step + self.growth.reserved_slots);
        let plenty = self.slots.total(SlotState::Free) > needed;
        if self.growth.is_running() || !self.can_grow() || plenty && !self.growth.wanted {
            return;
        }
        self.start_growth(if self.growth.tight { GROWTH_SLOTS_LAST } else { step }, queue);
    }

    #[cold]
    fn start_growth(&mut self, step: u64, queue: &mut IoQueue) {
        self.growth.wanted = false;
        let step =
            if self.superblock.is_thin() { step.next_multiple_of(EXTENT_SLOTS) } else { step };
        if self
            .shares()
            .is_some_and(|it| !it.claim(self.disk_id().part_index(), self.slots(), step))
        {
            // The completion of this empty step wakes the writers that wait for space.
            return self.allocate(
                GrowthStep::Refused,
                PhysRun { start: PhysSlot(0), count: 0 },
                queue,
            );
        }
        let mut left = step as u32;
        while left > 0
            && self.growth.running.len() < GROWTH_RUNS_MAX
            && let Some(run) = self.take_punched(left)
        {
            left -= run.count;
            self.allocate(GrowthStep::Punched(run), run, queue);
        }
        if !self.growth.is_running() {
            let slots = self.slots.count();
            let to = (slots + step).min(self.growth.capacity);
            let run = PhysRun { start: PhysSlot(slots), count: (to - slots) as u32 };
            self.allocate(GrowthStep::End(to), run, queue);
        }
    }

    /// Takes the lowest punched run. A raw device backs an empty extent in full, so the run never ends
    /// within one: the rest would be neither free here nor in the drive's pool.
    fn take_punched(&mut self, max: u32) -> Option<PhysRun> {
        let mut run = self.punched.take_lowest(max)?;
        let end = run.start.0 + u64::from(run.count);
        let tail = PhysRun {
            start: PhysSlot(end - end % EXTENT_SLOTS),
            count: (end % EXTENT_SLOTS) as u32,
        };
        let may_end_in_empty_extent =
            tail.count <= run.count && self.punched.contains(PhysSlot(end));
        if self.superblock.is_thin() && may_end_in_empty_extent {
            self.punched.add(tail);
            run.count -= tail.count;
        }
        (run.count > 0).then_some(run)
    }

    fn allocate(&mut self, step: GrowthStep, run: PhysRun, queue: &mut IoQueue) {
        let (file, offset) = self.location(run.start);
        let token = token(StoreIoPurpose::Grow, self.growth.running.len() as u64);
        queue.push(token, Op::Allocate { file, offset, len: run.bytes() });
        self.growth.running.push(Some(step));
    }

    pub(super) fn grown(&mut self, nth: usize, result: Result<OpResult, DiskError>) {
        let is_refused = matches!(self.growth.running[nth], Some(GrowthStep::Refused));
        let step = self.growth.complete(nth, result.is_ok() && !is_refused);

        match (result, step) {
            (Ok(_), GrowthStep::End(to)) => {
                self.slots.grow(to);
                tracing::debug!(slots = to, "data file grew");
            }
            (Ok(_), GrowthStep::Punched(run)) => self.slots.set_run(run, SlotState::Free),
            (Ok(_), GrowthStep::Refused) => {}
            (Err(error), step) => {
                if let GrowthStep::Punched(run) = step {
                    self.punched.add(run);
                }
                if error.kind != DiskErrorKind::NoSpace {
                    self.fail(error);
                }
            }
        }
        if self.shares.is_some() {
            // The new slots become surplus if the steps shrink.
            self.reclaim_state.rescan(&self.slots);
        }
    }
}
