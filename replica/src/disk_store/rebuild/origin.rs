//! Lets the new replica of a clone share data with a lagging replica of its origin (ADR 0014).
//!
//! That replica lacks the snapshot that the clone starts from, but its head is an earlier state of
//! it. The head is therefore frozen as a hidden map, and only the rest of the snapshot is fetched.

use crate::disk_store::{
    api::FillError,
    rebuild::fill::FillHandler,
    rebuild::plan::Planner,
    state::replica::{Replica, ReplicaNo},
};
use crate::store::SlotStore;
use holdfast_types::SnapshotId;
use holdfast_wire::{catchup::SourceState, snapshot::FrozenMap};

/// How long a clone waits for an engine to order a catch-up of the origin's replica, before it
/// fetches a copy of its own. It is several times the interval at which an engine retries. No order
/// ever comes for a replica that has left its volume.
const ORDER_WAIT_MS: u64 = 10_000;
/// How long the clone waits for a catch-up that was ordered but receives no slots.
const SLOTS_WAIT_MS: u64 = 30_000;

impl FillHandler<'_> {
    /// Freezes the head of another local replica if that is the best base for the next pass of `at`.
    /// Fails while that replica is changing, because it is about to fetch the snapshot itself.
    pub(super) fn share_origin(
        &mut self,
        replica_no: ReplicaNo,
        opened: &SourceState,
    ) -> Result<(), FillError> {
        if !self.storage.store.trusts_origins() {
            return Ok(());
        }
        let Some(clone) = self.replicas.get(replica_no) else { return Ok(()) };
        let planner = Planner::new(clone, opened, &self.storage.store);
        let plan = planner.plan();
        let found = planner.ancestry.branches(plan.frozen).find_map(|branch| {
            let origin_no = self.replicas.find_trusted(self.health, branch.stripe).ok()?;
            let origin = self.replicas.get(origin_no)?;
            let is_base = origin_no != replica_no
                && (origin.history, origin.encrypted) == (branch.history, clone.encrypted)
                && origin.log.applied() > plan.above.max(self.storage.store.since(origin.stripe))
                && origin.log.applied() != self.storage.store.parent_lsn(origin.stripe)
                && branch.contains(origin.log.applied())
                && plan.frozen.is_none_or(|map| origin.log.applied() < map.lsn);
            is_base.then_some((origin_no, origin))
        });
        let Some((origin_no, origin)) = found else { return Ok(()) };
        let store = &self.storage.store;
        // Records and grants rely on overwriting the head's slots, so there must be none.
        let is_still = origin.log.last() == origin.log.applied()
            && origin.complete_at() <= origin.log.applied()
            && origin.index.slots().next().is_none()
            && !self.fills.is_filling(origin_no)
            && !self.jumps.is_jumping(origin_no)
            && store.is_stored(origin.stripe)
            && store.parent_lsn(origin.stripe) < origin.log.applied()
            && store.volume(origin.stripe).is_some_and(|it| it.applied == origin.log.applied());
        let pages = store.page_count(origin.stripe);
        if is_still && self.storage.has_space_to_share(pages) {
            freeze_hidden(origin, &mut self.storage.store);
            return if self.storage.store.can_add_map() { Ok(()) } else { Err(FillError::Full) };
        }
        let (times, stream) = (origin.sink_times, origin.log.stream());
        let fetched_ms = times.fetched_ms.map_or(0, |(_, latest)| latest + SLOTS_WAIT_MS);
        // An engine opens its stream before it orders a catch-up.
        let wait_ms = if stream.is_some() { SLOTS_WAIT_MS } else { ORDER_WAIT_MS };
        let now_ms = self.clock.now_ms();
        let Some(clone) = self.replicas.get_mut(replica_no) else { return Ok(()) };
        let since_ms = *clone.sink_times.awaits_origin_ms.get_or_insert(now_ms);
        match now_ms < (since_ms + wait_ms).max(fetched_ms) {
            true => Err(FillError::AwaitsOrigin),
            false => Ok(()),
        }
    }
}

/// Freezes a replica's head as a deleted snapshot, which stays while it has several children.
fn freeze_hidden(origin: &Replica, store: &mut SlotStore) {
    let (stripe, history, lsn) = (origin.stripe, origin.history, origin.log.applied());
    // Other disks may fetch the map, so its id must stand for the same contents everywhere.
    let id = SnapshotId::from_u128(
        u128::from_be_bytes(stripe.to_bytes())
            ^ u128::from_le_bytes(history.to_bytes())
            ^ u128::from(lsn.get()) << 32,
    );
    let (since, blocks) = (store.since(stripe), origin.log.blocks());
    let map = FrozenMap { id, stripe, history, lsn, since, blocks, parent: None, label: None };
    store.freeze(stripe.into(), &map);
    store.delete_snapshot(stripe, id);
}
