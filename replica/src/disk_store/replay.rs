//! Replays WAL entries on top of the store's checkpoint when a disk is opened.
//!
//! The store may be *newer* than the start of the WAL, because a checkpoint captures the state at
//! the time it began while the WAL starts at the preceding cut. Replay is therefore idempotent:
//! records at or below the applied LSN are skipped, promises only increase, a truncation drops what
//! is above it at that point in the WAL, and creating an existing replica or deleting a missing one
//! does nothing.

use crate::disk_store::{
    NewVolume, StoreError,
    control::blank_state,
    meta::{EntryBody, EntryMeta, EntryMetaError, FreshSlots, MetaOp},
    state::cut_points::{CutPoint, CutPoints},
    state::record::{LogOp, LogRecord, WalLocation},
};
use crate::store::{LogInfo, PhysSlot, SlotStore, Torn, VolumeState};
use holdfast_io::{BufPool, Disk, DiskError, Op, OpResult};
use holdfast_types::{
    BLOCK_BYTES, Epoch, Lsn, ReplicaId, SLOT_BLOCKS, SLOT_BYTES, StripeId, block_crc,
};
use holdfast_wal::{EntryId, RecoveredEntry, RingConfig, Visitor};
use holdfast_wire::{BlockAuths, BlockCrcs};
use std::collections::{BTreeMap, HashMap, HashSet};

/// Why an intact log entry cannot be replayed.
#[derive(Debug, thiserror::Error)]
enum BadEntry {
    #[error(transparent)]
    Meta(#[from] EntryMetaError),
    #[error("volume {0} has two records {1}, of epochs {2} and {3}")]
    Conflict(StripeId, Lsn, Epoch, Epoch),
    #[error("the encryption of record {0} does not match its volume")]
    Encryption(Lsn),
    #[error("{0} checksums for {1} blocks")]
    Checksums(usize, u64),
    #[error("{0} bytes for {1} blocks")]
    Length(u32, u64),
}

/// The state of a replica during replay.
#[derive(Debug)]
pub(crate) struct FoundReplica {
    pub(crate) state: VolumeState,
    pub(crate) records: BTreeMap<Lsn, LogRecord>,
    pub(crate) committed: Lsn,
    /// Whether the replica was created in the WAL and is not yet in the store.
    pub(crate) is_new: bool,
    pub(crate) deleted: bool,
}

/// The WAL visitor that rebuilds the replicas' logs.
pub(crate) struct Replay<'a> {
    store: &'a SlotStore,
    pool: BufPool,
    replicas: HashMap<ReplicaId, FoundReplica>,
    /// Replicas that entries refer to but that are neither in the store nor created in the WAL.
    /// Unless a later entry deletes them, this indicates damage.
    unknown_replicas: HashSet<ReplicaId>,
    deleted: HashSet<ReplicaId>,
    /// Fresh slots of records that are no longer in any log.
    held: Vec<(EntryId, PhysSlot)>,
    last_entry: EntryId,
    config: RingConfig,
    cut_points: CutPoints,
    /// A description of the first invalid entry.
    fault: Option<String>,
}

/// What replay found.
pub(crate) struct Replayed {
    pub(crate) replicas: Vec<FoundReplica>,
    pub(crate) held: Vec<(EntryId, PhysSlot)>,
    pub(crate) last_entry: EntryId,
    pub(crate) cut_points: CutPoints,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(store: &'a SlotStore, log: &LogInfo, pool: BufPool) -> Self {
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
            unknown_replicas: HashSet::new(),
            deleted: HashSet::new(),
            held: Vec::new(),
            last_entry: EntryId::ZERO,
            config: log.ring.config,
            cut_points: CutPoints::new(log.ring.config, log.start.position),
            fault: None,
        }
    }

    fn take(&mut self, entry: &RecoveredEntry<'_>) -> Result<(), BadEntry> {
        let meta = EntryMeta::decode(entry.meta)?;
        let Some(replica) = self.replicas.get_mut(&meta.replica) else {
            self.take_unknown_replica(entry, meta);
            return Ok(());
        };
        match meta.body {
            EntryBody::Record { lsn, epoch, committed, op } => {
                replica.committed = replica.committed.max(committed);
                if lsn <= replica.state.applied {
                    return Ok(());
                }
                let logged =
                    Some(WalLocation { entry: entry.id, payload_at: Some(entry.payload_at) });
                match replica.records.get_mut(&lsn) {
                    Some(held) if held.epoch == epoch => held.logged = logged,
                    Some(held) => {
                        return Err(BadEntry::Conflict(
                            replica.state.stripe,
                            lsn,
                            held.epoch,
                            epoch,
                        ));
                    }
                    None => {
                        let has_auth = !meta.auth.is_empty();
                        let op = log_op(op, entry, &meta.auth)?;
                        if op.stores_data() && has_auth != replica.state.encrypted {
                            return Err(BadEntry::Encryption(lsn));
                        }
                        replica.records.insert(lsn, LogRecord { epoch, op, logged });
                    }
                }
            }
            EntryBody::Promise { epoch } => {
                replica.state.promised = replica.state.promised.max(epoch)
            }
            EntryBody::Truncate { epoch, last } => {
                replica.state.promised = replica.state.promised.max(epoch);
                let dropped = replica.records.split_off(&last.next());
                self.hold_all(entry.id, dropped);
            }
            EntryBody::Note { committed } => replica.committed = replica.committed.max(committed),
            EntryBody::Create { .. } => {}
            EntryBody::History { epoch, history } => {
                replica.state.promised = replica.state.promised.max(epoch);
                (replica.state.history, replica.state.torn) = (history, Torn::No);
            }
            EntryBody::Delete { .. } => {
                replica.deleted = true;
                let dropped = std::mem::take(&mut replica.records);
                self.hold_all(entry.id, dropped);
            }
        }
        Ok(())
    }

    fn take_unknown_replica(&mut self, entry: &RecoveredEntry<'_>, meta: EntryMeta) {
        match meta.body {
            EntryBody::Create { stripe, history, blocks, encrypted } => {
                let replica = meta.replica;
                let new = NewVolume { stripe, replica, history, blocks, encrypted };
                let found = FoundReplica {
                    state: blank_state(&new),
                    records: BTreeMap::new(),
                    committed: Lsn::ZERO,
                    is_new: true,
                    deleted: false,
                };
                self.replicas.insert(replica, found);
            }
            EntryBody::Delete { .. } => {
                self.deleted.insert(meta.replica);
            }
            EntryBody::Record { op, .. } => {
                self.unknown_replicas.insert(meta.replica);
                if let MetaOp::Fresh { slots, .. } = op {
                    self.held.extend(slots.iter().map(|slot| (entry.id, PhysSlot(*slot))));
                }
            }
            EntryBody::Promise { .. }
            | EntryBody::Truncate { .. }
            | EntryBody::Note { .. }
            | EntryBody::History { .. } => {
                self.unknown_replicas.insert(meta.replica);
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

    pub(crate) fn finish(self, suspect: bool) -> Result<Replayed, StoreError> {
        if let Some(fault) = self.fault {
            return Err(StoreError::Damaged(fault));
        }
        // Tolerate entries of unknown replicas only in a damaged log, which may have lost their
        // deletion entry.
        if let Some(unknown) = self.unknown_replicas.difference(&self.deleted).next()
            && !suspect
        {
            return Err(StoreError::Damaged(format!(
                "the log has entries of replica {unknown}, which is not on this disk"
            )));
        }
        let mut replicas: Vec<_> = self.replicas.into_values().collect();
        // Sort so that the order is the same at every start.
        replicas.sort_by_key(|replica| replica.state.stripe);
        for replica in &mut replicas {
            replica.state.suspect |= suspect;
            let mut next = replica.state.applied.next();
            let mut epoch = replica.state.applied_epoch;
            // If a truncation entry was lost, the records that it dropped may follow applied
            // records of a later epoch. A decreasing epoch therefore counts as a gap too.
            let gap = replica.records.iter().find(|(lsn, record)| {
                let fits = **lsn == next && record.epoch >= epoch;
                (next, epoch) = (next.next(), record.epoch);
                !fits
            });
            if let Some((gap, _)) = gap {
                let gap = *gap;
                if !suspect {
                    return Err(StoreError::Damaged(format!(
                        "the log of volume {} has a gap before record {gap}",
                        replica.state.stripe
                    )));
                }
                replica.records.split_off(&gap);
            }
        }
        Ok(Replayed {
            replicas,
            held: self.held,
            last_entry: self.last_entry,
            cut_points: self.cut_points,
        })
    }

    /// Whether a record's fresh slots match its block checksums.
    fn verify_fresh(
        &self,
        disk: &mut dyn Disk,
        slots: &FreshSlots,
        crcs: &[u32],
    ) -> Result<bool, DiskError> {
        for (slot, crcs) in slots.iter().zip(crcs.chunks(SLOT_BLOCKS)) {
            // The file growth that created the slot was lost, and the slot's data with it.
            if !self.store.has_slot(PhysSlot(*slot)) {
                return Ok(false);
            }
            let (file, offset) = self.store.location(PhysSlot(*slot));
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
        let Ok(meta) = EntryMeta::decode(entry.meta) else { return Ok(true) };
        match meta.body {
            EntryBody::Record { op: MetaOp::Fresh { slots, .. }, .. } => {
                self.verify_fresh(disk, &slots, entry.crcs)
            }
            _ => Ok(true),
        }
    }

    fn entry(&mut self, entry: &RecoveredEntry<'_>) {
        let upto = std::mem::replace(&mut self.last_entry, entry.id);
        if self.cut_points.is_due(entry.frame) {
            self.cut_points
                .add(self.config, CutPoint { start: entry.start, upto, entries: upto.0 });
        }
        if self.fault.is_none()
            && let Err(fault) = self.take(entry)
        {
            self.fault = Some(format!("log entry at {}: {fault}", entry.frame));
        }
    }
}

fn log_op(op: MetaOp, entry: &RecoveredEntry<'_>, auths: &BlockAuths) -> Result<LogOp, BadEntry> {
    let crcs = || entry.crcs.iter().copied().collect::<BlockCrcs>().with_auth(auths.clone());
    let fits = |blocks: u64| {
        if entry.crcs.len() as u64 == blocks {
            Ok(())
        } else {
            Err(BadEntry::Checksums(entry.crcs.len(), blocks))
        }
    };
    Ok(match op {
        MetaOp::Write { range } => {
            fits(range.count)?;
            if u64::from(entry.payload_bytes) != range.bytes() {
                return Err(BadEntry::Length(entry.payload_bytes, range.count));
            }
            LogOp::Write { range, crcs: crcs(), payload: None }
        }
        MetaOp::Fresh { range, slots } => {
            fits(range.count)?;
            LogOp::Fresh { range, crcs: crcs(), slots, payload: None, writing: None }
        }
        MetaOp::Discard { range } => LogOp::Discard { range },
        MetaOp::Snapshot(op) => LogOp::Snapshot(op),
        MetaOp::EpochStart => LogOp::EpochStart,
        MetaOp::Resize { blocks } => LogOp::Resize { blocks },
    })
}
