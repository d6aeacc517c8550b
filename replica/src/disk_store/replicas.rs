//! The replicas of a disk, and the state that their unapplied records share: index nodes,
//! accounting totals and the payload cache.
//!
//! Records enter and leave the logs only through this module, which keeps that state consistent
//! with them.

use super::{
    Event,
    cache::{PayloadCache, UnappliedTotals},
    health::DiskStoreHealth,
    index::{Chain, IndexNodes, SlotEffect},
    log::{LogTransition, VolumeLog},
    output::OutputQueues,
    record::{LogOp, LogRecord, WalLocation},
    replica::{Replica, VolIx, carry_charge, is_logged},
    storage::Storage,
    write::journal::UnappliedLimits,
    write::space::SlotReservations,
};
use holdfast_types::{Epoch, IdMap, Lsn, SlotNo, SnapshotId, VolumeId};
use holdfast_wal::EntryId;
use holdfast_wire::{Refusal, snapshot::SnapshotOp};
use std::collections::BTreeSet;

/// Replicas by number; a number is never used again.
#[derive(Debug, Default)]
pub(super) struct ReplicasByIndex(Vec<Option<Replica>>);

impl ReplicasByIndex {
    pub(super) fn get_mut(&mut self, at: VolIx) -> Option<&mut Replica> {
        self.0.get_mut(at.0 as usize)?.as_mut()
    }
}

/// The table of a disk's replicas, with their shared index nodes, totals and payload cache.
#[derive(Debug)]
pub(super) struct ReplicaTable {
    all: ReplicasByIndex,
    by_id: IdMap<VolumeId, VolIx>,
    nodes: IndexNodes,
    totals: UnappliedTotals,
    cache: PayloadCache,
    /// The replicas that may need a new acknowledgement.
    acks_due: Vec<VolIx>,
    /// The replicas that may have unapplied snapshot records.
    with_snapshot_ops: BTreeSet<VolIx>,
    /// The snapshots whose deletion has just left the log.
    deleted_snapshots: Vec<(VolumeId, SnapshotId)>,
    /// The replicas that may have a hold, each listed once.
    pub(super) held: Vec<VolIx>,
}

impl ReplicaTable {
    pub(super) fn new(payload_cache_bytes: u64) -> Self {
        Self {
            all: ReplicasByIndex::default(),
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

    pub(super) fn add(&mut self, volume: Replica) -> VolIx {
        let at = VolIx(self.all.0.len() as u32);
        self.by_id.insert(volume.id, at);
        self.all.0.push(Some(volume));
        at
    }

    pub(super) fn get(&self, at: VolIx) -> Option<&Replica> {
        self.all.0.get(at.0 as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, at: VolIx) -> Option<&mut Replica> {
        self.all.get_mut(at)
    }

    pub(super) fn number(&self, volume: VolumeId) -> Option<VolIx> {
        self.by_id.get(&volume).copied()
    }

    /// The replica of `volume`, unless there is none or it is being deleted.
    pub(super) fn serving(&self, volume: VolumeId) -> Result<VolIx, Refusal> {
        let at = self.number(volume).ok_or(Refusal::Unknown)?;
        self.get(at).filter(|volume| !volume.closing).map(|_| at).ok_or(Refusal::Unknown)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Replica> {
        self.all.0.iter().flatten()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.all.0.iter_mut().flatten()
    }

    pub(super) fn numbered(&self) -> impl Iterator<Item = (VolIx, &Replica)> {
        let all = self.all.0.iter().enumerate();
        all.filter_map(|(at, volume)| Some((VolIx(at as u32), volume.as_ref()?)))
    }

    /// Whether `at` has ever been assigned to a replica.
    pub(super) fn was_assigned(&self, at: VolIx) -> bool {
        (at.0 as usize) < self.all.0.len()
    }

    /// Iterates over all numbers ever assigned, including those of removed replicas.
    pub(super) fn numbers(&self) -> impl Iterator<Item = VolIx> + use<> {
        (0..self.all.0.len() as u32).map(VolIx)
    }

    pub(super) fn is_encrypted(&self, at: VolIx) -> bool {
        self.get(at).is_some_and(|volume| volume.encrypted)
    }

    /// Finds the replica of `volume`, if it may take part in a catch-up or a comparison.
    pub(super) fn find_trusted(
        &self,
        health: &DiskStoreHealth,
        volume: VolumeId,
    ) -> Result<VolIx, Refusal> {
        let at = self.serving(volume)?;
        match self.get(at) {
            Some(volume) if volume.suspect || health.is_damaged() => Err(Refusal::Suspect),
            Some(volume) if !volume.created => Err(Refusal::Unknown),
            _ => Ok(at),
        }
    }

    pub(super) fn totals(&self) -> &UnappliedTotals {
        &self.totals
    }

    /// Iterates over a replica's records for a slot at or below `seen`, newest first.
    pub(super) fn chain<'a>(&'a self, volume: &'a Replica, slot: SlotNo, seen: Lsn) -> Chain<'a> {
        volume.index.chain(&self.nodes, slot, seen)
    }

    /// Loads a replica's records for `slots` into the CPU cache.
    pub(super) fn prefetch_records(&self, at: VolIx, slots: &[SlotNo]) {
        let Some(volume) = self.get(at) else { return };
        volume.index.prefetch_chains(&self.nodes, slots, |lsn| {
            let record = volume.log.record(lsn);
            std::hint::black_box(record.map(|it| (it.logged.is_some(), it.op.stores_data())));
        });
    }

    /// Counts the index nodes and discard bitmaps.
    #[cfg(test)]
    pub(super) fn nodes_used(&self) -> usize {
        self.nodes.used() + self.iter().map(|volume| volume.index.bitmaps_used()).sum::<usize>()
    }

    /// Whether anything can be applied.
    pub(super) fn has_appliable(&self) -> bool {
        self.totals.settled > 0
            && self.iter().any(|volume| volume.log.appliable() > volume.log.applied())
    }

    /// Whether an apply pass could apply a snapshot record now.
    pub(super) fn has_due_snapshot_ops(&self) -> bool {
        let mut volumes = self.with_snapshot_ops.iter().filter_map(|at| self.get(*at));
        volumes.any(|volume| {
            volume.snapshot_ops.first().is_some_and(|lsn| lsn <= volume.log.appliable())
        })
    }

    /// Whether any replica may have unapplied snapshot records.
    pub(super) fn has_snapshot_ops(&self) -> bool {
        !self.with_snapshot_ops.is_empty()
    }

    /// Iterates over the replicas that may have unapplied snapshot records.
    pub(super) fn with_snapshot_ops(&self) -> impl Iterator<Item = VolIx> {
        self.with_snapshot_ops.iter().copied()
    }

    /// Returns how many free physical slots a slot's records and grants may need. `has_phys` means
    /// that its mapped physical slot is writable.
    pub(super) fn slots_wanted(&self, at: VolIx, slot: SlotNo, has_phys: bool) -> u32 {
        let Some(volume) = self.get(at) else { return 0 };
        let Some(entry) = volume.index.get(slot) else { return 0 };
        let ops = &volume.snapshot_ops;
        if ops.last_barrier().is_none() {
            return u32::from(entry.wants_space() && !has_phys);
        }
        let granted = (entry.grants > 0).then(|| volume.log.last().next());
        let mut intervals: Vec<usize> = granted
            .into_iter()
            .chain(volume.index.stores(&self.nodes, slot))
            .map(|lsn| ops.barriers_below(lsn))
            .collect();
        intervals.dedup();
        intervals.into_iter().filter(|barriers| *barriers > 0 || !has_phys).count() as u32
    }

    /// Whether a write at the end of the log shares the space of an earlier write or grant.
    pub(super) fn has_reserved_space(&self, volume: &Replica, slot: SlotNo) -> bool {
        volume.index.get(slot).is_some_and(|entry| entry.grants > 0)
            || volume.has_written(&self.nodes, slot)
    }

    /// Returns the WAL bytes left in the volume's quota, or `None` if its quota imposes no limit.
    pub(super) fn wal_quota_left(&self, at: VolIx, limits: &UnappliedLimits) -> Option<u64> {
        let volume = self.get(at)?;
        let totals = &volume.totals;
        let settled = if volume.log.held().is_some() { 0 } else { totals.settled };
        let stuck = totals.unapplied - settled;
        let left = limits.unapplied_max.saturating_sub(self.totals.unapplied);
        let left = left.min(limits.ring_capacity.saturating_sub(stuck));
        (stuck > 0).then(|| left.saturating_sub(stuck) / 2)
    }
}

/// The life cycle of a record in a log.
impl ReplicaTable {
    /// Adds a recovered replica and indexes its records. Returns the number of records.
    pub(super) fn adopt(&mut self, mut volume: Replica, storage: &mut Storage) -> u64 {
        let empty = VolumeLog::new(Lsn::ZERO, Epoch::ZERO, Epoch::ZERO, Vec::new(), 0);
        let log = std::mem::replace(&mut volume.log, empty);
        let mut count = 0;
        for (lsn, record) in log.records() {
            let charge = self.totals.add(&mut volume.totals, &record.op);
            if lsn <= log.settled() {
                self.totals.settle(&mut volume.totals, charge);
            } else {
                self.totals.carry += carry_charge(record);
            }
            volume.index_record(&mut self.nodes, storage, lsn, &record.op);
            count += 1;
        }
        let has_snapshot_ops = volume.snapshot_ops.first().is_some();
        let at = self.add(Replica { log, ..volume });
        self.with_snapshot_ops.extend(has_snapshot_ops.then_some(at));
        count
    }

    /// Appends a record that is about to enter the outbox, and returns its charge.
    pub(super) fn push(
        &mut self,
        at: VolIx,
        lsn: Lsn,
        record: LogRecord,
        storage: &mut Storage,
    ) -> u64 {
        let Some(volume) = self.all.get_mut(at) else {
            unreachable!("the replica that accepted the record exists")
        };
        let charge = self.totals.add(&mut volume.totals, &record.op);
        self.totals.outgoing += charge;
        volume.index_record(&mut self.nodes, storage, lsn, &record.op);
        if matches!(record.op, LogOp::Snapshot(_)) {
            self.with_snapshot_ops.insert(at);
        }
        volume.log.step(LogTransition::Push(record));
        charge
    }

    /// Accounts for a record with this charge that has left the outbox.
    pub(super) fn left_outbox(&mut self, charge: u64) {
        self.totals.outgoing -= charge;
    }

    /// Reserves `carry` bytes for carrying forward an unsettled record that was just logged.
    pub(super) fn logged_unsettled(&mut self, carry: u64) {
        self.totals.carry += carry;
    }

    /// Accounts for the records settled since `before`, which no longer need carry-forward space.
    /// If there were any, returns the previous value of `wal_quota_left`.
    #[must_use]
    pub(super) fn settled_since(
        &mut self,
        at: VolIx,
        before: Lsn,
        limits: &UnappliedLimits,
    ) -> Option<u64> {
        let volume = self.get(at)?;
        let (mut charge, mut carry) = (0, 0);
        let mut lsn = before;
        while lsn < volume.log.settled() {
            lsn = lsn.next();
            if let Some(record) = volume.log.record(lsn) {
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
        let left = self.wal_quota_left(at, limits);
        self.totals.settle(&mut self.all.get_mut(at)?.totals, charge);
        left
    }

    /// Records the commit LSN from a WAL entry that has become durable.
    pub(super) fn commit_durable(&mut self, at: VolIx, committed: Lsn, above_cut: bool) {
        if let Some(volume) = self.get_mut(at) {
            volume.log.step(LogTransition::Known { committed, above_cut });
        }
    }

    pub(super) fn record_durable(&mut self, at: VolIx, lsn: Lsn, entry: EntryId) {
        let Some(volume) = self.all.get_mut(at) else { return };
        let Some(record) = volume.log.record(lsn) else { return };
        // Ignore the entry if its record was truncated and replaced by another with the same LSN.
        if record.logged.is_none_or(|logged| logged.entry != entry) {
            return;
        }
        self.cache.note_durable(at, lsn, entry, &record.op);
        volume.log.step(LogTransition::Durable(lsn));
        self.ack_later(at);
    }

    pub(super) fn carried_durable(&mut self, at: VolIx, lsn: Lsn, of: EntryId, copy: WalLocation) {
        if let Some(volume) = self.all.get_mut(at)
            && let Some(record) = volume.log.record_mut(lsn)
            && record.logged.is_some_and(|logged| logged.entry == of)
        {
            record.logged = Some(copy);
            self.cache.note_durable(at, lsn, copy.entry, &record.op);
        }
    }

    pub(super) fn ack_later(&mut self, at: VolIx) {
        if let Some(volume) = self.all.get_mut(at)
            && !std::mem::replace(&mut volume.ack_due, true)
        {
            self.acks_due.push(at);
        }
    }

    /// Emits one acknowledgement per volume for everything that became durable since the last one.
    pub(super) fn emit_acks(&mut self, out: &mut OutputQueues) {
        while let Some(at) = self.acks_due.pop() {
            if let Some(volume) = self.all.get_mut(at) {
                volume.ack_due = false;
                if !volume.closing
                    && let Some(ack) = volume.next_ack()
                {
                    out.emit(Event::Ack(ack));
                }
            }
        }
    }

    /// Notifies the engines that are waiting for an acknowledgement that the disk has failed.
    pub(super) fn refuse_streams(&self, out: &mut OutputQueues) {
        for volume in self.iter().filter(|volume| !volume.closing) {
            if let Some(stream) = volume.log.stream()
                && volume.log.durable() < volume.log.last()
            {
                let (volume, session) = (volume.id, stream.session);
                let refusal = Refusal::DiskFailed;
                out.emit(Event::Refused { volume, session, refusal });
            }
        }
    }

    /// Drops payload from memory until the rest fits the cache.
    pub(super) fn trim_cache(&mut self) {
        self.cache.trim(&mut self.all, &mut self.totals);
    }

    /// Removes a slot's records up to `target` from the index, after they have been applied.
    pub(super) fn slot_applied(&mut self, at: VolIx, slot: SlotNo, target: Lsn) {
        if let Some(volume) = self.all.get_mut(at) {
            volume.index.remove_upto(&mut self.nodes, slot, target);
        }
    }

    /// Removes applied records up to `target` from a log, within the budget `left`, and adds their
    /// charge to `charge`. Returns whether it reached `target`.
    pub(super) fn trim_log(
        &mut self,
        at: VolIx,
        target: Lsn,
        left: &mut usize,
        charge: &mut u64,
    ) -> bool {
        let Some(volume) = self.all.get_mut(at) else {
            unreachable!("no volume is removed while a batch is applied")
        };
        while volume.log.applied() < target {
            if *left == 0 {
                return false;
            }
            *left -= 1;
            let Some((_, record)) = volume.log.pop_applied() else { break };
            if let LogOp::Snapshot(SnapshotOp::Delete { id }) = &record.op {
                self.deleted_snapshots.push((volume.id, *id));
            }
            self.totals.remove(&mut volume.totals, &record, true);
            *charge += record.op.charge();
        }
        volume.log.step(LogTransition::Applied(target));
        true
    }

    /// Completes the snapshot records that have left the logs. Call this in the same turn as
    /// [`Self::trim_log`].
    pub(super) fn finish_snapshot_ops(&mut self, storage: &mut Storage) {
        for (volume, id) in self.deleted_snapshots.drain(..) {
            storage.store.delete_snapshot(volume, id);
        }
        self.with_snapshot_ops.retain(|at| {
            let Some(volume) = self.all.get_mut(*at) else { return false };
            storage
                .space
                .forget_pages(volume.snapshot_ops.keep(volume.log.applied(), volume.log.last()));
            volume.snapshot_ops.first().is_some()
        });
    }

    /// Drops the records above `last`. `entry` is the WAL entry that records the truncation.
    pub(super) fn truncate_log(
        &mut self,
        at: VolIx,
        last: Lsn,
        entry: EntryId,
        space: &mut SlotReservations,
    ) {
        let Some(volume) = self.all.get_mut(at) else { return };
        let mut touched = Vec::new();
        while volume.log.last() > last {
            let Some((lsn, record)) = volume.log.pop() else { break };
            if let (Some(range), Some(effect)) = (record.op.range(), record.op.effect()) {
                volume.index.pop_record(&mut self.nodes, lsn, range, effect, &mut touched);
            }
            space.hold_fresh(entry, &record);
            self.totals.remove(&mut volume.totals, &record, false);
        }
        volume.log.step(LogTransition::Truncate(last));
        space.forget_pages(volume.snapshot_ops.keep(volume.log.applied(), last));
        touched.into_iter().for_each(|slot| space.release_unwanted(self, at, slot, false));
    }

    /// Removes a replica whose deletion is durable, with all its records, and returns its volume
    /// id.
    pub(super) fn remove(&mut self, at: VolIx, space: &mut SlotReservations) -> Option<VolumeId> {
        let mut volume = self.all.0.get_mut(at.0 as usize)?.take()?;
        self.by_id.remove(&volume.id);
        let Some(entry) = volume.deleted else { unreachable!("the replica's deletion was logged") };
        let settled = volume.log.settled();
        while let Some((lsn, record)) = volume.log.pop() {
            space.hold_fresh(entry, &record);
            self.totals.remove(&mut volume.totals, &record, lsn <= settled);
        }
        space.release_all(&volume.index);
        space.forget_pages(volume.snapshot_ops.keep(Lsn::ZERO, Lsn::ZERO));
        volume.index.clear(&mut self.nodes);
        Some(volume.id)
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
            let pages = super::snapshot::pending::pages_shared_by(op, self.id, &storage.store);
            self.snapshot_ops.push(lsn, op, pages);
            storage.space.expect_pages(pages);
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
                            || storage.store.is_known_writable(self.id, slot)
                    }
                };
            if !has_phys {
                storage.space.reserve(entry);
            }
        }
    }
}
