//! Wraps the slot store with the disk store's related state: slot reservations, and the tasks
//! waiting for free slots or map leaves.

use super::{
    SpareSpace,
    apply::reclaim::ReclaimTimer,
    health::DiskStoreHealth,
    output::OutputQueues,
    read::waiters::{Waiter, Waiters},
    replica::VolIx,
    replicas::ReplicaTable,
    write::reserve::ReserveCalls,
    write::space::SlotReservations,
};
use crate::store::{MapLookup, SlotStore, StoreEvent};
use holdfast_io::Completion;
use holdfast_types::{SlotNo, VolumeId};

/// The interval at which a full data area retries growing.
const RETRY_GROWTH_MS: u64 = 5000;

/// Number of checkpoints that a reservation waits for before it is rejected. The first may have
/// started before the space was freed, but the second includes it.
pub(super) const RESERVE_CHECKPOINTS: u8 = 2;

/// The slot store with its reservations and waiting tasks.
pub(super) struct Storage {
    pub(super) store: SlotStore,
    pub(super) space: SlotReservations,
    pub(super) reserves: ReserveCalls,
    pub(super) waiters: Waiters,
    reclaim_timer: ReclaimTimer,
    /// A reusable list for the store's events.
    said: Vec<StoreEvent>,
    growth_tried_ms: u64,
}

impl Storage {
    pub(super) fn new(store: SlotStore, spare: SpareSpace) -> Self {
        Self {
            store,
            space: SlotReservations::default(),
            reserves: ReserveCalls::default(),
            waiters: Waiters::default(),
            reclaim_timer: ReclaimTimer::new(spare),
            said: Vec::new(),
            growth_tried_ms: 0,
        }
    }

    /// Passes a completion to the store and returns its events. Return the list with
    /// [`Self::keep_said`].
    #[must_use]
    pub(super) fn complete(&mut self, completion: Completion) -> Vec<StoreEvent> {
        let mut said = std::mem::take(&mut self.said);
        self.store.complete(completion, &mut said);
        said
    }

    pub(super) fn keep_said(&mut self, emptied: Vec<StoreEvent>) {
        self.said = emptied;
    }

    /// Loads the leaf of `slot`, which must not be cached, and resumes `waiter` afterwards.
    pub(super) fn wait_for_leaf(
        &mut self,
        replicas: &ReplicaTable,
        at: VolIx,
        slot: SlotNo,
        waiter: Waiter,
    ) {
        let Some(volume) = replicas.get(at) else {
            unreachable!("the volume was looked at just now")
        };
        self.store.load(volume.id, slot);
        self.waiters.add(volume, slot, waiter);
    }

    /// Whether the slot is known to have a physical slot that can be overwritten in place.
    pub(super) fn is_mapped(&mut self, volume: VolumeId, slot: SlotNo) -> bool {
        self.store.is_known_allocated(volume, slot)
    }

    /// Returns the number of free slots that are not reserved.
    pub(super) fn available(&self) -> u64 {
        self.store.free_slots().saturating_sub(self.space.reserved())
    }

    /// Whether someone waits for slots to be freed.
    pub(super) fn is_space_wanted(&self) -> bool {
        self.reserves.is_short() || self.space.has_refused()
    }

    /// Whether a caller that has waited for `checkpoints` checkpoints should keep waiting, because
    /// space is being freed or the disk can grow. `applying` means that a pass is running or has
    /// work.
    pub(super) fn may_free_space(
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
            // What is set aside for others may stay so for long.
            self.store.want_growth();
        }
        self.store.can_grow()
            || self.store.is_enlarging()
            || self.store.is_removing()
            || (freeing && checkpoints < RESERVE_CHECKPOINTS)
    }

    /// Releases the reservations of slots that turn out to be mapped. Apply passes do this only for
    /// committed records. After a restart, uncommitted ones can reserve all free space and block
    /// the records needed to commit them. Uncached leaves are loaded for the next call.
    pub(super) fn review_reserved(&mut self, replicas: &mut ReplicaTable) {
        if self.space.reserved() == 0 {
            return;
        }
        for volume in replicas.iter_mut() {
            let reserved = volume.index.slots().filter(|(_, entry)| entry.reserved);
            let reserved: Vec<SlotNo> = reserved.map(|(slot, _)| slot).collect();
            for slot in reserved {
                match self.store.lookup(volume.id, slot) {
                    MapLookup::Record(map) if map.phys.is_some() => {
                        self.space.release(volume.index.entry(slot));
                    }
                    MapLookup::Miss => self.store.load(volume.id, slot),
                    MapLookup::Record(_) | MapLookup::Absent => {}
                }
            }
        }
    }

    /// Returns a run of free slots to the underlying storage if one is due. `is_unused` means that
    /// the disk is idle.
    pub(super) fn turn_give_back(&mut self, now_ms: u64, is_unused: bool, out: &mut OutputQueues) {
        let spoken_for = self.space.reserved();
        let has_surplus = self.store.surplus(spoken_for) > 0;
        if self.reclaim_timer.takes_turn(has_surplus, now_ms, is_unused) {
            self.store.reclaim(&mut out.ops, spoken_for);
        }
    }

    /// Advances the timers for returning space and retrying growth.
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.reclaim_timer.tick();
        if now_ms.saturating_sub(self.growth_tried_ms) >= RETRY_GROWTH_MS {
            self.growth_tried_ms = now_ms;
            self.store.retry_growth();
        }
    }
}
