//! Opening a disk: what the log says above the store's checkpoint is replayed
//! into the index, and nothing else: no payload is kept, nothing is applied, so
//! a restart serves as soon as the log has been read once.
//!
//! The store may be *newer* than the point where the log starts (a checkpoint
//! holds what was true when it began, the start lies at the cut before), so each
//! entry is absolute and replaying it a second time changes nothing: records at
//! or below the applied LSN are skipped, promises only grow, a truncation drops
//! what lies above it at that point of the log, a creation of what is there and
//! a deletion of what is gone do nothing.

use super::{
    Limits, RecoveryReport, Shelf, ShelfError, ShelfOptions, Time,
    answers::Answers,
    cache::{Counts, PayloadCache},
    carry::Carry,
    control::{Controls, blank_state},
    full::Full,
    intake::Intake,
    log::{LogOp, LogRecord, Logged, VolumeLog},
    meta::{Body, FreshSlots, Meta, MetaOp},
    read::Reads,
    replica::{Replica, carry_charge},
    replicas::Replicas,
    round::Round,
    space::Space,
};
use crate::store::{PhysSlot, Store, StoreError, VolumeState};
use holdfast_io::{BufPool, Disk, DiskError, IoQueue, Op, OpResult};
use holdfast_types::{BLOCK_BYTES, Lsn, ReplicaId, SLOT_BLOCKS, SLOT_BYTES, block_crc};
use holdfast_wal::{EntryId, RecoverError, RecoveredEntry, Visitor, Wal};
use holdfast_wire::{BlockCrcs, Stamps};
use std::collections::{BTreeMap, HashMap, HashSet};

/// A log without indexes is read whole at a restart: there the unapplied limit is this part of
/// the ring at most.
const RING_PER_UNAPPLIED: u64 = 4;

impl Shelf {
    pub(super) fn open_disk(
        disk: &mut dyn Disk,
        pool: BufPool,
        options: ShelfOptions,
    ) -> Result<(Self, RecoveryReport), ShelfError> {
        let (mut store, log) = Store::open(disk, pool.clone(), options.map_cache_bytes)?;
        // What recovery verifies in fresh slots must not be in a cache only.
        let (data, _) = store.place(PhysSlot(0));
        disk.run(Op::Sync { file: data })?;
        let mut replay = Replay::new(&store, pool.clone());
        let (mut wal, end) = Wal::recover(disk, pool.clone(), log.ring, log.start, &mut replay)?;
        wal.set_flushing(disk.flushes(log.ring.file));
        let replayed = replay.finish(end.is_suspect())?;
        let volumes = settle_store(&mut store, replayed.replicas)?;
        let damaged = wal.is_damaged();
        let mut shelf = Self {
            pool,
            options,
            limits: Limits::default(),
            round: Round::new(log.start),
            wal,
            store,
            replicas: Replicas::default(),
            nodes: super::index::Nodes::default(),
            intake: Intake {
                placed_upto: replayed.last_entry,
                entries_since_cut: end.entries,
                damaged,
                ..Intake::default()
            },
            counts: Counts::default(),
            cache: PayloadCache::default(),
            fresh: super::slab::Slab::default(),
            reads: Reads::default(),
            statuses: super::slab::Slab::default(),
            space: Space::default(),
            full: Full::default(),
            carry: Carry::default(),
            new_log: super::new_log::NewLog::default(),
            giving_back: super::give_back::GivingBack::default(),
            controls: Controls::default(),
            answers: Answers::default(),
            store_events: Vec::new(),
            ops: IoQueue::new(),
            spare_bufs: Vec::new(),
            copies: super::copy::Copies::default(),
            fills: super::fill::Fills::default(),
            memo_since_ms: None,
            time: Time::default(),
            clients: super::clients::Clients::default(),
            failed: None,
        };
        shelf.set_limits();
        let mut records = 0;
        for volume in volumes {
            records += shelf.adopt(volume)?;
        }
        for (entry, slot) in replayed.held {
            // One that a map or a record names since, or twice, is not ours to
            // free: a piece of a round frees slots that the log still names.
            if shelf.store.mark_used(slot) {
                shelf.space.hold(entry, slot);
            }
        }
        shelf.store.set_growth_min(shelf.options.spare.step_slots);
        shelf.store.find_holes(disk);
        let report = RecoveryReport {
            records,
            wal_bytes: end.log_bytes,
            end: end.to_string(),
            suspect: end.is_suspect(),
        };
        Ok((shelf, report))
    }

    /// Sets the limits that follow the log's ring.
    pub(super) fn set_limits(&mut self) {
        let ring = self.wal.ring();
        self.limits.ring_capacity = ring_capacity(ring.config);
        let most = match ring.indexed {
            true => self.limits.ring_capacity,
            false => ring.config.ring_bytes() / RING_PER_UNAPPLIED,
        };
        self.limits.unapplied_max = self.options.unapplied_bytes_max.min(most);
    }

    /// Takes a replica over as replay has left it; the number of its records.
    fn adopt(&mut self, found: FoundReplica) -> Result<u64, ShelfError> {
        let state = found.state;
        let mut log = VolumeLog::new(
            state.applied,
            state.applied_epoch,
            state.promised,
            state.epochs,
            state.blocks,
        );
        let mut records = found.records;
        let mut end = None;
        'records: for (lsn, record) in &records {
            let LogOp::Fresh { slots, .. } = &record.op else { continue };
            for (at, slot) in slots.iter().enumerate() {
                if self.store.mark_used(PhysSlot(*slot)) {
                    continue;
                }
                if !self.intake.damaged {
                    return Err(ShelfError::Damaged(format!(
                        "the log of volume {} names slot {slot}, which is in use",
                        state.volume
                    )));
                }
                // A damaged log may lack that the record was dropped, and its slots were
                // given to another. What is committed is never dropped, so all that this
                // takes away is not known to be.
                let Some(logged) = record.logged else { unreachable!("it was found in the log") };
                for slot in &slots[..at] {
                    self.space.hold(logged.entry, PhysSlot(*slot));
                }
                end = Some(*lsn);
                break 'records;
            }
        }
        if let Some(end) = end {
            records.split_off(&end);
        }
        for record in records.into_values() {
            log.step(super::log::Step::Push(record));
        }
        log.recovered(found.committed);
        let volume = Replica {
            suspect: state.suspect || state.map_lost,
            map_lost: state.map_lost,
            encrypted: state.encrypted,
            floored: !state.suspect,
            fetched: state.fetched,
            memo: state.memo,
            ..Replica::new(state.volume, state.replica, state.history, log, true)
        };
        let at = self.replicas.add(volume);
        // Taken out and put back, since indexing needs the whole shelf.
        let (mut lsn, mut count) = (state.applied, 0);
        loop {
            lsn = lsn.next();
            let Some(volume) = self.replicas.get_mut(at) else { break };
            let settled = lsn <= volume.log.settled();
            let Some(record) = volume.log.record_mut(lsn) else { break };
            let charge = record.op.charge();
            self.counts.unapplied += charge;
            self.counts.active += u64::from(volume.share.unapplied == 0);
            volume.share.unapplied += charge;
            if settled {
                self.counts.settled += charge;
                volume.share.settled += charge;
            } else {
                self.counts.carry += carry_charge(record);
            }
            let op = std::mem::replace(&mut record.op, LogOp::EpochStart);
            self.index_record(at, lsn, &op);
            if let Some(volume) = self.replicas.get_mut(at)
                && let Some(record) = volume.log.record_mut(lsn)
            {
                record.op = op;
            }
            count += 1;
        }
        Ok(count)
    }
}

/// What an empty ring takes, as [`Wal::free_bytes`] counts: a segment is kept
/// back, and each may lose the rest that its last record does not fit.
fn ring_capacity(config: holdfast_wal::Config) -> u64 {
    let lost = (BLOCK_BYTES + holdfast_types::RECORD_BYTES_MAX) as u64;
    let kept_back = config.segment();
    (u64::from(config.segments) * (config.segment() - lost)).saturating_sub(kept_back)
}

/// A replica as far as replay has come.
#[derive(Debug)]
struct FoundReplica {
    state: VolumeState,
    records: BTreeMap<Lsn, LogRecord>,
    committed: Lsn,
    /// The store does not have it.
    is_new: bool,
    deleted: bool,
}

/// Reads the log's entries.
struct Replay<'a> {
    store: &'a Store,
    pool: BufPool,
    replicas: HashMap<ReplicaId, FoundReplica>,
    /// Named by entries, but neither in the store nor created: deleted since, or else damage.
    strangers: HashSet<ReplicaId>,
    deleted: HashSet<ReplicaId>,
    /// Fresh slots of records that are no longer in any log.
    held: Vec<(EntryId, PhysSlot)>,
    last_entry: EntryId,
    /// The first entry that makes no sense.
    fault: Option<String>,
}

/// What replay found.
struct Replayed {
    replicas: Vec<FoundReplica>,
    held: Vec<(EntryId, PhysSlot)>,
    last_entry: EntryId,
}

impl<'a> Replay<'a> {
    fn new(store: &'a Store, pool: BufPool) -> Self {
        let replica = |state: &VolumeState| {
            let replica = FoundReplica {
                state: state.clone(),
                records: BTreeMap::new(),
                committed: state.applied,
                is_new: false,
                deleted: false,
            };
            (state.replica, replica)
        };
        Self {
            replicas: store.volumes().map(replica).collect(),
            store,
            pool,
            strangers: HashSet::new(),
            deleted: HashSet::new(),
            held: Vec::new(),
            last_entry: EntryId::ZERO,
            fault: None,
        }
    }

    fn take(&mut self, entry: &RecoveredEntry<'_>) -> Result<(), String> {
        let meta = Meta::decode(entry.meta).map_err(|error| error.to_string())?;
        let Some(replica) = self.replicas.get_mut(&meta.replica) else {
            self.take_stranger(entry, meta);
            return Ok(());
        };
        match meta.body {
            Body::Record { lsn, epoch, committed, op } => {
                replica.committed = replica.committed.max(committed);
                if lsn <= replica.state.applied {
                    return Ok(());
                }
                let logged = Some(Logged { entry: entry.id, payload_at: Some(entry.payload_at) });
                match replica.records.get_mut(&lsn) {
                    Some(held) if held.epoch == epoch => held.logged = logged,
                    Some(held) => {
                        return Err(format!(
                            "volume {} has two records {lsn}, of epochs {} and {epoch}",
                            replica.state.volume, held.epoch
                        ));
                    }
                    None => {
                        let is_stamped = !meta.stamps.is_empty();
                        let op = log_op(op, entry, &meta.stamps)?;
                        if op.stores_data() && is_stamped != replica.state.encrypted {
                            return Err(format!("record {lsn} is not encrypted as its volume is"));
                        }
                        replica.records.insert(lsn, LogRecord { epoch, op, logged });
                    }
                }
            }
            Body::Promise { epoch } => replica.state.promised = replica.state.promised.max(epoch),
            Body::Truncate { epoch, last } => {
                replica.state.promised = replica.state.promised.max(epoch);
                let dropped = replica.records.split_off(&last.next());
                self.hold_all(entry.id, dropped);
            }
            Body::Note { committed } => replica.committed = replica.committed.max(committed),
            Body::Create { .. } => {}
            Body::History { epoch, history } => {
                replica.state.promised = replica.state.promised.max(epoch);
                replica.state.history = history;
            }
            Body::Delete { .. } => {
                replica.deleted = true;
                let dropped = std::mem::take(&mut replica.records);
                self.hold_all(entry.id, dropped);
            }
        }
        Ok(())
    }

    fn take_stranger(&mut self, entry: &RecoveredEntry<'_>, meta: Meta) {
        match meta.body {
            Body::Create { volume, history, blocks, encrypted } => {
                let replica = meta.replica;
                let new = super::NewVolume { volume, replica, history, blocks, encrypted };
                let found = FoundReplica {
                    state: blank_state(&new),
                    records: BTreeMap::new(),
                    committed: Lsn::ZERO,
                    is_new: true,
                    deleted: false,
                };
                self.replicas.insert(replica, found);
            }
            Body::Delete { .. } => {
                self.deleted.insert(meta.replica);
            }
            Body::Record { op, .. } => {
                self.strangers.insert(meta.replica);
                if let MetaOp::Fresh { slots, .. } = op {
                    self.held.extend(slots.iter().map(|slot| (entry.id, PhysSlot(*slot))));
                }
            }
            Body::Promise { .. }
            | Body::Truncate { .. }
            | Body::Note { .. }
            | Body::History { .. } => {
                self.strangers.insert(meta.replica);
            }
        }
    }

    fn hold_all(&mut self, entry: EntryId, records: BTreeMap<Lsn, LogRecord>) {
        for record in records.into_values() {
            if let LogOp::Fresh { slots, .. } = record.op {
                self.held.extend(slots.iter().map(|slot| (entry, PhysSlot(*slot))));
            }
        }
    }

    fn finish(self, suspect: bool) -> Result<Replayed, ShelfError> {
        if let Some(fault) = self.fault {
            return Err(ShelfError::Damaged(fault));
        }
        // A log that was cut short by damage may lack the deletion.
        if let Some(stranger) = self.strangers.difference(&self.deleted).next()
            && !suspect
        {
            return Err(ShelfError::Damaged(format!(
                "the log has entries of replica {stranger}, which is not here"
            )));
        }
        let mut replicas: Vec<_> = self.replicas.into_values().collect();
        // In the same order at every start.
        replicas.sort_by_key(|replica| replica.state.volume);
        for replica in &mut replicas {
            replica.state.suspect |= suspect;
            let mut next = replica.state.applied.next();
            let mut epoch = replica.state.applied_epoch;
            // Where a truncation was lost, what it dropped would follow what the
            // store has of a later epoch.
            let gap = replica.records.iter().find(|(lsn, record)| {
                let fits = **lsn == next && record.epoch >= epoch;
                (next, epoch) = (next.next(), record.epoch);
                !fits
            });
            if let Some((gap, _)) = gap {
                let gap = *gap;
                if !suspect {
                    return Err(ShelfError::Damaged(format!(
                        "the log of volume {} lacks what is before record {gap}",
                        replica.state.volume
                    )));
                }
                replica.records.split_off(&gap);
            }
        }
        Ok(Replayed { replicas, held: self.held, last_entry: self.last_entry })
    }

    /// Whether the fresh slots of a record hold what it says.
    fn verify_fresh(
        &self,
        disk: &mut dyn Disk,
        slots: &FreshSlots,
        crcs: &[u32],
    ) -> Result<bool, DiskError> {
        for (slot, crcs) in slots.iter().zip(crcs.chunks(SLOT_BLOCKS)) {
            // The growth that made it was lost, and with it what was written there.
            if !self.store.has_slot(PhysSlot(*slot)) {
                return Ok(false);
            }
            let (file, offset) = self.store.place(PhysSlot(*slot));
            let buf = self.pool.alloc(SLOT_BYTES);
            let read = match disk.run(Op::Read { file, offset, buf })? {
                OpResult::Read(read) => read,
                other => unreachable!("a read ended as {other:?}"),
            };
            let blocks = read.chunks_exact(BLOCK_BYTES);
            if blocks.zip(crcs).any(|(block, crc)| block_crc(block) != *crc) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Visitor for Replay<'_> {
    fn verify(
        &mut self,
        disk: &mut dyn Disk,
        entry: &RecoveredEntry<'_>,
    ) -> Result<bool, DiskError> {
        let Ok(meta) = Meta::decode(entry.meta) else { return Ok(true) };
        match meta.body {
            Body::Record { op: MetaOp::Fresh { slots, .. }, .. } => {
                self.verify_fresh(disk, &slots, entry.crcs)
            }
            _ => Ok(true),
        }
    }

    fn entry(&mut self, entry: &RecoveredEntry<'_>) {
        self.last_entry = entry.id;
        if self.fault.is_none()
            && let Err(fault) = self.take(entry)
        {
            self.fault = Some(format!("log entry at {}: {fault}", entry.frame));
        }
    }
}

/// Brings the store's list of replicas up to what the log says; the live ones.
fn settle_store(
    store: &mut Store,
    found: Vec<FoundReplica>,
) -> Result<Vec<FoundReplica>, ShelfError> {
    let (gone, live): (Vec<_>, Vec<_>) = found.into_iter().partition(|replica| replica.deleted);
    for replica in gone.iter().filter(|replica| !replica.is_new) {
        store.remove_volume(replica.state.volume);
    }
    for replica in live.iter().filter(|replica| replica.is_new) {
        if !store.add_volume(VolumeState { epochs: Vec::new(), ..replica.state.clone() }) {
            return Err(ShelfError::Damaged(format!(
                "the log creates volume {}, which is here already",
                replica.state.volume
            )));
        }
    }
    Ok(live)
}

fn log_op(op: MetaOp, entry: &RecoveredEntry<'_>, stamps: &Stamps) -> Result<LogOp, String> {
    let crcs = || entry.crcs.iter().copied().collect::<BlockCrcs>().with_stamps(stamps.clone());
    let fits = |blocks: u64| {
        if entry.crcs.len() as u64 == blocks {
            Ok(())
        } else {
            Err(format!("{} checksums for {blocks} blocks", entry.crcs.len()))
        }
    };
    Ok(match op {
        MetaOp::Write { range } => {
            fits(range.count)?;
            if u64::from(entry.payload_bytes) != range.bytes() {
                return Err(format!("{} bytes for {} blocks", entry.payload_bytes, range.count));
            }
            LogOp::Write { range, crcs: crcs(), payload: None }
        }
        MetaOp::Fresh { range, slots } => {
            fits(range.count)?;
            LogOp::Fresh { range, crcs: crcs(), slots, payload: None, writing: None }
        }
        MetaOp::Discard { range } => LogOp::Discard { range },
        MetaOp::EpochStart => LogOp::EpochStart,
        MetaOp::Resize { blocks } => LogOp::Resize { blocks },
    })
}

impl From<StoreError> for ShelfError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NotFormatted => Self::NotFormatted,
            StoreError::AlreadyFormatted => Self::AlreadyFormatted,
            StoreError::Foreign(what) => Self::Foreign(what),
            StoreError::Occupied { held, fingerprint } => Self::Occupied { held, fingerprint },
            StoreError::Options(what) => Self::Options(what),
            StoreError::NewerFormat { found, supported } => Self::NewerFormat { found, supported },
            StoreError::Damaged(what) => Self::Damaged(what),
            StoreError::LogAway(_) => Self::LogAway(error.to_string()),
            StoreError::TooSmall { available, needed } => Self::TooSmall { available, needed },
            StoreError::Disk(error) => Self::Disk(error),
            StoreError::Io { context, source } => Self::Io { context, source },
        }
    }
}

impl From<RecoverError> for ShelfError {
    fn from(error: RecoverError) -> Self {
        match error {
            RecoverError::Disk(error) => Self::Disk(error),
            RecoverError::NewerFormat { found, supported, .. } => {
                Self::NewerFormat { found, supported }
            }
            RecoverError::NoRoom => Self::Damaged(error.to_string()),
        }
    }
}
