//! The store, and what the shelf keeps beside it: which of its free slots are spoken for, and who
//! waits for a slot or for a page of a map.

use super::{
    SpareSpace,
    give_back::GivingBack,
    health::Health,
    out::Out,
    replica::VolIx,
    replicas::Replicas,
    reserve::Reserves,
    space::Space,
    waiters::{Waiter, Waiters},
};
use crate::store::{Lookup, Store, StoreEvent};
use holdfast_io::Completion;
use holdfast_types::{SlotNo, VolumeId};

/// A full data area looks for room to grow this often.
const RETRY_GROWTH_MS: u64 = 5000;

/// Checkpoints that a call for space outlasts before it is refused: one may have
/// begun before what would help was freed, the next has it.
pub(super) const RESERVE_CHECKPOINTS: u8 = 2;

/// See the module's documentation.
pub(super) struct Storage {
    pub(super) store: Store,
    pub(super) space: Space,
    pub(super) reserves: Reserves,
    pub(super) waiters: Waiters,
    giving_back: GivingBack,
    /// An emptied list for what the store says.
    said: Vec<StoreEvent>,
    growth_tried_ms: u64,
}

impl Storage {
    pub(super) fn new(store: Store, spare: SpareSpace) -> Self {
        Self {
            store,
            space: Space::default(),
            reserves: Reserves::default(),
            waiters: Waiters::default(),
            giving_back: GivingBack::new(spare),
            said: Vec::new(),
            growth_tried_ms: 0,
        }
    }

    /// Takes an ended operation of the store; what the store says then. The list is to be given
    /// back to [`Self::keep_said`].
    #[must_use]
    pub(super) fn complete(&mut self, completion: Completion) -> Vec<StoreEvent> {
        let mut said = std::mem::take(&mut self.said);
        self.store.complete(completion, &mut said);
        said
    }

    pub(super) fn keep_said(&mut self, emptied: Vec<StoreEvent>) {
        self.said = emptied;
    }

    /// Has the leaf of `slot` fetched, which must be missing, and `waiter` woken then.
    pub(super) fn wait_for_leaf(
        &mut self,
        replicas: &Replicas,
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

    /// Whether the slot is known to have a place that can be written in place.
    pub(super) fn is_mapped(&mut self, volume: VolumeId, slot: SlotNo) -> bool {
        self.store.is_known_placed(volume, slot)
    }

    /// Free slots that nothing is spoken for.
    pub(super) fn available(&self) -> u64 {
        self.store.free_slots().saturating_sub(self.space.reserved())
    }

    /// Whether someone waits for slots to be freed.
    pub(super) fn is_room_wanted(&self) -> bool {
        self.reserves.is_short() || self.space.has_refused()
    }

    /// Whether waiting can help someone who has waited for this many checkpoints: something is
    /// being freed, or the disk can grow. `applying`: a round runs, or has something to apply.
    pub(super) fn may_free_space(
        &mut self,
        health: &Health,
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

    /// Gives back what is reserved for slots that turn out to have a place. A round does it too, but
    /// not for records that are not committed: after a restart those can hold all that is free, and
    /// keep out what they need to be committed. What is not known is known when it is asked again.
    pub(super) fn review_reserved(&mut self, replicas: &mut Replicas) {
        if self.space.reserved() == 0 {
            return;
        }
        for volume in replicas.iter_mut() {
            let reserved = volume.index.slots().filter(|(_, entry)| entry.reserved);
            let reserved: Vec<SlotNo> = reserved.map(|(slot, _)| slot).collect();
            for slot in reserved {
                match self.store.lookup(volume.id, slot) {
                    Lookup::Record(map) if map.phys.is_some() => {
                        self.space.release(volume.index.entry(slot));
                    }
                    Lookup::Miss => self.store.load(volume.id, slot),
                    Lookup::Record(_) | Lookup::Absent => {}
                }
            }
        }
    }

    /// Gives a run of free slots back, if it is time to. `is_unused`: nobody reads or writes.
    pub(super) fn turn_give_back(&mut self, now_ms: u64, is_unused: bool, out: &mut Out) {
        let spoken_for = self.space.reserved();
        let has_surplus = self.store.surplus(spoken_for) > 0;
        if self.giving_back.takes_turn(has_surplus, now_ms, is_unused) {
            self.store.give_back(&mut out.ops, spoken_for);
        }
    }

    /// Time passed.
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.giving_back.tick();
        if now_ms.saturating_sub(self.growth_tried_ms) >= RETRY_GROWTH_MS {
            self.growth_tried_ms = now_ms;
            self.store.retry_growth();
        }
    }
}
