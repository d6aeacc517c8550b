//! Tracks the tasks that are waiting for a map leaf to load.

use crate::disk_store::replica::Replica;
use crate::store::{LeafFormat, LeafNo};
use holdfast_types::{SlotNo, VolumeId};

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
    volume: VolumeId,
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
    pub(crate) fn add(&mut self, volume: &Replica, slot: SlotNo, waiter: Waiter) {
        let (leaf, _) = LeafFormat::of(volume.encrypted).locate(slot);
        self.waiting.push(LeafWait { volume: volume.id, leaf, slot, waiter });
    }

    pub(crate) fn forget(&mut self, waiter: Waiter) {
        self.waiting.retain(|waiting| waiting.waiter != waiter);
    }

    /// Removes and returns the tasks waiting for a leaf. Return the list with [`Self::keep_woken`].
    #[must_use]
    pub(crate) fn wake(&mut self, volume: VolumeId, leaf: LeafNo) -> Vec<LeafWait> {
        let mut woken = std::mem::take(&mut self.woken);
        self.waiting.retain(|waiting| {
            let hit = waiting.volume == volume && waiting.leaf == leaf;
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
