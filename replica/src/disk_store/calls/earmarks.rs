//! The calls that keep space for reserved volumes (ADR 0111). Each size is that of a full replica,
//! in bytes.

use super::usage::slot_bytes;
use crate::disk_store::{
    DiskStore,
    state::earmarks::{ClaimPurpose, Earmarks},
};
use crate::store::SlotStore;
use holdfast_types::{SLOT_BYTES, StripeId};

/// How a disk stands with a claim, whether or not it has been made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimBalance {
    /// What the claim adds to the reservations.
    pub needed_bytes: u64,
    /// What the data area lacks for all reservations, including the claim.
    pub lacking_bytes: u64,
    /// What growth could supply. The parts of a drive share this.
    pub growth_bytes: u64,
    /// Whether all reserved space is allocated, and withheld from other volumes.
    pub is_withheld: bool,
    /// How much of the growth for the claim the disk may keep for itself.
    pub overhead_bytes: u64,
    /// How much more of a divided drive's space this part may take and keep from the other parts.
    pub ahead_bytes: u64,
    /// What this part would return to its drive if another part exhausted that.
    pub returnable_bytes: u64,
    /// Whether the claim has been made.
    pub is_made: bool,
}

fn slots(bytes: u64) -> u64 {
    bytes.div_ceil(SLOT_BYTES as u64)
}

impl DiskStore {
    /// Keeps all free space allocated until [`Self::set_reserved_space`] says how much is reserved.
    pub fn await_reserved_space(&mut self) {
        self.storage.store.pause_reclaim(true);
    }

    /// Replaces the reserved replicas, which need not exist yet. The disk does not store the list.
    pub fn set_reserved_space(&mut self, sizes: &[(StripeId, u64)]) {
        let sizes = sizes.iter().map(|&(stripe, bytes)| (stripe, slots(bytes))).collect();
        let before = self.storage.earmarks.wanted();
        self.change_earmarks(|it| it.set_sizes(sizes));
        self.storage.store.pause_reclaim(false);
        if self.storage.earmarks.wanted() > before {
            // A disk that has just opened has the slots already, and may be unable to grow.
            let backed = self.storage.available_or_earmarked();
            self.storage.earmarks.withhold(backed);
        }
    }

    /// Computes the effect of [`Self::claim_space`], given the free space of the file system, and as if
    /// `freed_bytes` of this disk's data were gone.
    #[must_use]
    pub fn claim_balance(
        &self,
        purpose: ClaimPurpose,
        sizes: &[(StripeId, u64)],
        underlying_bytes: u64,
        freed_bytes: u64,
    ) -> ClaimBalance {
        let (store, earmarks) = (&self.storage.store, &self.storage.earmarks);
        let (mut with, mut without, mut is_made) = (earmarks.clone(), earmarks.clone(), false);
        for &(stripe, bytes) in sizes {
            with.claim((stripe, purpose), slots(bytes), 0);
            is_made |= without.release((stripe, purpose));
        }
        with.count(&self.replicas, store);
        without.count(&self.replicas, store);
        let freed = SlotStore::promised(freed_bytes / SLOT_BYTES as u64);
        let available = self.storage.available_or_earmarked() + freed;
        let (lacking, left) =
            (with.wanted().saturating_sub(available), available.saturating_sub(with.wanted()));
        let growth = match is_made && !store.can_grow() {
            true => 0,
            false => store.available_growth_slots().min(underlying_bytes / SLOT_BYTES as u64),
        };
        let more = SlotStore::needed_to_promise(lacking);
        let unreturned = SlotStore::promised(SlotStore::UNRETURNED_SLOTS);
        let returnable = if store.can_reclaim() { left.saturating_sub(unreturned) } else { 0 };
        ClaimBalance {
            needed_bytes: slot_bytes(with.total_owed() - without.total_owed()),
            lacking_bytes: slot_bytes(lacking),
            growth_bytes: slot_bytes(SlotStore::promised(growth)),
            is_withheld: lacking == 0 && earmarks.withheld() >= with.wanted(),
            overhead_bytes: slot_bytes(store.growth_overhead(more, growth)),
            ahead_bytes: slot_bytes(unreturned.saturating_sub(left)),
            returnable_bytes: slot_bytes(returnable),
            is_made,
        }
    }

    /// Keeps space until `purpose` is fulfilled, or for a minute. Check [`Self::claim_balance`] first.
    pub fn claim_space(&mut self, purpose: ClaimPurpose, sizes: &[(StripeId, u64)]) {
        let (now_ms, mut is_new) = (self.clock.now_ms(), false);
        self.change_earmarks(|earmarks| {
            for &(stripe, bytes) in sizes {
                is_new |= earmarks.claim((stripe, purpose), slots(bytes), now_ms);
            }
        });
        if is_new {
            self.storage.store.retry_growth();
        }
        if self.storage.earmarks.withheld() < self.storage.earmarks.wanted() {
            self.storage.store.want_growth();
        }
    }

    /// Undoes [`Self::claim_space`].
    pub fn release_claim(&mut self, purpose: ClaimPurpose, sizes: &[(StripeId, u64)]) {
        self.change_earmarks(|earmarks| {
            for &(stripe, _) in sizes {
                earmarks.release((stripe, purpose));
            }
        });
    }

    /// Whether a claim keeps space for a change that may yet be refused.
    #[must_use]
    pub fn has_claims(&self) -> bool {
        self.storage.earmarks.has_claims()
    }

    /// Starts an apply pass, because logged writes take more space than they will keep.
    pub fn settle_space(&mut self) {
        if self.replicas.has_appliable() {
            let _ = self.storage.space.refuse();
        }
    }

    /// Returns the reserved bytes that the disk neither has nor can grow into.
    #[must_use]
    pub fn reservation_shortfall(&self) -> u64 {
        let store = &self.storage.store;
        let owed = SlotStore::promised(self.storage.earmarks.total_owed());
        if store.is_at_limit() { slot_bytes(owed.saturating_sub(store.free_slots())) } else { 0 }
    }

    /// Estimates the earmarked slots that no logged write has taken yet.
    pub(super) fn unwritten_earmarks(&self) -> u64 {
        let logged = self.storage.earmarks.owed().iter().filter_map(|(stripe, owed)| {
            let replica = self.replicas.get(self.replicas.number(*stripe)?)?;
            Some(replica.index.slot_count().min(*owed))
        });
        self.storage.earmarks.wanted() - logged.sum::<u64>()
    }

    fn change_earmarks(&mut self, change: impl FnOnce(&mut Earmarks)) {
        self.storage.review_earmarks(&self.replicas);
        let earmarks = &mut self.storage.earmarks;
        let before = earmarks.wanted();
        change(earmarks);
        earmarks.count(&self.replicas, &self.storage.store);
        earmarks.await_increase(before);
        self.storage.review_earmarks(&self.replicas);
    }
}
