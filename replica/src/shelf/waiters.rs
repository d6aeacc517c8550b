//! Tracks the tasks that are waiting for a map leaf to load.

use super::replica::Replica;
use crate::store::{LeafForm, LeafNo};
use holdfast_types::{SlotNo, VolumeId};

/// A waiting task, identified by its kind and its index in that kind's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waiter {
    Read(u32),
    Status(u32),
    Reserve(u32),
    Apply(u32),
    Copy(u32),
    Fill(u32),
}

/// A waiter and what it waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    volume: VolumeId,
    leaf: LeafNo,
    pub(super) slot: SlotNo,
    pub(super) waiter: Waiter,
}

/// All tasks that are waiting for a leaf.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiting: Vec<Waiting>,
    /// A reusable list for the tasks being resumed.
    woken: Vec<Waiting>,
}

impl Waiters {
    pub(super) fn add(&mut self, volume: &Replica, slot: SlotNo, waiter: Waiter) {
        let (leaf, _) = LeafForm::of(volume.encrypted).place_of(slot);
        self.waiting.push(Waiting { volume: volume.id, leaf, slot, waiter });
    }

    pub(super) fn forget(&mut self, waiter: Waiter) {
        self.waiting.retain(|waiting| waiting.waiter != waiter);
    }

    /// Removes and returns the tasks waiting for a leaf. Return the list with [`Self::keep_woken`].
    #[must_use]
    pub(super) fn wake(&mut self, volume: VolumeId, leaf: LeafNo) -> Vec<Waiting> {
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

    pub(super) fn keep_woken(&mut self, emptied: Vec<Waiting>) {
        self.woken = emptied;
    }
}
