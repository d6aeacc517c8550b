//! Recovery when a disk is opened. The WAL entries after the store's checkpoint are replayed
//! (`replay`) into the index only. No payload is cached and nothing is applied, so the disk can
//! serve as soon as the WAL has been read once.

use crate::disk_store::{
    DiskStore, DiskStoreOptions, RecoveryReport,
    apply::log_migration::LogMigration,
    apply::pass::ApplyPass,
    control::PendingControlOps,
    read::requests::ClientQueries,
    rebuild::tasks::PeerTasks,
    replay::{FoundReplica, Replay},
    snapshot::tasks::SnapshotTasks,
    state::{
        clock::TickClock,
        health::DiskStoreHealth,
        journal::Journal,
        log::{LogTransition, ReplicaLog},
        output::OutputQueues,
        record::LogOp,
        replica::Replica,
        replicas::ReplicaTable,
        storage::Storage,
        wal_queue::WalQueue,
    },
};
use crate::store::{PhysSlot, SlotStore, StoreError, VolumeState};
use holdfast_io::{BufPool, Disk, Op};
use holdfast_wal::{RecoverError, Wal};

impl DiskStore {
    pub(crate) fn open_disk(
        disk: &mut dyn Disk,
        pool: BufPool,
        options: DiskStoreOptions,
    ) -> Result<(Self, RecoveryReport), StoreError> {
        let (mut store, log) = SlotStore::open(disk, pool.clone(), options.map_cache_bytes)?;
        // Sync first, so that recovery does not verify fresh-slot data that is only in a cache.
        let (data, _) = store.location(PhysSlot(0));
        disk.run(Op::Sync { file: data })?;
        let mut replay = Replay::new(&store, &log, pool.clone());
        let (mut wal, end) = Wal::recover(disk, pool.clone(), log.ring, log.start, &mut replay)?;
        wal.set_flushing(disk.flushes(log.ring.file));
        let replayed = replay.finish(end.is_suspect())?;
        let volumes = sync_replica_list(&mut store, replayed.replicas)?;
        let damaged = wal.is_damaged();
        let mut replicas = ReplicaTable::new(options.payload_cache_bytes);
        let mut storage = Storage::new(store, options.spare);
        let mut records = 0;
        for found in volumes {
            let replica = replica_of(found, &mut storage, damaged)?;
            records += replicas.adopt(replica, &mut storage);
        }
        // The slot of a dropped record may have been punched since. Holding it would later make it
        // free without backing space.
        storage.store.find_holes(disk);
        for (entry, slot) in replayed.held {
            // A slot that a map or a record has since claimed, or that is listed twice, must not be
            // freed here. A batch of an apply pass frees slots that the WAL still refers to.
            if storage.store.mark_used(slot) {
                storage.space.hold(entry, slot);
            }
        }
        storage.store.set_growth_min(options.spare.step_slots);
        let report = RecoveryReport {
            records,
            wal_bytes: end.log_bytes,
            end: end.to_string(),
            suspect: end.is_suspect(),
        };
        let wal_queue = WalQueue::after_recovery(replayed.last_entry, end.entries);
        let disk_store = Self {
            replicas,
            journal: Journal::new(wal, wal_queue, replayed.cut_points, options.unapplied_bytes_max),
            storage,
            apply_pass: ApplyPass::new(log.start, options.payload_cache_bytes),
            log_migration: LogMigration::default(),
            controls: PendingControlOps::default(),
            readers: ClientQueries::default(),
            peers: PeerTasks::new(options.slots_bytes_max),
            snapshots: SnapshotTasks::default(),
            reviewed_backlog: 0,
            scheduler: Default::default(),
            clock: TickClock::default(),
            health: DiskStoreHealth::new(damaged),
            out: OutputQueues::new(pool),
        };
        Ok((disk_store, report))
    }
}

/// Builds a replica from its replayed state, and marks its records' fresh slots as used.
fn replica_of(
    found: FoundReplica,
    storage: &mut Storage,
    damaged: bool,
) -> Result<Replica, StoreError> {
    let state = found.state;
    let mut log = ReplicaLog::new(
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
            if storage.store.mark_used(PhysSlot(*slot)) {
                continue;
            }
            if !damaged {
                return Err(StoreError::Damaged(format!(
                    "the log of volume {} names slot {slot}, which is in use",
                    state.stripe
                )));
            }
            // A damaged WAL may have lost the entry that dropped this record, after which its slots
            // were reused. Committed records are never dropped, so cutting the log here removes
            // nothing that is known to be committed.
            let Some(logged) = record.logged else {
                unreachable!("a recovered record has a log position")
            };
            for slot in &slots[..at] {
                storage.space.hold(logged.entry, PhysSlot(*slot));
            }
            end = Some(*lsn);
            break 'records;
        }
    }
    if let Some(end) = end {
        records.split_off(&end);
    }
    for record in records.into_values() {
        log.step(LogTransition::Push(record));
    }
    log.recovered(found.committed);
    Ok(Replica {
        suspect: state.suspect || state.map_lost,
        map_lost: state.map_lost,
        encrypted: state.encrypted,
        floored: !state.suspect,
        fetched: state.fetched,
        skips_to: Some(storage.store.since(state.stripe))
            .filter(|it| *it > state.applied)
            .unwrap_or_default(),
        torn: state.torn,
        replica_label: state.replica_label,
        ..Replica::new(state.stripe, state.replica, state.history, log, true)
    })
}

/// Applies the replayed creations and deletions to the store, and returns the surviving replicas.
fn sync_replica_list(
    store: &mut SlotStore,
    found: Vec<FoundReplica>,
) -> Result<Vec<FoundReplica>, StoreError> {
    let (gone, live): (Vec<_>, Vec<_>) = found.into_iter().partition(|replica| replica.deleted);
    for replica in gone.iter().filter(|replica| !replica.is_new) {
        store.remove_volume(replica.state.stripe);
    }
    for replica in live.iter().filter(|replica| replica.is_new) {
        if !store.add_volume(VolumeState { epochs: Vec::new(), ..replica.state.clone() }) {
            return Err(StoreError::Damaged(format!(
                "the log creates volume {}, which is here already",
                replica.state.stripe
            )));
        }
    }
    Ok(live)
}

impl From<RecoverError> for StoreError {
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
