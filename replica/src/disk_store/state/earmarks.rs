//! The free slots that are *earmarked* for volumes with reserved space (ADR 0111).
//!
//! A reserved replica is owed one slot for each that it cannot overwrite in place. Only reserved
//! replicas may take earmarked slots, and none can keep more than it is owed, so one pool serves all.

use super::replicas::ReplicaTable;
use crate::store::SlotStore;
use holdfast_types::StripeId;
use std::collections::BTreeMap;

/// Only eight of nine free slots can be promised, so rewriting a discarded range needs more than
/// the discard has freed. These further slots cover that for two of the largest writes.
const MARGIN_SLOTS_MAX: u64 = 128;
const MARGIN_SLOTS_MIN: u64 = 8;
/// How long a claim lasts. It outlasts the proposal or the snapshot that follows it.
const CLAIM_MS: u64 = 60_000;

/// The first byte of the label of the snapshot that marks a striped volume's revert (ADR 0098).
pub const REVERT_MARKER_VERSION: u8 = 0x82;

/// What a *claim* keeps space for until it has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClaimPurpose {
    /// The catalogue is about to reserve this size.
    Size,
    /// A snapshot is about to share all of the replica's slots.
    Snapshot,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    slots: u64,
    until_ms: u64,
}

/// The reservations of one disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Earmarks {
    /// The slots of each reserved replica when it is full, as the catalogue has them.
    sizes: BTreeMap<StripeId, u64>,
    claims: BTreeMap<(StripeId, ClaimPurpose), Claim>,
    /// What each replica was owed at the last review.
    owed: BTreeMap<StripeId, u64>,
    /// Their sum, with the margin.
    wanted: u64,
    /// The part of `wanted` that is new, and that growth has yet to supply. It is not withheld from
    /// other volumes, whose writes would otherwise wait for the whole allocation.
    awaited: u64,
}

impl Earmarks {
    /// The free slots that other volumes must leave.
    pub(crate) fn withheld(&self) -> u64 {
        self.wanted - self.awaited
    }

    pub(crate) fn wanted(&self) -> u64 {
        self.wanted
    }

    pub(crate) fn owed(&self) -> &BTreeMap<StripeId, u64> {
        &self.owed
    }

    pub(crate) fn total_owed(&self) -> u64 {
        self.owed.values().sum()
    }

    pub(crate) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    pub(crate) fn covers(&self, stripe: StripeId) -> bool {
        self.owed.contains_key(&stripe)
    }

    /// Whether a reserved replica has the marker of a revert. No claim precedes that snapshot, so it
    /// may earmark all free slots until its deletion frees as many.
    pub(crate) fn awaits_revert(&self, replicas: &ReplicaTable, store: &SlotStore) -> bool {
        let striped = self.owed.keys().filter(|it| it.place().count > 1);
        striped.filter_map(|it| replicas.get(replicas.number(*it)?)).any(|replica| {
            let held = store.snapshots(replica.stripe, replica.log.applied());
            held.iter().any(|it| it.label.first() == Some(&REVERT_MARKER_VERSION))
                // The marker counts before it is applied, and until the collector has freed it.
                || replica.snapshot_ops.last_barrier().is_some()
                || store.has_uncollected(replica.stripe, &[REVERT_MARKER_VERSION])
        })
    }

    /// Replaces the reservations, which ends the claims that they fulfil.
    pub(crate) fn set_sizes(&mut self, sizes: BTreeMap<StripeId, u64>) {
        self.claims.retain(|(stripe, purpose), claim| {
            *purpose == ClaimPurpose::Snapshot
                || sizes.get(stripe).is_none_or(|it| *it < claim.slots)
        });
        self.sizes = sizes;
    }

    /// Adds or renews a claim, and returns whether it is new.
    pub(crate) fn claim(&mut self, key: (StripeId, ClaimPurpose), slots: u64, now_ms: u64) -> bool {
        self.claims.insert(key, Claim { slots, until_ms: now_ms + CLAIM_MS }).is_none()
    }

    /// Ends a claim, and returns whether it existed.
    pub(crate) fn release(&mut self, key: (StripeId, ClaimPurpose)) -> bool {
        self.claims.remove(&key).is_some()
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.claims.retain(|_, claim| now_ms < claim.until_ms);
    }

    /// Recomputes what each replica is owed.
    pub(crate) fn count(&mut self, replicas: &ReplicaTable, store: &SlotStore) {
        self.owed.clone_from(&self.sizes);
        for ((stripe, _), claim) in &self.claims {
            let slots = self.owed.entry(*stripe).or_default();
            *slots = claim.slots.max(*slots);
        }
        let margin = match self.total_owed() {
            0 => 0,
            slots => (MARGIN_SLOTS_MIN + slots / 8).min(MARGIN_SLOTS_MAX),
        };
        for (stripe, slots) in &mut self.owed {
            let replica = replicas.number(*stripe).and_then(|it| replicas.get(it));
            let will_share = self.claims.contains_key(&(*stripe, ClaimPurpose::Snapshot))
                || replica.is_some_and(|it| it.snapshot_ops.last_barrier().is_some());
            if !will_share {
                *slots = slots.saturating_sub(store.writable_slots(*stripe));
            }
        }
        self.wanted = self.total_owed() + margin;
        self.awaited = self.awaited.min(self.wanted);
    }

    /// Leaves the increase over `wanted_before` to growth.
    pub(crate) fn await_increase(&mut self, wanted_before: u64) {
        self.awaited = (self.awaited + self.wanted).saturating_sub(wanted_before).min(self.wanted);
    }

    /// Withholds at least `slots`, if that many are wanted.
    pub(crate) fn withhold(&mut self, slots: u64) {
        self.awaited = self.awaited.min(self.wanted.saturating_sub(slots));
    }
}
