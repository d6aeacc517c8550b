//! The stored snapshot. There is one, it never becomes an older one, and the log learns from here
//! how far it reaches: what a restart begins with is this snapshot and the log behind it.
//!
//! openraft builds snapshots beside everything else, so one that was begun early may be ready after
//! a newer one was installed. And it has the log purged up to a snapshot that is still being
//! installed. Both orders are put right here, whatever the two tasks do.

use super::{LOG, MetaStore, SINGLETONS, StoreError, key, value};
use crate::raft::repr::{EntryRepr, LogIdRepr};
use crate::raft::{LogId, ReplicatedState, snapshot};
use redb::{Durability, ReadableTable as _, WriteTransaction};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

/// How far the stored snapshot reaches; or why none can be stored any more.
pub(crate) type SnapshotCoverage = Result<Option<LogId>, StoreError>;

/// A snapshot as it is stored.
pub(super) struct StoredSnapshot<T> {
    /// Its name.
    pub(super) id: String,
    pub(super) bytes: Vec<u8>,
    /// What the caller had decoded from the bytes.
    pub(super) decoded: T,
}

/// The store's snapshot. Clones are the same one.
#[derive(Clone)]
pub(super) struct SnapshotStore {
    store: MetaStore,
    /// Held while one is written: what is compared is still so when the write is done.
    writing: Arc<Mutex<()>>,
    coverage: Arc<watch::Sender<SnapshotCoverage>>,
}

impl SnapshotStore {
    /// The store's snapshots, and the state in the present one.
    pub(super) fn load(store: MetaStore) -> Result<(Self, ReplicatedState), StoreError> {
        let state =
            read(&store, snapshot::decode)?.map(|stored| stored.decoded).unwrap_or_default();
        let reach = Arc::new(watch::Sender::new(Ok(state.last)));
        Ok((Self { store, writing: Arc::default(), coverage: reach }, state))
    }

    /// Follows how far the stored one reaches. Ends with the last clone.
    pub(super) fn coverage(&self) -> watch::Receiver<SnapshotCoverage> {
        self.coverage.subscribe()
    }

    /// The stored snapshot, with its last log entry and its membership.
    pub(super) fn current(&self) -> Result<Option<StoredSnapshot<snapshot::Position>>, StoreError> {
        read(&self.store, snapshot::position)
    }

    /// Keeps a snapshot that was built here, unless a newer one was installed meanwhile. Durable on
    /// return: only then may the log that it covers be purged.
    pub(super) fn keep(&self, id: &str, bytes: &[u8], at: Option<LogId>) -> Result<(), StoreError> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let held = self.coverage.borrow().clone()?;
        if held.is_some() && at <= held {
            return Ok(());
        }
        self.write(id, bytes, at, |_| Ok(()))
    }

    /// Keeps a leader's snapshot in place of all that the log has up to there, in one step: a log that
    /// ends, or differs, before the snapshot begins would be no log to start from.
    pub(super) fn install(
        &self,
        id: &str,
        bytes: &[u8],
        at: Option<LogId>,
    ) -> Result<(), StoreError> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        self.write(id, bytes, at, |txn| {
            let Some(at) = at else { return Ok(()) };
            let new = value::encode(&LogIdRepr::from(at));
            let mut one = txn.open_table(SINGLETONS)?;
            // Nobody knows what was deleted by the entries that this node never sees.
            one.insert(key::UNERASED, value::encode(&at.index).as_slice())?;
            let purged = one.insert(key::PURGED, new.as_slice())?.map(|old| old.value().to_vec());
            let mut log = txn.open_table(LOG)?;
            // What comes behind stays only if it follows the very entry that the snapshot ends with.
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
        let (id, bytes) = (value::encode(&id), value::encode(&bytes));
        let written = self.store.write(Durability::Immediate, |txn| {
            let mut one = txn.open_table(SINGLETONS)?;
            one.insert(key::SNAPSHOT_ID, id.as_slice())?;
            one.insert(key::SNAPSHOT, bytes.as_slice())?;
            drop(one);
            and(txn)
        });
        let reach = written.clone().map(|()| at);
        self.coverage.send_modify(|held| *held = reach);
        written
    }
}

/// Name and bytes are read as of one moment.
fn read<T>(
    store: &MetaStore,
    decode: fn(&[u8]) -> Result<T, snapshot::DecodeError>,
) -> Result<Option<StoredSnapshot<T>>, StoreError> {
    let raw = store.read(|txn| {
        let one = txn.open_table(SINGLETONS)?;
        let get = |key| one.get(key).map(|held| held.map(|held| held.value().to_vec()));
        Ok((get(key::SNAPSHOT_ID)?, get(key::SNAPSHOT)?))
    })?;
    let (Some(id), Some(bytes)) = raw else { return Ok(None) };
    let damaged = |cause| store.error(format!("{}: {cause}", key::SNAPSHOT));
    let id: String = value::decode(&id).map_err(damaged)?;
    let bytes: Vec<u8> = value::decode(&bytes).map_err(damaged)?;
    let decoded = decode(&bytes).map_err(|error| damaged(error.to_string()))?;
    Ok(Some(StoredSnapshot { id, bytes, decoded }))
}
