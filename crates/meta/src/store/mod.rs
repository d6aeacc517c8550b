//! What a node keeps of the group: log, vote, snapshot, and which cluster it is in. One redb file.
//!
//! Every change is one transaction and durable when the call returns (I8), except the mark of
//! what is committed, which is a hint. One that finds no room waits for it; after one that fails the store goes on
//! in a new file. The bytes are described in `docs/format/meta.md`.

mod database;
mod erase;
mod file;
mod log;
mod machine;
mod reset;
mod snapshots;
mod value;

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod power_cut_tests;
#[cfg(test)]
mod testdisk;
#[cfg(test)]
mod tests;

pub(crate) use log::LogStore;
pub(crate) use machine::StateMachine;
pub(crate) use reset::ReplayedState;

use crate::MetaError;
use database::{CACHE_BYTES, DatabaseHandle};
use file::FreeSpaceGate;
use holdfast_io::crashsafe;
use holdfast_types::NodeId;
use redb::{Database, Durability, ReadableDatabase as _, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file's name in its directory.
const FILE: &str = "meta.redb";
/// Version of everything in the file.
const FORMAT: u32 = 1;

/// Entries by index.
const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");
/// Everything of which there is one, by the names in [`key`].
const SINGLETONS: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("one");

/// Names in [`SINGLETONS`].
pub(crate) mod key {
    /// Version of the file, whose it is, and its incarnation.
    pub(crate) const FORMAT: &str = "form";
    /// The Raft vote.
    pub(crate) const VOTE: &str = "vote";
    /// All up to this log id is known to be committed; may be behind.
    pub(crate) const COMMITTED: &str = "committed";
    /// All up to this log id is no longer in the log.
    pub(crate) const PURGED: &str = "purged";
    /// Name of the snapshot.
    pub(crate) const SNAPSHOT_ID: &str = "snapshot-id";
    /// The snapshot.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// The cluster that this node is part of, or has asked to be.
    pub(crate) const CLUSTER: &str = "cluster";
    /// With whom the cluster began, if this node took part.
    pub(crate) const FOUNDING: &str = "founding";
    /// What this node promised and accepted while the cluster was formed.
    pub(crate) const BALLOT: &str = "ballot";
    /// Which group of the cluster this node takes part in, if that was ever recovered.
    pub(crate) const INCARNATION: &str = "lineage";
    /// A group that has taken the place of this one; the next start begins anew in it.
    pub(crate) const LATER: &str = "later";
    /// Where members may be found, while the log lists none.
    pub(crate) const CONTACTS: &str = "contacts";
    /// Up to this index there were keys that are deleted, and may still be in the file.
    pub(crate) const UNERASED: &str = "unerased";
}

/// Why the store could not do it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}: {cause}", path.display())]
pub(crate) struct StoreError {
    path: PathBuf,
    cause: String,
}

impl From<StoreError> for MetaError {
    fn from(error: StoreError) -> Self {
        Self::Store { path: error.path, cause: error.cause }
    }
}

/// What a store says of itself.
#[derive(Serialize, Deserialize)]
struct StoreHeader {
    version: u32,
    node: NodeId,
    store_id: StoreId,
}

/// Drawn when a store is made: tells it from another one that the same node had and lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StoreId(pub(crate) u128);

/// The open file. Clones are the same one.
#[derive(Clone)]
pub(crate) struct MetaStore {
    path: PathBuf,
    store_id: StoreId,
    database: DatabaseHandle,
}

impl MetaStore {
    /// Opens the store in `dir`, or makes both.
    pub(crate) fn open(dir: &Path, node: NodeId) -> Result<Self, MetaError> {
        let path = dir.join(FILE);
        let fail = |cause: String| MetaError::Store { path: path.clone(), cause };
        crashsafe::create_dir(dir).map_err(|error| fail(error.to_string()))?;
        if !path.exists() {
            create(dir, &path, |db| fill(db, node)).map_err(fail)?;
        }
        let room = FreeSpaceGate::default();
        let db = database::open(&path, &room).map_err(fail)?;
        let store = Self::of(path.clone(), DatabaseHandle::new(db, Some(path), room), node)?;
        store.space_gate().allow_waiting(true);
        Ok(store)
    }

    /// Whether there is room for what is to be written.
    pub(crate) fn space_gate(&self) -> &FreeSpaceGate {
        &self.database.space_gate
    }

    /// Why it cannot be written at the moment, if so.
    pub(crate) fn fault(&self) -> Option<String> {
        let full = self.database.space_gate.blocked_for().map(|since| {
            format!(
                "its metadata store has been out of space for {} s; free space in the data directory",
                since.as_secs()
            )
        });
        full.or_else(|| {
            let (since, cause) = self.database.fault()?;
            let since = since.as_secs();
            Some(format!("its metadata store has been unwritable for {since} s: {cause}"))
        })
    }

    /// A store that stays as it is when it fails.
    #[cfg(test)]
    fn over(path: PathBuf, db: Database, node: NodeId) -> Result<Self, MetaError> {
        Self::of(path, DatabaseHandle::new(db, None, FreeSpaceGate::default()), node)
    }

    /// The store in `held`, if it is this node's and of a form that is understood.
    fn of(path: PathBuf, held: DatabaseHandle, node: NodeId) -> Result<Self, MetaError> {
        let mut store = Self { path, store_id: StoreId(0), database: held };
        match store.get::<StoreHeader>(key::FORMAT)? {
            Some(StoreHeader { version: FORMAT, node: held, store_id: incarnation })
                if held == node =>
            {
                store.store_id = incarnation;
                Ok(store)
            }
            Some(StoreHeader { version: FORMAT, node: held, .. }) => {
                Err(MetaError::OtherNode { path: store.path, held })
            }
            Some(StoreHeader { version, .. }) => {
                let cause = format!(
                    "its format version is {version}, expected {FORMAT}; use the release that wrote it"
                );
                Err(store.error(cause).into())
            }
            None => Err(store.error("the file is not a metadata store".to_owned()).into()),
        }
    }

    /// See [`DatabaseHandle::restore`].
    pub(crate) fn restore(&self) -> Result<bool, StoreError> {
        self.database.restore().map_err(|cause| self.error(cause))
    }

    /// Which of this node's stores it is.
    pub(crate) fn store_id(&self) -> StoreId {
        self.store_id
    }

    /// Closes the file when what is under way is done, or has failed for want of room. Every later
    /// call fails.
    pub(crate) fn close(&self) {
        self.database.close();
    }

    /// Runs `work` where it may block.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let store = self.clone();
        match tokio::task::spawn_blocking(move || work(&store)).await {
            Ok(result) => result,
            Err(error) => Err(self.error(format!("the write was aborted: {error}"))),
        }
    }

    /// The value of one of [`key`]'s names.
    pub(crate) fn get<T: serde::de::DeserializeOwned>(
        &self,
        key: &'static str,
    ) -> Result<Option<T>, StoreError> {
        let bytes = self.get_bytes(key)?;
        let decode = |bytes: Vec<u8>| value::decode(&bytes);
        bytes.map(decode).transpose().map_err(|cause| self.error(format!("{key}: {cause}")))
    }

    /// Sets one of [`key`]'s names, durably.
    pub(crate) fn put<T: serde::Serialize>(
        &self,
        key: &'static str,
        value: &T,
    ) -> Result<(), StoreError> {
        let bytes = value::encode(value);
        self.write(Durability::Immediate, |txn| {
            txn.open_table(SINGLETONS)?.insert(key, bytes.as_slice())?;
            Ok(())
        })
    }

    fn get_bytes(&self, key: &'static str) -> Result<Option<Vec<u8>>, StoreError> {
        self.read(|txn| {
            let table = txn.open_table(SINGLETONS)?;
            Ok(table.get(key)?.map(|value| value.value().to_vec()))
        })
    }

    fn read<T>(
        &self,
        work: impl Fn(&redb::ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        self.database.with(|db| work(&db.begin_read()?)).map_err(|cause| self.error(cause))
    }

    /// One transaction. With [`Durability::Immediate`] it is on stable storage on return. `work` may be
    /// done twice, and what it did the first time may be there.
    fn write<T>(
        &self,
        durability: Durability,
        work: impl Fn(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        let write = |db: &Database| {
            let mut txn = db.begin_write()?;
            txn.set_durability(durability).map_err(redb::Error::from)?;
            let done = work(&txn)?;
            txn.commit()?;
            Ok(done)
        };
        self.database.with(write).map_err(|cause| self.error(cause))
    }

    /// Its log begins behind its snapshot, and nobody has what is between.
    pub(crate) fn log_gap_error(&self, cause: &str) -> StoreError {
        self.error(format!(
            "there is a gap between its snapshot and its log, and no other member could provide a \
             newer snapshot ({cause}); restart this node when another member runs this release"
        ))
    }

    fn error(&self, cause: String) -> StoreError {
        StoreError { path: self.path.clone(), cause }
    }
}

/// Makes the file under another name, so that a crash never leaves half a store under its own.
fn create(
    dir: &Path,
    path: &Path,
    fill: impl FnOnce(&Database) -> Result<(), redb::Error>,
) -> Result<(), String> {
    publish(&prepare(dir, fill)?, dir, path)
}

fn prepare(
    dir: &Path,
    fill: impl FnOnce(&Database) -> Result<(), redb::Error>,
) -> Result<PathBuf, String> {
    let new = dir.join(format!("{FILE}{}", crashsafe::TEMPORARY_SUFFIX));
    // 1. What a crash left here was never completed.
    crashsafe::remove(&new).map_err(|error| error.to_string())?;
    // 2. Whole and durable before any name that readers know leads to it.
    let made = Database::builder().set_cache_size(CACHE_BYTES).create(&new);
    let made = made.map_err(redb::Error::from).and_then(|db| fill(&db));
    // Half a file would only take the room that is lacking.
    made.inspect_err(|_| drop(crashsafe::remove(&new))).map_err(|error| error.to_string())?;
    Ok(new)
}

fn publish(new: &Path, dir: &Path, path: &Path) -> Result<(), String> {
    // 3. Its name; 4. durable.
    std::fs::rename(new, path).map_err(|error| error.to_string())?;
    crashsafe::sync_dir(dir).map_err(|error| error.to_string())
}

/// What every store has from the beginning on.
fn fill(db: &Database, node: NodeId) -> Result<(), redb::Error> {
    let incarnation = StoreId(uuid::Uuid::new_v4().as_u128());
    let form = value::encode(&StoreHeader { version: FORMAT, node, store_id: incarnation });
    let txn = db.begin_write()?;
    txn.open_table(LOG)?;
    txn.open_table(SINGLETONS)?.insert(key::FORMAT, form.as_slice())?;
    txn.commit()?;
    Ok(())
}
