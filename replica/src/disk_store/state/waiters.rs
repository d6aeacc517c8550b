//! Tracks the tasks that are waiting for a map leaf to load.

use crate::store::{LeafNo, MapId};
use holdfast_types::SlotNo;

/// A waiting task, identified by its kind and its index in that kind's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    Read(usize),
    Status(usize),
    Reserve(usize),
    Apply(usize),
    Copy(usize),
    Fill(usize),
}

/// A waiter and what it waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeafWait {
    map: MapId,
    leaf: LeafNo,
    pub(crate) slot: SlotNo,
    pub(crate) waiter: Waiter,
}

/// All tasks that are waiting for a leaf.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiting: Vec<LeafWait>,
    /// A reusable list for the tasks being resumed.
    woken: Vec<LeafWait>,
}

impl Waiters {
    pub(crate) fn add(&mut self, map: MapId, leaf: LeafNo, slot: SlotNo, waiter: Waiter) {
        self.waiting.push(LeafWait { map, leaf, slot, waiter });
    }

    pub(crate) fn forget(&mut self, waiter: Waiter) {
        self.waiting.retain(|waiting| waiting.waiter != waiter);
    }

    /// Removes and returns the tasks waiting for a leaf. Return the list with [`Self::keep_woken`].
    #[must_use]
    pub(crate) fn wake(&mut self, map: MapId, leaf: LeafNo) -> Vec<LeafWait> {
        let mut woken = std::mem::take(&mut self.woken);
        self.waiting.retain(|waiting| {
            let hit = waiting.map == map && waiting.leaf == leaf;
            if hit {
                woken.push(*waiting);
            }
            !hit
        });
        woken
    }

    pub(crate) fn keep_woken(&mut self, emptied: Vec<LeafWait>) {
        self.woken = emptied;
    }
}
