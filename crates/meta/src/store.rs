//! A node's persistent group state in one redb file: the log, vote, snapshot and cluster id.
//!
//! Every change is one transaction and is durable when the call returns (I8), except for the commit
//! index, which is a hint. A write waits for free space if necessary, and an I/O failure makes the
//! store switch to a new file. `docs/format/meta.md` describes the format.

mod database;
mod erase;
mod error;
mod file;
mod log;
mod machine;
mod raft_snapshots;
mod reset;
mod value;
mod verify;

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod power_cut_tests;
#[cfg(test)]
mod testdisk;
#[cfg(test)]
mod tests;

pub(crate) use error::StoreError;
pub(crate) use file::FreeSpaceGate;
pub(crate) use log::LogStore;
pub(crate) use machine::{StateMachine, as_snapshot};
pub(crate) use reset::ReplayedState;

use crate::MetaError;
use crate::raft::{LogId, repr::LogIdRepr};
use database::{CACHE_BYTES, DatabaseHandle};
use error::DatabaseError;
use holdfast_io::crashsafe;
use holdfast_io::waits::{Dependency, Wait};
use holdfast_types::NodeId;
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition,
    WriteTransaction,
};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The file's name in its directory.
const FILE: &str = "meta.redb";
/// Version of everything in the file.
const FORMAT: u32 = 1;

/// Entries by index.
const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");
/// The single values, under the names in [`key`].
const SINGLETONS: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("one");

/// Names in [`SINGLETONS`].
pub(crate) mod key {
    /// The header: the format version, the owning node and the store id.
    pub(crate) const FORMAT: &str = "form";
    /// The Raft vote.
    pub(crate) const VOTE: &str = "vote";
    /// The last log id that is known to be committed. It may lag.
    pub(crate) const COMMITTED: &str = "committed";
    /// The last log id that was purged.
    pub(crate) const PURGED: &str = "purged";
    /// Name of the snapshot.
    pub(crate) const SNAPSHOT_ID: &str = "snapshot-id";
    /// The snapshot.
    pub(crate) const SNAPSHOT: &str = "snapshot";
    /// The cluster that this node belongs to, or has asked to join.
    pub(crate) const CLUSTER: &str = "cluster";
    /// The cluster's initial membership, if this node knows it.
    pub(crate) const FOUNDING: &str = "founding";
    /// What this node promised and accepted while the cluster was formed.
    pub(crate) const BALLOT: &str = "ballot";
    /// The incarnation of this node's group. It may be absent if the group was never recovered.
    pub(crate) const INCARNATION: &str = "lineage";
    /// A newer incarnation, which this node joins at its next start.
    pub(crate) const LATER: &str = "later";
    /// Addresses at which to look for members while the log lists none.
    pub(crate) const CONTACTS: &str = "contacts";
    /// The log index up to which the file may still hold deleted keys.
    pub(crate) const UNERASED: &str = "unerased";
}

#[derive(Serialize, Deserialize)]
struct StoreHeader {
    version: u32,
    node: NodeId,
    store_id: StoreId,
}

/// A random id that distinguishes a store from an earlier, lost store of the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StoreId(pub(crate) u128);

/// A shared handle on the open store.
#[derive(Clone)]
pub(crate) struct MetaStore {
    path: PathBuf,
    store_id: StoreId,
    database: DatabaseHandle,
}

impl MetaStore {
    /// The Unix time at which the store in `dir` was last written, if it exists.
    pub(crate) fn written_ms(dir: &Path) -> Option<u64> {
        let written = dir.join(FILE).metadata().ok()?.modified().ok()?;
        written.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
    }

    /// Opens the store in `dir`, creating the directory and the store if necessary.
    pub(crate) fn open(dir: &Path, node: NodeId) -> Result<Self, MetaError> {
        let path = dir.join(FILE);
        let fail = |cause: DatabaseError| match cause.is_damage() {
            true => MetaError::Damaged { path: path.clone(), cause: cause.to_string() },
            false => StoreError::new(&path, cause).into(),
        };
        crashsafe::create_dir(dir).map_err(|error| fail(error.into()))?;
        if !path.exists() {
            create(dir, &path, |db| fill(db, node)).map_err(fail)?;
        }
        verify::trusted_pages(&path).map_err(fail)?;
        let gate = FreeSpaceGate::default();
        let mut db = database::open(&path, &gate).map_err(fail)?;
        // By itself, redb verifies its pages only after a crash.
        db.check_integrity().map_err(DatabaseError::Open).map_err(fail)?;
        let store = Self::of(path.clone(), DatabaseHandle::new(db, Some(path), gate), node)?;
        store.space_gate().allow_waiting(true);
        Ok(store)
    }

    /// The gate at which writes wait for free space.
    pub(crate) fn space_gate(&self) -> &FreeSpaceGate {
        &self.database.space_gate
    }

    /// Why the store is currently unwritable, if it is.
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

    /// A store whose file is not replaced after a failure.
    #[cfg(test)]
    fn over(path: PathBuf, db: Database, node: NodeId) -> Result<Self, MetaError> {
        Self::of(path, DatabaseHandle::new(db, None, FreeSpaceGate::default()), node)
    }

    /// Wraps an open database, after checking its owner and format version.
    fn of(path: PathBuf, held: DatabaseHandle, node: NodeId) -> Result<Self, MetaError> {
        let mut store = Self { path, store_id: StoreId(0), database: held };
        match store.get::<StoreHeader>(key::FORMAT)? {
            Some(StoreHeader { version: FORMAT, node: held, store_id }) if held == node => {
                store.store_id = store_id;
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
            None => Err(store.error("the file is not a metadata store").into()),
        }
    }

    /// See [`DatabaseHandle::restore`].
    pub(crate) fn restore(&self) -> Result<bool, StoreError> {
        self.database.restore().map_err(|cause| self.error(cause))
    }

    pub(crate) fn store_id(&self) -> StoreId {
        self.store_id
    }

    /// Closes the file once the operations in progress have ended. Writes that wait for free space
    /// fail, and so does every later call.
    pub(crate) fn close(&self) {
        self.database.close();
    }

    /// Runs `work` on a blocking thread.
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

    /// Reads the value under a name from [`key`].
    pub(crate) fn get<T: serde::de::DeserializeOwned>(
        &self,
        key: &'static str,
    ) -> Result<Option<T>, StoreError> {
        let bytes = self.read(|txn| get_bytes(txn, key))?;
        let decode = |bytes: Vec<u8>| value::decode(&bytes);
        bytes.map(decode).transpose().map_err(|cause| self.error(format!("{key}: {cause}")))
    }

    /// Durably stores a value under a name from [`key`].
    pub(crate) fn put<T: serde::Serialize>(
        &self,
        key: &'static str,
        value: &T,
    ) -> Result<(), StoreError> {
        let values = [(key, value::encode(value))];
        self.write(Durability::Immediate, |txn| insert_all(txn, &values))
    }

    /// Reads the log id under a name from [`key`].
    fn log_id(&self, key: &'static str) -> Result<Option<LogId>, StoreError> {
        Ok(self.get::<LogIdRepr>(key)?.map(Into::into))
    }

    fn read<T>(
        &self,
        work: impl Fn(&redb::ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StoreError> {
        let _wait = Wait::begin(Dependency::MetadataStore, self.path.display());
        self.database.with(|db| work(&db.begin_read()?)).map_err(|cause| self.error(cause))
    }

    /// Runs one transaction, which is durable on return with [`Durability::Immediate`]. `work` must
    /// be idempotent, because it may be retried after its first attempt took effect.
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
        let _wait = Wait::begin(Dependency::MetadataStore, self.path.display());
        self.database.with(write).map_err(|cause| self.error(cause))
    }

    /// The error for a gap between the snapshot and the log that no member could fill.
    pub(crate) fn log_gap_error(&self, cause: impl Display) -> StoreError {
        self.error(format!(
            "there is a gap between its snapshot and its log, and no other member could provide a \
             newer snapshot ({cause}); restart this node when another member runs this release"
        ))
    }

    fn error(&self, cause: impl Display) -> StoreError {
        StoreError::new(&self.path, cause)
    }
}

/// The encoded value under a name from [`key`].
fn get_bytes(txn: &redb::ReadTransaction, key: &str) -> Result<Option<Vec<u8>>, redb::Error> {
    Ok(txn.open_table(SINGLETONS)?.get(key)?.map(|value| value.value().to_vec()))
}

/// Stores encoded values under their names from [`key`].
fn insert_all(txn: &WriteTransaction, values: &[(&str, Vec<u8>)]) -> Result<(), redb::Error> {
    let mut table = txn.open_table(SINGLETONS)?;
    Ok(values.iter().try_for_each(|(key, bytes)| table.insert(key, bytes.as_slice()).map(drop))?)
}

/// Builds the file under a temporary name and renames it, so that a crash never leaves a partial
/// store.
fn create(
    dir: &Path,
    path: &Path,
    fill: impl FnOnce(&Database) -> Result<(), redb::Error>,
) -> Result<(), DatabaseError> {
    publish(&prepare(dir, fill)?, dir, path)
}

fn prepare(
    dir: &Path,
    fill: impl FnOnce(&Database) -> Result<(), redb::Error>,
) -> Result<PathBuf, DatabaseError> {
    let new = dir.join(format!("{FILE}{}", crashsafe::TEMPORARY_SUFFIX));
    // 1. Remove any incomplete file that a crash has left.
    crashsafe::remove(&new)?;
    // 2. Make the file complete and durable before it gets its final name.
    let made = Database::builder().set_cache_size(CACHE_BYTES).create(&new);
    let made = made.map_err(redb::Error::from).and_then(|db| fill(&db));
    // A partial file would only waste space on a disk that may be full.
    made.inspect_err(|_| drop(crashsafe::remove(&new)))?;
    Ok(new)
}

fn publish(new: &Path, dir: &Path, path: &Path) -> Result<(), DatabaseError> {
    // 3. Rename the file. 4. Make the rename durable.
    std::fs::rename(new, path)?;
    Ok(crashsafe::sync_dir(dir)?)
}

/// Creates the tables and the header of a new store.
fn fill(db: &Database, node: NodeId) -> Result<(), redb::Error> {
    let store_id = StoreId(uuid::Uuid::new_v4().as_u128());
    let header = value::encode(&StoreHeader { version: FORMAT, node, store_id });
    let txn = db.begin_write()?;
    txn.open_table(LOG)?;
    txn.open_table(SINGLETONS)?.insert(key::FORMAT, header.as_slice())?;
    txn.commit()?;
    Ok(())
}
