//! Explicit space reservations. An engine that is short of credits requests space for a range. The
//! disk store checks what is already mapped, and waits for space that is about to be freed.

use crate::disk_store::{
    Event, Tag,
    state::{
        apply_phase::ApplyPhase, health::DiskStoreHealth, output::OutputQueues,
        replicas::ReplicaTable, reserve_calls::ReserveCall, storage::Storage, waiters::Waiter,
    },
};
use crate::store::{MapId, MapLookup};
use holdfast_types::{BlockRange, StripeId};

/// A volume with reserved space waits for this many times as many checkpoints. Its slots exist, but
/// the calls before it may take what each checkpoint returns.
const EARMARKED_PATIENCE: u8 = 32;

/// Handles reservation calls.
pub(crate) struct ReserveHandler<'a> {
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) storage: &'a mut Storage,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) apply_phase: ApplyPhase,
    pub(crate) health: &'a DiskStoreHealth,
}

impl ReserveHandler<'_> {
    pub(crate) fn take_reserve(
        &mut self,
        tag: Tag,
        stripe: StripeId,
        range: BlockRange,
        is_catch_up: bool,
    ) {
        let Ok(replica_no) = self.replicas.serving(stripe) else {
            return self.out.emit(Event::Reserved { tag, granted: false });
        };
        let call = ReserveCall {
            tag,
            replica_no,
            range,
            granted: 0,
            checkpoints: 0,
            parked_ms: None,
            awaits_trash: false,
            is_catch_up,
        };
        let call = self.storage.reserves.calls.insert(call);
        self.resolve_reserve(call);
    }

    /// Continues reserving slots. Suspends if a map leaf must be loaded or no slot is free.
    pub(crate) fn resolve_reserve(&mut self, number: usize) {
        let Some(call) = self.storage.reserves.calls.get_mut(number) else { return };
        let (tag, replica_no, range, before) =
            (call.tag, call.replica_no, call.range, call.granted);
        if self.health.full.is_starved(self.replicas.totals().unapplied) {
            // The underlying storage is nearly full, and even overwriting a mapped slot would
            // consume space.
            return self.park_or_deny(number);
        }
        for (granted, (slot, _)) in range.slots().enumerate().skip(before) {
            let Some(replica) = self.replicas.get(replica_no) else {
                return self.deny_reserve(number);
            };
            let has_phys = self.replicas.has_reserved_space(replica, slot)
                || replica.snapshot_ops.last_barrier().is_none()
                    && match self.storage.store.lookup(replica.stripe, slot) {
                        MapLookup::Miss => {
                            self.note_granted(number, granted);
                            return self.storage.wait_for_leaf(
                                self.replicas,
                                replica_no,
                                slot,
                                Waiter::Reserve(number),
                            );
                        }
                        MapLookup::Absent => false,
                        MapLookup::Record(map) => {
                            self.storage.store.is_writable(replica.stripe, &map)
                        }
                    };
            let stripe = replica.stripe;
            if !has_phys && self.storage.unclaimed_for(MapId::Head(stripe)) == 0 {
                self.note_granted(number, granted);
                if self.may_find_space(number, stripe) {
                    return self.storage.reserves.short.push(number);
                }
                self.storage.review_reserved(self.replicas);
                if self.storage.unclaimed_for(MapId::Head(stripe)) == 0 {
                    return self.park_or_deny(number);
                }
            }
            let Some(replica) = self.replicas.get_mut(replica_no) else {
                return self.deny_reserve(number);
            };
            if !has_phys {
                self.storage.space.reserve(replica.index.entry(slot));
            }
            replica.index.entry(slot).grants += 1;
        }
        self.storage.reserves.calls.try_remove(number);
        self.out.emit(Event::Reserved { tag, granted: true });
    }

    fn note_granted(&mut self, number: usize, granted: usize) {
        if let Some(call) = self.storage.reserves.calls.get_mut(number) {
            call.granted = granted;
        }
    }

    /// Whether waiting can help: something is being freed, or the disk can grow.
    fn may_find_space(&mut self, number: usize, stripe: StripeId) -> bool {
        let Some(call) = self.storage.reserves.calls.get_mut(number) else { return false };
        let patience = if self.storage.earmarks.covers(stripe) { EARMARKED_PATIENCE } else { 1 };
        let checkpoints = call.checkpoints / patience;
        let applying = self.apply_phase.is_under_way(self.replicas);
        self.storage.may_free_space(self.health, applying, checkpoints)
    }

    fn park_or_deny(&mut self, number: usize) {
        let waits = if self.health.is_dead() {
            false
        } else if self.storage.earmarks.awaits_revert(self.replicas, &self.storage.store) {
            self.storage.reserves.park_for_revert(number)
        } else {
            !self.storage.deleted.is_empty() && self.storage.reserves.park(number)
        };
        if !waits {
            self.deny_reserve(number);
        }
    }

    pub(crate) fn deny_reserve(&mut self, number: usize) {
        let Some(call) = self.storage.reserves.calls.try_remove(number) else { return };
        let granted = call.range.slots().take(call.granted);
        for (slot, _) in granted {
            self.storage.space.take_grant_back(self.replicas, call.replica_no, slot);
        }
        self.out.emit(Event::Reserved { tag: call.tag, granted: false });
    }

    pub(crate) fn take_unreserve(&mut self, tag: Tag, stripe: StripeId, range: BlockRange) {
        let Ok(replica_no) = self.replicas.serving(stripe) else { return };
        let mut calls = self.storage.reserves.calls.iter();
        match calls
            .find(|(_, call)| call.tag == tag && call.replica_no == replica_no)
            .map(|(key, _)| key)
        {
            // The call is still pending. Deny it, and release the slots that it has reserved so
            // far.
            Some(number) => {
                self.storage.reserves.short.retain(|short| *short != number);
                self.storage.reserves.parked.retain(|parked| *parked != number);
                self.storage.waiters.forget(Waiter::Reserve(number));
                self.deny_reserve(number);
            }
            None => {
                for (slot, _) in range.slots() {
                    self.storage.space.take_grant_back(self.replicas, replica_no, slot);
                }
            }
        }
    }

    /// Retries the calls that were waiting for slots. `checkpointed` means that a checkpoint just
    /// ended.
    pub(crate) fn retry_reserves(&mut self, checkpointed: bool) {
        if checkpointed {
            self.storage.space.forget_refusal();
        }
        if self.storage.reserves.short.is_empty() {
            return;
        }
        for number in std::mem::take(&mut self.storage.reserves.short) {
            if let Some(call) = self.storage.reserves.calls.get_mut(number) {
                call.checkpoints = call.checkpoints.saturating_add(checkpointed.into());
            }
            self.resolve_reserve(number);
        }
    }
}
