//! The replicas of a disk, and the state that their unapplied records share: index nodes,
//! accounting totals and the payload cache.
//!
//! Records enter and leave the logs only through this module, which keeps that state consistent
//! with them.

use crate::disk_store::{
    Event,
    state::{
        cache::{PayloadCache, UnappliedTotals},
        health::DiskStoreHealth,
        index::{Chain, IndexNodes, SlotEffect},
        journal::UnappliedLimits,
        log::{LogTransition, ReplicaLog},
        output::OutputQueues,
        record::{LogOp, LogRecord, WalLocation},
        replica::{Replica, ReplicaNo, carry_charge, is_logged},
        space::SlotReservations,
        storage::Storage,
    },
};
use holdfast_io::BufPool;
use holdfast_types::{Epoch, IdMap, Lsn, SlotNo, SnapshotId, StripeId};
use holdfast_wal::EntryId;
use holdfast_wire::{Refusal, snapshot::SnapshotOp};
use std::collections::BTreeSet;

/// Replicas by number; a number is never used again. Each backup uses one up for its view, so the
/// replicas are boxed, and a removed one leaves only a null pointer.
#[derive(Debug, Default)]
pub(crate) struct ReplicasByNumber(Vec<Option<Box<Replica>>>);

impl ReplicasByNumber {
    pub(crate) fn get_mut(&mut self, replica_no: ReplicaNo) -> Option<&mut Replica> {
        self.0.get_mut(replica_no.0 as usize)?.as_deref_mut()
    }
}

/// The table of a disk's replicas, with their shared index nodes, totals and payload cache.
#[derive(Debug)]
pub(crate) struct ReplicaTable {
    all: ReplicasByNumber,
    by_id: IdMap<StripeId, ReplicaNo>,
    nodes: IndexNodes,
    totals: UnappliedTotals,
    cache: PayloadCache,
    /// The replicas that may need a new acknowledgement.
    acks_due: Vec<ReplicaNo>,
    /// The replicas that may have unapplied snapshot records.
    with_snapshot_ops: BTreeSet<ReplicaNo>,
    /// The snapshots whose deletion has just left the log.
    deleted_snapshots: Vec<(StripeId, SnapshotId)>,
    /// The replicas that may have a hold, each listed once.
    pub(crate) held: Vec<ReplicaNo>,
}

impl ReplicaTable {
    pub(crate) fn new(payload_cache_bytes: u64) -> Self {
        Self {
            all: ReplicasByNumber::default(),
            by_id: IdMap::default(),
            nodes: IndexNodes::default(),
            totals: UnappliedTotals::default(),
            cache: PayloadCache::new(payload_cache_bytes),
            acks_due: Vec::new(),
            with_snapshot_ops: BTreeSet::new(),
            deleted_snapshots: Vec::new(),
            held: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, replica: Replica) -> ReplicaNo {
        let replica_no = ReplicaNo(self.all.0.len() as u32);
        self.by_id.insert(replica.stripe, replica_no);
        self.all.0.push(Some(Box::new(replica)));
        replica_no
    }

    pub(crate) fn get(&self, replica_no: ReplicaNo) -> Option<&Replica> {
        self.all.0.get(replica_no.0 as usize)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, replica_no: ReplicaNo) -> Option<&mut Replica> {
        self.all.get_mut(replica_no)
    }

    pub(crate) fn number(&self, stripe: StripeId) -> Option<ReplicaNo> {
        self.by_id.get(&stripe).copied()
    }

    /// The replica of `volume`, unless there is none or it is being deleted.
    pub(crate) fn serving(&self, stripe: StripeId) -> Result<ReplicaNo, Refusal> {
        let replica_no = self.number(stripe).ok_or(Refusal::Unknown)?;
        self.get(replica_no)
            .filter(|replica| !replica.closing)
            .map(|_| replica_no)
            .ok_or(Refusal::Unknown)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.all.0.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.all.0.iter_mut().filter_map(Option::as_deref_mut)
    }

    pub(crate) fn numbered(&self) -> impl Iterator<Item = (ReplicaNo, &Replica)> {
        let all = self.all.0.iter().enumerate();
        all.filter_map(|(at, replica)| Some((ReplicaNo(at as u32), replica.as_deref()?)))
    }

    /// Whether `at` has ever been assigned to a replica.
    pub(crate) fn was_assigned(&self, replica_no: ReplicaNo) -> bool {
        (replica_no.0 as usize) < self.all.0.len()
    }

    /// Iterates over all numbers ever assigned, including those of removed replicas.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = ReplicaNo> + use<> {
        (0..self.all.0.len() as u32).map(ReplicaNo)
    }

    pub(crate) fn is_encrypted(&self, replica_no: ReplicaNo) -> bool {
        self.get(replica_no).is_some_and(|replica| replica.encrypted)
    }

    /// Finds the replica of `volume`, if it may take part in a catch-up or a comparison.
    pub(crate) fn find_trusted(
        &self,
        health: &DiskStoreHealth,
        stripe: StripeId,
    ) -> Result<ReplicaNo, Refusal> {
        let replica_no = self.serving(stripe)?;
        match self.get(replica_no) {
            Some(replica) if replica.suspect || health.is_damaged() => Err(Refusal::Suspect),
            Some(replica) if !replica.created => Err(Refusal::Unknown),
            _ => Ok(replica_no),
        }
    }

    pub(crate) fn totals(&self) -> &UnappliedTotals {
        &self.totals
    }

    /// Iterates over a replica's records for a slot at or below `seen`, newest first.
    #[inline]
    pub(crate) fn chain<'a>(&'a self, replica: &'a Replica, slot: SlotNo, seen: Lsn) -> Chain<'a> {
        replica.index.chain(&self.nodes, slot, seen)
    }

    /// Loads a replica's records for `slots` into the CPU cache.
    pub(crate) fn prefetch_records(&self, replica_no: ReplicaNo, slots: &[SlotNo]) {
        let Some(replica) = self.get(replica_no) else { return };
        replica.index.prefetch_chains(&self.nodes, slots, |lsn| {
            let record = replica.log.record(lsn);
            std::hint::black_box(record.map(|it| (it.logged.is_some(), it.op.stores_data())));
        });
    }

    /// Counts the index nodes and discard bitmaps.
    #[cfg(test)]
    pub(crate) fn nodes_used(&self) -> usize {
        self.nodes.used() + self.iter().map(|replica| replica.index.bitmaps_used()).sum::<usize>()
    }

    /// Whether anything can be applied.
    pub(crate) fn has_appliable(&self) -> bool {
        self.totals.settled > 0
            && self.iter().any(|replica| replica.log.appliable() > replica.log.applied())
    }

    /// Whether an apply pass could apply a snapshot record now.
    pub(crate) fn has_due_snapshot_ops(&self) -> bool {
        let mut volumes =
            self.with_snapshot_ops.iter().filter_map(|replica_no| self.get(*replica_no));
        volumes.any(|replica| {
            replica.snapshot_ops.first().is_some_and(|lsn| lsn <= replica.log.appliable())
        })
    }

    /// Whether any replica may have unapplied snapshot records.
    pub(crate) fn has_snapshot_ops(&self) -> bool {
        !self.with_snapshot_ops.is_empty()
    }

    /// Iterates over the replicas that may have unapplied snapshot records.
    pub(crate) fn with_snapshot_ops(&self) -> impl Iterator<Item = ReplicaNo> {
        self.with_snapshot_ops.iter().copied()
    }

    /// Returns how many free physical slots a slot's records and grants may need. `has_phys` means
    /// that its mapped physical slot is writable.
    pub(crate) fn slots_wanted(&self, replica_no: ReplicaNo, slot: SlotNo, has_phys: bool) -> u32 {
        let Some(replica) = self.get(replica_no) else { return 0 };
        let Some(entry) = replica.index.get(slot) else { return 0 };
        let ops = &replica.snapshot_ops;
        if ops.last_barrier().is_none() {
            return u32::from(entry.wants_space() && !has_phys);
        }
        let granted = (entry.grants > 0).then(|| replica.log.last().next());
        let mut intervals: Vec<usize> = granted
            .into_iter()
            .chain(replica.index.stores(&self.nodes, slot))
            .map(|lsn| ops.barriers_below(lsn))
            .collect();
        intervals.dedup();
        intervals.into_iter().filter(|barriers| *barriers > 0 || !has_phys).count() as u32
    }

    /// Whether a write at the end of the log shares the space of an earlier write or grant.
    pub(crate) fn has_reserved_space(&self, replica: &Replica, slot: SlotNo) -> bool {
        replica.index.get(slot).is_some_and(|entry| entry.grants > 0)
            || replica.has_written(&self.nodes, slot)
    }

    /// Returns the WAL bytes left in the volume's quota, or `None` if its quota imposes no limit.
    pub(crate) fn wal_quota_left(
        &self,
        replica_no: ReplicaNo,
        limits: &UnappliedLimits,
    ) -> Option<u64> {
        let replica = self.get(replica_no)?;
        let totals = &replica.totals;
        // Only a hold that `blocking_holds` can end may take the credits, or writers would wait for it.
        let settled = if replica.log.is_held_back() { 0 } else { totals.settled };
        let stuck = totals.unapplied - settled;
        let left = limits.unapplied_max.saturating_sub(self.totals.unapplied);
        let left = left.min(limits.ring_capacity.saturating_sub(stuck));
        (stuck > 0).then(|| left.saturating_sub(stuck) / 2)
    }
}

/// The life cycle of a record in a log.
impl ReplicaTable {
    /// Adds a recovered replica and indexes its records. Returns the number of records.
    pub(crate) fn adopt(&mut self, mut replica: Replica, storage: &mut Storage) -> u64 {
        let empty = ReplicaLog::new(Lsn::ZERO, Epoch::ZERO, Epoch::ZERO, Vec::new(), 0);
        let log = std::mem::replace(&mut replica.log, empty);
        let mut count = 0;
        for (lsn, record) in log.records() {
            let charge = self.totals.add(&mut replica.totals, &record.op);
            if lsn <= log.settled() {
                self.totals.settle(&mut replica.totals, charge);
            } else {
                self.totals.carry += carry_charge(record);
            }
            replica.index_record(&mut self.nodes, storage, lsn, &record.op);
            count += 1;
        }
        let has_snapshot_ops = replica.snapshot_ops.first().is_some();
        let replica_no = self.add(Replica { log, ..replica });
        self.with_snapshot_ops.extend(has_snapshot_ops.then_some(replica_no));
        count
    }

    /// Appends a record that is about to enter the outbox, and returns its charge.
    pub(crate) fn push(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        record: LogRecord,
        storage: &mut Storage,
    ) -> u64 {
        let Some(replica) = self.all.get_mut(replica_no) else {
            unreachable!("the replica that accepted the record exists")
        };
        let charge = self.totals.add(&mut replica.totals, &record.op);
        self.totals.outgoing += charge;
        replica.outgoing += charge;
        replica.index_record(&mut self.nodes, storage, lsn, &record.op);
        if matches!(record.op, LogOp::Snapshot(_)) {
            self.with_snapshot_ops.insert(replica_no);
        }
        replica.log.step(LogTransition::Push(record));
        charge
    }

    /// Accounts for a record with this charge that has left the outbox.
    pub(crate) fn left_outbox(&mut self, replica_no: ReplicaNo, charge: u64) {
        self.totals.outgoing -= charge;
        if let Some(replica) = self.get_mut(replica_no) {
            replica.outgoing = replica.outgoing.saturating_sub(charge);
        }
    }

    /// Reserves `carry` bytes for carrying forward an unsettled record that was just logged.
    pub(crate) fn logged_unsettled(&mut self, carry: u64) {
        self.totals.carry += carry;
    }

    /// Accounts for the records settled since `before`, which no longer need carry-forward space.
    /// If there were any, returns the previous value of `wal_quota_left`.
    #[must_use]
    pub(crate) fn settled_since(
        &mut self,
        replica_no: ReplicaNo,
        before: Lsn,
        limits: &UnappliedLimits,
    ) -> Option<u64> {
        let replica = self.get(replica_no)?;
        let (mut charge, mut carry) = (0, 0);
        let mut lsn = before;
        while lsn < replica.log.settled() {
            lsn = lsn.next();
            if let Some(record) = replica.log.record(lsn) {
                charge += record.op.charge();
                if is_logged(record) {
                    carry += carry_charge(record);
                }
            }
        }
        self.totals.carry -= carry;
        if charge == 0 {
            return None;
        }
        let left = self.wal_quota_left(replica_no, limits);
        self.totals.settle(&mut self.all.get_mut(replica_no)?.totals, charge);
        left
    }

    /// Records the commit LSN from a WAL entry that has become durable.
    pub(crate) fn commit_durable(
        &mut self,
        replica_no: ReplicaNo,
        committed: Lsn,
        above_cut: bool,
    ) {
        if let Some(replica) = self.get_mut(replica_no) {
            replica.log.step(LogTransition::Known { committed, above_cut });
        }
    }

    pub(crate) fn record_durable(&mut self, replica_no: ReplicaNo, lsn: Lsn, entry: EntryId) {
        let Some(replica) = self.all.get_mut(replica_no) else { return };
        let Some(record) = replica.log.record(lsn) else { return };
        // Ignore the entry if its record was truncated and replaced by another with the same LSN.
        if record.logged.is_none_or(|logged| logged.entry != entry) {
            return;
        }
        self.cache.note_durable(replica_no, lsn, entry, &record.op);
        replica.log.step(LogTransition::Durable(lsn));
        self.ack_later(replica_no);
    }

    pub(crate) fn carried_durable(
        &mut self,
        replica_no: ReplicaNo,
        lsn: Lsn,
        of: EntryId,
        copy: WalLocation,
    ) {
        if let Some(replica) = self.all.get_mut(replica_no)
            && let Some(record) = replica.log.record_mut(lsn)
            && record.logged.is_some_and(|logged| logged.entry == of)
        {
            record.logged = Some(copy);
            self.cache.note_durable(replica_no, lsn, copy.entry, &record.op);
            replica.log.carried = replica.log.carried.max(lsn);
        }
    }

    pub(crate) fn ack_later(&mut self, replica_no: ReplicaNo) {
        if let Some(replica) = self.all.get_mut(replica_no)
            && !std::mem::replace(&mut replica.ack_due, true)
        {
            self.acks_due.push(replica_no);
        }
    }

    pub(crate) fn has_due_acks(&self) -> bool {
        !self.acks_due.is_empty()
    }

    /// Emits one acknowledgement per volume for everything that became durable since the last one.
    pub(crate) fn emit_acks(&mut self, out: &mut OutputQueues) {
        while let Some(replica_no) = self.acks_due.pop() {
            if let Some(replica) = self.all.get_mut(replica_no) {
                replica.ack_due = false;
                if !replica.closing
                    && let Some(ack) = replica.next_ack()
                {
                    out.emit(Event::Ack(ack));
                }
            }
        }
    }

    /// Notifies the engines that are waiting for an acknowledgement that the disk has failed.
    pub(crate) fn refuse_streams(&self, out: &mut OutputQueues) {
        for replica in self.iter().filter(|replica| !replica.closing) {
            if let Some(stream) = replica.log.stream()
                && replica.log.durable() < replica.log.last()
            {
                let (stripe, session) = (replica.stripe, stream.session);
                let refusal = Refusal::DiskFailed;
                out.emit(Event::Refused { stripe, session, refusal });
            }
        }
    }

    /// Drops payload from memory until the rest fits the cache.
    pub(crate) fn trim_cache(&mut self, pool: &BufPool) {
        self.cache.trim(&mut self.all, &mut self.totals, pool.stats());
    }

    /// Drops the payload of a durable record from memory.
    pub(crate) fn evict(&mut self, replica_no: ReplicaNo, lsn: Lsn) {
        let record = self.all.get_mut(replica_no).and_then(|replica| replica.log.record_mut(lsn));
        if let Some(LogRecord { op: LogOp::Write { payload, .. }, .. }) = record {
            self.totals.cached -= payload.take().map_or(0, |payload| payload.len() as u64);
        }
    }

    /// Removes a slot's records up to `target` from the index, after they have been applied.
    pub(crate) fn slot_applied(&mut self, replica_no: ReplicaNo, slot: SlotNo, target: Lsn) {
        if let Some(replica) = self.all.get_mut(replica_no) {
            replica.index.remove_upto(&mut self.nodes, slot, target);
        }
    }

    /// Removes applied records up to `target` from a log, within the budget `left`, and adds their
    /// charge to `charge`. Returns whether it reached `target`.
    pub(crate) fn trim_log(
        &mut self,
        replica_no: ReplicaNo,
        target: Lsn,
        left: &mut usize,
        charge: &mut u64,
    ) -> bool {
        let Some(replica) = self.all.get_mut(replica_no) else {
            unreachable!("no volume is removed while a batch is applied")
        };
        while replica.log.applied() < target {
            if *left == 0 {
                return false;
            }
            *left -= 1;
            let Some((_, record)) = replica.log.pop_applied() else { break };
            if let LogOp::Snapshot(SnapshotOp::Delete { id }) = &record.op {
                self.deleted_snapshots.push((replica.stripe, *id));
            }
            self.totals.remove(&mut replica.totals, &record, true);
            *charge += record.op.charge();
        }
        replica.log.step(LogTransition::Applied(target));
        true
    }

    /// Completes the snapshot records that have left the logs. Call this in the same turn as
    /// [`Self::trim_log`].
    pub(crate) fn finish_snapshot_ops(&mut self, storage: &mut Storage) {
        for (stripe, id) in self.deleted_snapshots.drain(..) {
            storage.store.delete_snapshot(stripe, id);
        }
        self.with_snapshot_ops.retain(|replica_no| {
            let Some(replica) = self.all.get_mut(*replica_no) else { return false };
            storage
                .space
                .forget_pages(replica.snapshot_ops.keep(replica.log.applied(), replica.log.last()));
            replica.snapshot_ops.first().is_some()
        });
    }

    /// Drops the records above `last`. `entry` is the WAL entry that records the truncation.
    pub(crate) fn truncate_log(
        &mut self,
        replica_no: ReplicaNo,
        last: Lsn,
        entry: EntryId,
        space: &mut SlotReservations,
    ) {
        let Some(replica) = self.all.get_mut(replica_no) else { return };
        let mut touched = Vec::new();
        while replica.log.last() > last {
            let Some((lsn, record)) = replica.log.pop() else { break };
            if let (Some(range), Some(effect)) = (record.op.range(), record.op.effect()) {
                replica.index.pop_record(&mut self.nodes, lsn, range, effect, &mut touched);
            }
            space.hold_fresh(entry, &record);
            self.totals.remove(&mut replica.totals, &record, false);
        }
        replica.log.step(LogTransition::Truncate(last));
        space.forget_pages(replica.snapshot_ops.keep(replica.log.applied(), last));
        touched.into_iter().for_each(|slot| space.release_unwanted(self, replica_no, slot, false));
    }

    /// Removes a replica whose deletion is durable, with all its records, and returns its volume
    /// id.
    pub(crate) fn remove(
        &mut self,
        replica_no: ReplicaNo,
        space: &mut SlotReservations,
    ) -> Option<StripeId> {
        let mut replica = self.all.0.get_mut(replica_no.0 as usize)?.take()?;
        self.by_id.remove(&replica.stripe);
        let Some(entry) = replica.deleted else {
            unreachable!("the replica's deletion was logged")
        };
        let settled = replica.log.settled();
        while let Some((lsn, record)) = replica.log.pop() {
            space.hold_fresh(entry, &record);
            self.totals.remove(&mut replica.totals, &record, lsn <= settled);
        }
        space.release_all(&replica.index);
        space.forget_pages(replica.snapshot_ops.keep(Lsn::ZERO, Lsn::ZERO));
        replica.index.clear(&mut self.nodes);
        Some(replica.stripe)
    }
}

impl Replica {
    /// Whether a record after the last barrier stores data in the slot.
    fn has_written(&self, nodes: &IndexNodes, slot: SlotNo) -> bool {
        match self.snapshot_ops.last_barrier() {
            None => self.index.get(slot).is_some_and(|entry| entry.writes > 0),
            Some(barrier) => self.index.stores(nodes, slot).next().is_some_and(|lsn| lsn > barrier),
        }
    }

    /// Indexes a record and reserves the space that applying it may need.
    fn index_record(
        &mut self,
        nodes: &mut IndexNodes,
        storage: &mut Storage,
        lsn: Lsn,
        op: &LogOp,
    ) {
        if let LogOp::Snapshot(op) = op {
            let pages = super::snapshot_ops::pages_shared_by(op, self.stripe, &storage.store);
            self.snapshot_ops.push(lsn, op, pages);
            storage.space.expect_pages(pages);
            if self.snapshot_ops.last_barrier() == Some(lsn) {
                // From here on, the barrier itself keeps the slots earmarked.
                storage.earmarks.release((self.stripe, super::earmarks::ClaimPurpose::Snapshot));
            }
            storage.store.enable_snapshots();
        }
        let (Some(range), Some(effect)) = (op.range(), op.effect()) else { return };
        if effect == SlotEffect::Discard {
            return self.index.push_discard(nodes, lsn, range);
        }
        let has_barrier = self.snapshot_ops.last_barrier().is_some();
        for (slot, mask) in range.slots() {
            let follows_write = has_barrier && self.has_written(nodes, slot);
            let entry = self.index.push(nodes, slot, lsn, mask, effect);
            let was_granted = entry.grants > 0;
            entry.grants = entry.grants.saturating_sub(1);
            // The space secured for an earlier record or a grant also covers this record, and a
            // fresh write brings its own physical slot.
            let has_phys = effect == SlotEffect::Fresh
                || match has_barrier {
                    true => follows_write || was_granted && entry.reserved > 0,
                    false => {
                        entry.reserved > 0
                            || entry.writes > 1
                            || storage.store.is_known_writable(self.stripe, slot)
                    }
                };
            if !has_phys {
                storage.space.reserve(entry);
            }
        }
    }
}
