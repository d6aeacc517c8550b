//! The single stored snapshot, which is never replaced by an older one. A restart needs it and the
//! log that follows, so its coverage limits what the log may purge.
//!
//! openraft builds snapshots concurrently, so an old build may finish after a newer snapshot was
//! installed. It may also purge the log up to a snapshot that is still being installed. This module
//! makes both races safe.

use super::{LOG, MetaStore, SINGLETONS, StoreError, get_bytes, insert_all, key, value};
use crate::raft::repr::{EntryRepr, LogIdRepr};
use crate::raft::{LogId, ReplicatedState, snapshot};
use parking_lot::Mutex;
use redb::{Durability, ReadableTable as _, WriteTransaction};
use std::sync::Arc;
use tokio::sync::watch;

/// The last entry that the stored snapshot covers, or the error that prevents storing snapshots.
pub(crate) type RaftSnapshotCoverage = Result<Option<LogId>, StoreError>;

/// A snapshot as it is stored.
pub(super) struct StoredRaftSnapshot<T> {
    pub(super) id: String,
    pub(super) bytes: Vec<u8>,
    /// The value that the caller decoded from the bytes.
    pub(super) decoded: T,
}

/// A shared handle on the stored snapshot.
#[derive(Clone)]
pub(super) struct RaftSnapshotStore {
    store: MetaStore,
    /// Serialises writes, so that the coverage cannot change between a comparison and its write.
    writing: Arc<Mutex<()>>,
    coverage: Arc<watch::Sender<RaftSnapshotCoverage>>,
}

impl RaftSnapshotStore {
    /// Returns the handle, and the state in the stored snapshot.
    pub(super) fn load(store: MetaStore) -> Result<(Self, ReplicatedState), StoreError> {
        let state =
            read(&store, snapshot::decode)?.map(|stored| stored.decoded).unwrap_or_default();
        let reach = Arc::new(watch::Sender::new(Ok(state.last)));
        Ok((Self { store, writing: Arc::default(), coverage: reach }, state))
    }

    /// Subscribes to the coverage. The channel closes when the last clone is dropped.
    pub(super) fn coverage(&self) -> watch::Receiver<RaftSnapshotCoverage> {
        self.coverage.subscribe()
    }

    /// The stored snapshot, with its last log entry and its membership.
    pub(super) fn current(
        &self,
    ) -> Result<Option<StoredRaftSnapshot<snapshot::Position>>, StoreError> {
        read(&self.store, snapshot::position)
    }

    /// Keeps a snapshot that was built here, unless a newer one was installed meanwhile. Durable on
    /// return: only then may the log that it covers be purged.
    pub(super) fn keep(&self, id: &str, bytes: &[u8], at: Option<LogId>) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let held = self.coverage.borrow().clone()?;
        if held.is_some() && at <= held {
            return Ok(());
        }
        self.write(id, bytes, at, |_| Ok(()))
    }

    /// Stores a leader's snapshot and purges the log up to it in one transaction. A restart could
    /// not use a log that ends or diverges before the snapshot's last entry.
    pub(super) fn install(
        &self,
        id: &str,
        bytes: &[u8],
        at: Option<LogId>,
    ) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        self.write(id, bytes, at, |txn| {
            let Some(at) = at else { return Ok(()) };
            let new = value::encode(&LogIdRepr::from(at));
            let mut one = txn.open_table(SINGLETONS)?;
            // The skipped entries may have deleted keys, so an erasure is scheduled.
            one.insert(key::UNERASED, value::encode(&at.index).as_slice())?;
            let purged = one.insert(key::PURGED, new.as_slice())?.map(|old| old.value().to_vec());
            let mut log = txn.open_table(LOG)?;
            // Later entries are kept only if the log matches the snapshot's last entry.
            let same = |held: &[u8]| value::decode(held).is_ok_and(|e: EntryRepr| e.id() == at);
            let follows = log.get(at.index)?.is_some_and(|held| same(held.value()));
            let follows = follows || purged.is_some_and(|old| old == new);
            log.retain(|index, _| follows && index > at.index)?;
            Ok(())
        })
    }

    fn write(
        &self,
        id: &str,
        bytes: &[u8],
        at: Option<LogId>,
        and: impl Fn(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), StoreError> {
        let values =
            [(key::SNAPSHOT_ID, value::encode(&id)), (key::SNAPSHOT, value::encode(&bytes))];
        let written = self.store.write(Durability::Immediate, |txn| {
            insert_all(txn, &values)?;
            and(txn)
        });
        let reach = written.clone().map(|()| at);
        self.coverage.send_modify(|held| *held = reach);
        written
    }
}

/// Reads the snapshot's id and bytes in one transaction.
fn read<T>(
    store: &MetaStore,
    decode: fn(&[u8]) -> Result<T, snapshot::DecodeError>,
) -> Result<Option<StoredRaftSnapshot<T>>, StoreError> {
    let raw = store
        .read(|txn| Ok((get_bytes(txn, key::SNAPSHOT_ID)?, get_bytes(txn, key::SNAPSHOT)?)))?;
    let (Some(id), Some(bytes)) = raw else { return Ok(None) };
    let damaged =
        |cause: &dyn std::error::Error| store.error(format!("{}: {cause}", key::SNAPSHOT));
    let id: String = value::decode(&id).map_err(|error| damaged(&error))?;
    let bytes: Vec<u8> = value::decode(&bytes).map_err(|error| damaged(&error))?;
    let decoded = decode(&bytes).map_err(|error| damaged(&error))?;
    Ok(Some(StoredRaftSnapshot { id, bytes, decoded }))
}
