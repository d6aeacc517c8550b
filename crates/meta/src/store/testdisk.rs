//! A simulated device that captures crash images during and after changes. Unsynced writes are
//! kept, lost or torn.

use super::{MetaStore, fill};
use crate::raft::{
    Entry, LeaderId, LogId, RaftId, ReplicatedState, SnapshotData, SnapshotMeta, snapshot,
};
use crate::store::StateMachine;
use holdfast_types::NodeId;
use openraft::storage::RaftStateMachine as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use redb::{BackendError, Database, StorageBackend};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

pub(super) const NODE: NodeId = NodeId::from_u128(1);
/// The device's unit of atomic writes.
const SECTOR: usize = 512;

/// A file on a device that loses what was not synced.
#[derive(Debug)]
pub(super) struct Device {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The crash images that were captured during operations, since the test last took them.
    pub(super) seen: Vec<Vec<u8>>,
    random: ChaCha8Rng,
}

impl Device {
    /// Returns the image after a power cut now, with a random part of the unsynced writes.
    pub(super) fn cut(&mut self) -> Vec<u8> {
        let mut left = self.durable.clone();
        let all_or_some = self.random.random_range(0..3);
        for (at, bytes) in &self.unsynced {
            for (i, piece) in bytes.chunks(SECTOR).enumerate() {
                let at = at + i * SECTOR;
                let kept = match all_or_some {
                    0 => false,
                    1 => true,
                    _ => self.random.random(),
                };
                if kept {
                    left.resize(left.len().max(at + piece.len()), 0);
                    left[at..at + piece.len()].copy_from_slice(piece);
                }
            }
        }
        // An unsynced change of the file's length may or may not survive.
        if all_or_some == 1 {
            left.resize(self.live.len(), 0);
        }
        left
    }
}

#[derive(Clone, Debug)]
pub(super) struct Disk(pub(super) Arc<Mutex<Device>>);

impl Disk {
    pub(super) fn new(image: Vec<u8>, seed: u64) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed);
        let device =
            Device { live: image.clone(), durable: image, unsynced: vec![], seen: vec![], random };
        Self(Arc::new(Mutex::new(device)))
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().unwrap().live.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let device = self.0.lock().unwrap();
        let at = offset as usize;
        out.copy_from_slice(&device.live[at..at + out.len()]);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.0.lock().unwrap().live.resize(len as usize, 0);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut device = self.0.lock().unwrap();
        let cut = device.cut();
        device.seen.push(cut);
        device.durable = device.live.clone();
        device.unsynced.clear();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut device = self.0.lock().unwrap();
        let at = offset as usize;
        device.live[at..at + data.len()].copy_from_slice(data);
        device.unsynced.push((at, data.to_vec()));
        let cut = device.cut();
        if device.random.random_range(0..8) == 0 {
            device.seen.push(cut);
        }
        Ok(())
    }
}

/// The store on `disk`.
pub(super) fn open(disk: Disk) -> MetaStore {
    let db = Database::builder().create_with_backend(disk).unwrap();
    MetaStore::over(PathBuf::from("simulated"), db, NODE).unwrap()
}

/// A new store on `disk`.
pub(super) fn create(disk: Disk) -> MetaStore {
    let db = Database::builder().create_with_backend(disk).unwrap();
    fill(&db, NODE).unwrap();
    MetaStore::over(PathBuf::from("simulated"), db, NODE).unwrap()
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: RaftId(NODE) }, index }
}

/// Installs an empty state as of `at`.
pub(super) async fn install(machine: &mut StateMachine, id: &str, at: LogId) {
    let state = ReplicatedState { last: Some(at), ..ReplicatedState::default() };
    let data = SnapshotData { id: id.to_owned(), bytes: snapshot::encode(&state) };
    let meta = SnapshotMeta { last_log_id: state.last, last_membership: state.membership };
    machine.install_snapshot(&meta, data).await.unwrap();
}

/// Applies entries for which no proposer waits.
pub(super) async fn apply(machine: &mut StateMachine, entries: impl Iterator<Item = Entry> + Send) {
    let entries = futures_util::stream::iter(entries.map(|entry| Ok((entry, None))));
    machine.apply(entries).await.unwrap();
}
