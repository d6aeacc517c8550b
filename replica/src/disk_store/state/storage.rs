//! Wraps the slot store with the disk store's related state: slot reservations, and the tasks
//! waiting for free slots or map leaves.

use crate::disk_store::{
    SpareSpace,
    state::{
        earmarks::Earmarks,
        health::DiskStoreHealth,
        output::OutputQueues,
        reclaim::ReclaimTimer,
        replica::ReplicaNo,
        replicas::ReplicaTable,
        reserve_calls::ReserveCalls,
        space::SlotReservations,
        waiters::{Waiter, Waiters},
    },
};
use crate::store::{MapId, MapLookup, SlotStore, StoreEvent};
use holdfast_io::{Completion, IoQueue};
use holdfast_types::{SlotNo, StripeId};

/// The interval at which a full data area retries growing.
const RETRY_GROWTH_MS: u64 = 5000;

/// Number of checkpoints that a reservation waits for before it is rejected. The first may have
/// started before the space was freed, but the second includes it.
pub(crate) const RESERVE_CHECKPOINTS: u8 = 2;

/// The slot store with its reservations and waiting tasks.
pub(crate) struct Storage {
    pub(crate) store: SlotStore,
    pub(crate) space: SlotReservations,
    pub(crate) reserves: ReserveCalls,
    pub(crate) earmarks: Earmarks,
    pub(crate) waiters: Waiters,
    /// The available slots that remote engines hold as credits.
    pub(crate) lent: u64,
    /// Whether writes may be waiting for the underlying storage to get the surplus space back.
    pub(crate) is_surplus_awaited: bool,
    /// The volumes that are in the trash, or are being purged from it.
    pub(crate) deleted: Vec<StripeId>,
    reclaim_timer: ReclaimTimer,
    /// A reusable list for the store's events.
    events: Vec<StoreEvent>,
    growth_tried_ms: u64,
}

impl Storage {
    pub(crate) fn new(store: SlotStore, spare: SpareSpace) -> Self {
        Self {
            store,
            space: SlotReservations::default(),
            reserves: ReserveCalls::default(),
            waiters: Waiters::default(),
            lent: 0,
            earmarks: Earmarks::default(),
            deleted: Vec::new(),
            is_surplus_awaited: false,
            reclaim_timer: ReclaimTimer::new(spare),
            events: Vec::new(),
            growth_tried_ms: 0,
        }
    }

    /// Passes a completion to the store and returns its events. Return the list with
    /// [`Self::recycle_events`].
    #[must_use]
    pub(crate) fn complete(&mut self, completion: Completion) -> Vec<StoreEvent> {
        let mut events = std::mem::take(&mut self.events);
        self.store.complete(completion, &mut events);
        events
    }

    pub(crate) fn recycle_events(&mut self, emptied: Vec<StoreEvent>) {
        self.events = emptied;
    }

    /// Loads the leaf of `slot`, which must not be cached, and resumes `waiter` afterwards.
    pub(crate) fn wait_for_leaf(
        &mut self,
        replicas: &ReplicaTable,
        replica_no: ReplicaNo,
        slot: SlotNo,
        waiter: Waiter,
    ) {
        let Some(replica) = replicas.get(replica_no) else {
            unreachable!("the caller just looked up the volume")
        };
        self.wait_for_map_leaf(replica.stripe.into(), slot, waiter);
    }

    /// Like [`Self::wait_for_leaf`], for any map.
    pub(crate) fn wait_for_map_leaf(&mut self, map: MapId, slot: SlotNo, waiter: Waiter) {
        self.store.load(map, slot);
        self.waiters.add(map, self.store.leaf_no(map, slot), slot, waiter);
    }

    /// Returns the number of free slots that are neither reserved nor earmarked.
    pub(crate) fn available(&self) -> u64 {
        self.store.free_slots().saturating_sub(self.reserved_slots() + self.earmarks.withheld())
    }

    /// Like [`Self::available`], but includes the earmarked slots.
    pub(crate) fn available_or_earmarked(&self) -> u64 {
        self.store.free_slots().saturating_sub(self.reserved_slots())
    }

    /// Like [`Self::unclaimed`], but includes the earmarked slots if `map` may take them.
    pub(crate) fn unclaimed_for(&self, map: MapId) -> u64 {
        match map {
            MapId::Head(stripe) if self.earmarks.covers(stripe) => {
                self.available_or_earmarked().saturating_sub(self.claimed())
            }
            _ => self.unclaimed(),
        }
    }

    /// Updates the earmarks. Call this before the slots that a checkpoint has freed are given away.
    pub(crate) fn review_earmarks(&mut self, replicas: &ReplicaTable) {
        self.earmarks.count(replicas, &self.store);
        // Other volumes keep half a step while the data area grows.
        let spare = self.available_or_earmarked().saturating_sub(self.store.growth_step() / 2);
        self.earmarks.withhold(if self.store.is_at_limit() { u64::MAX } else { spare });
        self.store.set_earmarked_slots(self.earmarks.wanted());
    }

    /// Returns the available slots that are not lent to any engine.
    pub(crate) fn unclaimed(&self) -> u64 {
        self.available().saturating_sub(self.claimed())
    }

    /// Returns the number of lent slots that other writers cannot use. This is zero while the data
    /// area can still grow.
    fn claimed(&self) -> u64 {
        if self.store.is_at_limit() { self.lent } else { 0 }
    }

    /// Whether lent slots are needed now, or are more than three quarters of those available.
    pub(crate) fn needs_lent_slots(&self) -> bool {
        let tolerated = if self.is_space_wanted() { 0 } else { self.available() * 3 / 4 };
        self.claimed() > tolerated
    }

    /// Whether a catch-up or a compaction may allocate a slot to replace a writable slot.
    pub(crate) fn can_exchange(&self) -> bool {
        self.store.can_exchange(self.reserved_slots() + self.claimed())
    }

    /// Whether an apply pass may redirect the blocks of one more slot.
    pub(crate) fn can_redirect(&self) -> bool {
        self.store.can_redirect(self.reserved_slots() + self.claimed() + self.earmarks.withheld())
    }

    fn reserved_slots(&self) -> u64 {
        self.space.reserved() + SlotStore::slots_for_pages(self.space.pages())
    }

    /// Whether there is ample free space for a map of `pages` pages to become shared, given that
    /// half of the free slots may be lent to engines. If not, the data area grows if it can.
    pub(crate) fn has_space_to_share(&mut self, pages: u64) -> bool {
        let has_space = self.available() >= 2 * SlotStore::slots_for_pages(pages + 1)
            && self.store.can_add_map();
        if !has_space {
            self.store.want_growth();
        }
        has_space
    }

    /// Whether a reservation or a rejected append is waiting for free slots.
    pub(crate) fn is_space_wanted(&self) -> bool {
        self.reserves.is_short() || self.space.has_refused()
    }

    /// Whether a caller that has waited for `checkpoints` checkpoints should keep waiting, because
    /// space is being freed or recalled, or the disk can grow. `applying` means that a pass is
    /// running or has work.
    pub(crate) fn may_free_space(
        &mut self,
        health: &DiskStoreHealth,
        applying: bool,
        checkpoints: u8,
    ) -> bool {
        if health.is_dead() {
            return false;
        }
        let freeing = applying || self.store.deferred_slots() > 0 || self.space.holds();
        if self.store.can_grow() {
            // Grow now, because slots that are reserved for other writes may stay reserved for a
            // long time.
            self.store.want_growth();
        }
        self.store.can_grow()
            || self.claimed() > 0
            || self.store.is_enlarging()
            || self.store.is_removing()
            || self.store.is_folding()
            || self.store.expects_extents()
            || (freeing && checkpoints < RESERVE_CHECKPOINTS)
    }

    /// Releases the reservations of slots that turn out to be mapped. Apply passes do this only for
    /// committed records. After a restart, uncommitted ones can reserve all free space and block
    /// the records needed to commit them. Uncached leaves are loaded for the next call.
    pub(crate) fn review_reserved(&mut self, replicas: &mut ReplicaTable) {
        if self.space.reserved() == 0 {
            return;
        }
        for replica_no in replicas.numbers() {
            let Some(replica) = replicas.get(replica_no) else { continue };
            let reserved = replica.index.slots().filter(|(_, entry)| entry.reserved > 0);
            let (id, reserved): (_, Vec<SlotNo>) =
                (replica.stripe, reserved.map(|(slot, _)| slot).collect());
            for slot in reserved {
                match self.store.lookup(id, slot) {
                    MapLookup::Record(map) if self.store.is_writable(id, &map) => {
                        self.space.release_unwanted(replicas, replica_no, slot, true)
                    }
                    MapLookup::Miss => self.store.load(id, slot),
                    MapLookup::Record(_) | MapLookup::Absent => {}
                }
            }
        }
    }

    /// Returns a run of free slots to the underlying storage if one is due. `is_unused` means that
    /// the disk is idle.
    pub(crate) fn turn_reclaim(&mut self, now_ms: u64, is_unused: bool, out: &mut OutputQueues) {
        let reserved_slots = self.reserved_slots();
        let has_surplus = self.store.surplus(reserved_slots) > 0;
        if self.reclaim_timer.claim_run(has_surplus, now_ms, is_unused)
            || has_surplus && (self.is_surplus_awaited || self.store.is_drive_short())
        {
            self.store.reclaim(&mut out.ops, reserved_slots);
        }
    }

    /// Queues the store's operations at the end of a turn that may have reserved slots.
    pub(crate) fn flush(&mut self, queue: &mut IoQueue) {
        self.store.set_reserved_slots(self.reserved_slots());
        self.store.flush(queue);
    }

    /// Advances the timers for returning space and retrying growth.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.reclaim_timer.tick();
        self.reserves.tick(now_ms);
        self.earmarks.expire(now_ms);
        self.store.tick(now_ms);
        if now_ms.saturating_sub(self.growth_tried_ms) >= RETRY_GROWTH_MS {
            self.growth_tried_ms = now_ms;
            self.store.retry_growth();
        }
    }
}
