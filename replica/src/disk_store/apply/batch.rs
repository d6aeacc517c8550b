//! Chooses what an apply pass applies next: a *batch*, which is a prefix of each
//! volume's log.
//!
//! Larger batches write fewer blocks, because only the newest version of each block is written and
//! adjacent blocks are merged. A batch is limited by the map pages that it dirties, and by the
//! delay until its checkpoint releases the space that it freed. Choosing a large batch is spread
//! over several turns.

use crate::disk_store::{
    snapshot::apply::{Leading, apply_leading},
    state::{
        index::PREFETCHED,
        log::{LogTransition, ReplicaLog},
        record::LogOp,
        replica::{Reach, ReplicaNo},
        replicas::ReplicaTable,
        storage::Storage,
    },
};
use crate::store::{LeafFormat, LeafNo, SlotStore};
use holdfast_types::{
    IdMap, Lsn, SlotNo, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::snapshot::SnapshotOp;
use smallvec::SmallVec;

/// Maximum number of slots in a batch, whose plans take up to 160 MB. The last record may exceed
/// it.
const SLOTS_MAX: usize = 1 << 19;
/// Maximum number of slots that discards and fresh-slot writes free in a batch (4 GiB of data).
const FREED_MAX: usize = 65_536;
/// The lower limit used when free slots are scarce, since writers will wait for what the batch
/// frees.
const FREED_MAX_SHORT: usize = 8192;
/// Slots that only need their redirected blocks folded back are added only while a batch has fewer
/// slots than this, so that it stays short.
const FOLDED_MAX: usize = 4096;
/// Maximum number of slots examined, or records removed from the log, in one turn. That blocks the
/// thread for up to a millisecond.
const IN_TURN_MAX: usize = 8192;

/// The chosen slots of one map leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BatchLeaf {
    replica_no: ReplicaNo,
    format: LeafFormat,
    leaf: LeafNo,
    /// A bitmap of the chosen slots, in address order.
    slots: u64,
}

/// The slots and target LSNs that one step of an apply pass covers.
#[derive(Debug, Default)]
pub(crate) struct ApplyBatch {
    /// The volume being scanned. `chosen` is the last LSN selected from it.
    next_replica: u32,
    chosen: Lsn,
    /// Chosen slots by map leaf.
    leaves: IdMap<(ReplicaNo, LeafFormat, LeafNo), u64>,
    /// The interior pages above those leaves, by level and index.
    interior: IdMap<(ReplicaNo, u32, u64), ()>,
    /// An upper bound on the pages that the batch dirties.
    pages: u64,
    slots: usize,
    /// The number of slots that discards and fresh-slot writes cover.
    freed: usize,
    /// Whether the batch includes slots without new records, only to fold their redirected blocks.
    pub(super) has_folds: bool,
    /// The contents of `leaves` in address order, once the choice is complete.
    order: Vec<BatchLeaf>,
    next: usize,
    dispatched: usize,
    /// The value of `dispatched` up to which the slots' records are prefetched.
    prefetched: usize,
    /// The charge of the chosen records against the unapplied limit.
    pub(super) charge: u64,
    /// The number of chosen writes whose payload is in the WAL, and their blocks.
    pub(super) logged: (u64, u64),
    /// The LSN up to which each volume is applied.
    targets: Vec<(ReplicaNo, Lsn)>,
    /// Whether this is the last batch of the pass.
    is_last: bool,
    /// Whether choosing waits for the map of a snapshot to be loaded.
    waits: bool,
    /// The number of slots in progress that are being copied from a shared slot.
    pub(super) copies: usize,
    /// The replicas that could not perform a snapshot record, and must be rebuilt.
    pub(crate) lost: Vec<StripeId>,
}

impl ApplyBatch {
    pub(crate) fn clear(&mut self) {
        (self.next_replica, self.chosen, self.slots, self.next) = (0, Lsn::ZERO, 0, 0);
        (self.dispatched, self.charge, self.pages, self.copies) = (0, 0, 0, 0);
        (self.prefetched, self.freed, self.has_folds) = (0, 0, false);
        self.logged = (0, 0);
        self.interior.clear();
        self.leaves.clear();
        self.order.clear();
        self.targets.clear();
        self.is_last = true;
    }

    /// Returns the LSN up to which the batch applies a volume, or zero if the batch only folds that
    /// volume's slots.
    pub(crate) fn target(&self, replica_no: ReplicaNo) -> Lsn {
        let found = self.targets.binary_search_by_key(&replica_no, |(replica_no, _)| *replica_no);
        found.map_or(Lsn::ZERO, |found| self.targets[found].1)
    }

    /// Adds slots of a leaf that has up to `pages` pages.
    fn add(
        &mut self,
        (replica_no, format, leaf): (ReplicaNo, LeafFormat, LeafNo),
        slots: u64,
        pages: u64,
    ) {
        let chosen = self.leaves.entry((replica_no, format, leaf)).or_default();
        if *chosen == 0 {
            let is_new = |(level, index): &(u32, u64)| {
                self.interior.insert((replica_no, *level, *index), ()).is_none()
            };
            self.pages += pages + leaf.ancestors().take_while(is_new).count() as u64;
        }
        self.slots += (slots & !*chosen).count_ones() as usize;
        *chosen |= slots;
    }

    /// Adds all slots of the next leaves that may have blocks to fold.
    fn add_folds(&mut self, replicas: &ReplicaTable, store: &mut SlotStore) {
        while self.slots < FOLDED_MAX
            && self.pages <= store.map_pages_left()
            && let Some((stripe, leaf)) = store.next_fold()
        {
            let Ok(replica_no) = replicas.serving(stripe) else { continue };
            let format = LeafFormat::of(replicas.is_encrypted(replica_no));
            self.add(
                (replica_no, format, leaf),
                (1 << format.records()) - 1,
                store.leaf_pages_max(stripe),
            );
            self.has_folds = true;
        }
    }

    /// The next slot, in address order.
    pub(crate) fn next_slot(&mut self) -> Option<(ReplicaNo, SlotNo)> {
        let leaf = self.order.get_mut(self.next)?;
        let nth = leaf.slots.trailing_zeros();
        leaf.slots &= leaf.slots - 1;
        let found = (leaf.replica_no, leaf.format.slot(leaf.leaf, nth));
        self.next += usize::from(leaf.slots == 0);
        self.dispatched += 1;
        Some(found)
    }

    /// Returns the next few slots to prefetch, or `None` until all previously prefetched slots have
    /// been started.
    pub(crate) fn slots_to_prefetch(
        &mut self,
    ) -> Option<(ReplicaNo, SmallVec<SlotNo, PREFETCHED>)> {
        let leaf = self.order.get(self.next).filter(|_| self.prefetched <= self.dispatched)?;
        let numbers =
            std::iter::successors(Some(leaf.slots), |left| Some(left & left.checked_sub(1)?));
        let numbers = numbers.take_while(|left| *left != 0).map(u64::trailing_zeros);
        let slots: SmallVec<_, _> =
            numbers.take(PREFETCHED).map(|nth| leaf.format.slot(leaf.leaf, nth)).collect();
        self.prefetched = self.dispatched + slots.len();
        Some((leaf.replica_no, slots))
    }

    /// Whether every slot has been started.
    pub(crate) fn is_fully_started(&self) -> bool {
        self.next == self.order.len()
    }

    /// Returns the part of the batch's charge that corresponds to the slots started so far, not
    /// counting `postponed` of them.
    pub(crate) fn charge_dispatched(&self, postponed: f64) -> f64 {
        self.charge as f64 * (self.dispatched as f64 - postponed) / self.slots.max(1) as f64
    }

    /// Like [`Self::charge_dispatched`], as a fraction of the batch.
    pub(super) fn fraction_dispatched(&self, postponed: f64) -> f64 {
        (self.dispatched as f64 - postponed) / self.slots.max(1) as f64
    }

    /// Estimates which fraction of the batch's writes are map pages.
    pub(super) fn pages_part(&self) -> f64 {
        self.pages as f64 / (self.pages + self.slots as u64).max(1) as f64
    }

    /// Whether this is the last batch of the pass.
    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Whether choosing waits for the disk.
    pub(crate) fn waits(&self) -> bool {
        self.waits
    }

    /// Adds the records within `reach`, and returns whether the batch is complete.
    pub(crate) fn choose_more(
        &mut self,
        reach: Reach,
        may_fold: bool,
        replicas: &mut ReplicaTable,
        storage: &mut Storage,
    ) -> bool {
        let is_short = storage.available() < FREED_MAX as u64;
        let freed_max = if is_short { FREED_MAX_SHORT } else { FREED_MAX };
        let mut pages_max = storage.store.map_pages_left();
        let mut looked = 0;
        'replicas: while replicas.was_assigned(ReplicaNo(self.next_replica)) {
            let replica_no = ReplicaNo(self.next_replica);
            if self.chosen == Lsn::ZERO && replicas.has_snapshot_ops() {
                let leading = apply_leading(replica_no, reach, replicas, storage);
                self.waits = leading == Leading::Waits;
                match leading {
                    Leading::Done => {}
                    Leading::Waits => return false,
                    Leading::Lost(stripe) => {
                        self.lost.push(stripe);
                        return false;
                    }
                }
            }
            if let Some(replica) = replicas.get(replica_no) {
                let (log, format) = (&replica.log, LeafFormat::of(replica.encrypted));
                let leaf_pages = storage.store.leaf_pages_max(replica.stripe);
                let end = log.appliable().min(log.known());
                let mut chosen = self.chosen.max(log.applied());
                while chosen < end {
                    let Some(record) = log.record(chosen.next()) else { break };
                    if !reach.covers(log, chosen.next(), record) {
                        break;
                    }
                    if looked >= IN_TURN_MAX {
                        self.chosen = chosen;
                        return false;
                    }
                    match &record.op {
                        LogOp::Snapshot(SnapshotOp::Delete { .. }) => self.pages += 2,
                        LogOp::Snapshot(op) => {
                            if mutant::active(Mutant::SnapshotAtAnotherPoint) {
                                crate::disk_store::snapshot::apply::perform(
                                    replica,
                                    chosen.next(),
                                    op,
                                    &mut storage.store,
                                );
                            }
                            // The next batch begins with this record, after this batch's
                            // checkpoint.
                            self.is_last = false;
                            break;
                        }
                        _ => {}
                    }
                    while self.pages >= pages_max && storage.store.borrow_pages(storage.unclaimed())
                    {
                        pages_max = storage.store.map_pages_left();
                    }
                    let is_full = self.pages >= pages_max
                        || self.freed >= freed_max
                        || self.slots >= SLOTS_MAX;
                    let is_empty = self.targets.is_empty() && chosen == log.applied();
                    if is_full && !is_empty {
                        self.is_last = false;
                        if chosen > log.applied() {
                            self.targets.push((replica_no, chosen));
                        }
                        break 'replicas;
                    }
                    chosen = chosen.next();
                    self.charge += record.op.charge();
                    if let LogOp::Write { range, .. } = &record.op {
                        self.logged = (self.logged.0 + 1, self.logged.1 + range.count);
                    }
                    looked += 1;
                    for (slot, _) in record.op.range().iter().flat_map(|range| range.slots()) {
                        let (leaf, nth) = format.locate(slot);
                        self.add((replica_no, format, leaf), 1 << nth, leaf_pages);
                        self.freed += usize::from(!matches!(record.op, LogOp::Write { .. }));
                        looked += 1;
                    }
                }
                if chosen > log.applied() {
                    self.targets.push((replica_no, chosen));
                }
            }
            self.next_replica += 1;
            self.chosen = Lsn::ZERO;
        }
        if may_fold {
            self.add_folds(replicas, &mut storage.store);
        }
        let leaves = self.leaves.drain();
        self.order.extend(leaves.map(|((replica_no, format, leaf), slots)| BatchLeaf {
            replica_no,
            format,
            leaf,
            slots,
        }));
        self.order.sort_unstable();
        for (replica_no, chosen) in &self.targets {
            let Some(replica) = replicas.get_mut(*replica_no) else {
                unreachable!("no replica is removed while a batch is selected")
            };
            replica.log.step(LogTransition::Floor(*chosen));
            let blocks = replica.log.blocks_at(*chosen);
            if let Some(state) = storage.store.volume_mut(replica.stripe) {
                state.blocks = state.blocks.max(blocks);
            }
        }
        true
    }

    /// Removes the applied records from the logs, adding their charge to `charge`. Returns whether
    /// all have been removed, which may take several turns.
    pub(crate) fn trim_logs(&mut self, replicas: &mut ReplicaTable, charge: &mut u64) -> bool {
        let mut left = IN_TURN_MAX;
        while let Some((replica_no, target)) = self.targets.last().copied() {
            if !replicas.trim_log(replica_no, target, &mut left, charge) {
                return false;
            }
            self.targets.pop();
        }
        true
    }
}

/// Whether a pass with this `reach` can apply at least one record at or below `end`.
pub(crate) fn can_apply_any(log: &ReplicaLog, end: Lsn, reach: Reach) -> bool {
    let next = log.applied().next();
    next <= end && log.record(next).is_some_and(|record| reach.covers(log, next, record))
}
