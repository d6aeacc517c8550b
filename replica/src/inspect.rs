//! Read-only offline tools that report the contents of a stopped node's disks and check their
//! consistency.

use crate::{
    FsckOptions, FsckReport, PhysSlot, StoreError,
    disk_store::{EntryBody, EntryMeta, MetaOp},
    store::{SlotStore, fsck},
};
use holdfast_io::{BufPool, Disk};
use holdfast_types::{BlockNo, Lsn, ReplicaId, StripeId};
use holdfast_wal::{Dump, RecoverError};
use std::collections::{BTreeMap, BTreeSet};

/// Buffers for reading a log with read-ahead.
const POOL_BYTES: usize = 16 << 20;

/// Why a disk cannot be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The slot store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The WAL cannot be read.
    #[error(transparent)]
    Log(#[from] RecoverError),
}

/// The result of checking a disk offline.
#[derive(Debug)]
pub struct Inspection {
    /// The result of checking the slot store.
    pub store: FsckReport,
    /// Frames from the last checkpoint to the log's end.
    pub log_frames: u64,
    /// The number of entries in those frames.
    pub log_entries: u64,
    /// A human-readable explanation of where and why the log ends.
    pub log_end: String,
    /// Whether the log ends below its durable mark, and so has lost entries.
    pub suspect: bool,
}

impl Inspection {
    /// Whether the store is consistent and the log is undamaged.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.store.faults.is_empty() && !self.suspect
    }
}

/// Name of the file that a stopped disk's log is in.
pub fn log_file(disk: &mut dyn Disk) -> Result<String, InspectError> {
    Ok(SlotStore::log_file(disk)?)
}

/// Reads a stopped disk's log from its last checkpoint on.
pub fn read_log(disk: &mut dyn Disk) -> Result<Dump, InspectError> {
    let info = SlotStore::log_info(disk)?;
    Ok(holdfast_wal::dump(disk, &BufPool::new(POOL_BYTES), info.ring, info.start)?)
}

/// Checks a stopped disk. `deep` reads all data too.
pub fn inspect(disk: &mut dyn Disk, deep: bool) -> Result<Inspection, InspectError> {
    let log = read_log(disk)?;
    let names = fsck(disk, &FsckOptions::default())?;
    let volumes = names.volumes.iter().map(|v| (v.replica, v.stripe)).collect();
    let live = LogOwnedData::of(&log, volumes);
    let store = if deep {
        let skip = |stripe: StripeId, block: BlockNo| live.blocks.contains(&(stripe, block));
        fsck(disk, &FsckOptions { deep, skip: &skip, external: &live.slots })?
    } else {
        fsck(disk, &FsckOptions { external: &live.slots, ..FsckOptions::default() })?
    };
    Ok(Inspection {
        store,
        log_frames: log.frames.len() as u64,
        log_entries: log.frames.iter().map(|frame| frame.entries.len() as u64).sum(),
        log_end: format!("{} at {}; durable mark {}", log.finding, log.end, log.mark),
        suspect: log.mark > log.end,
    })
}

/// The data that the log's records account for: blocks that an apply pass may have begun to
/// overwrite, and slots that only the log refers to.
#[derive(Default)]
struct LogOwnedData {
    blocks: BTreeSet<(StripeId, BlockNo)>,
    slots: Vec<PhysSlot>,
}

impl LogOwnedData {
    fn of(log: &Dump, mut volumes: BTreeMap<ReplicaId, StripeId>) -> Self {
        let mut live = Self::default();
        let entries = || log.frames.iter().flat_map(|frame| &frame.entries);
        let metas = || entries().filter_map(|entry| EntryMeta::decode(&entry.meta).ok());
        // An apply pass writes only records that the log marks as committed. A deleted replica's
        // blocks are left as they were, so all its records count.
        let mut committed: BTreeMap<ReplicaId, Lsn> = BTreeMap::new();
        for EntryMeta { replica, body, .. } in metas() {
            let upto = match body {
                EntryBody::Record { committed, .. } | EntryBody::Note { committed } => committed,
                EntryBody::Delete { .. } => Lsn::new(u64::MAX),
                _ => continue,
            };
            let known = committed.entry(replica).or_default();
            *known = upto.max(*known);
        }
        for EntryMeta { replica, body, .. } in metas() {
            match body {
                EntryBody::Create { stripe, .. } => {
                    volumes.insert(replica, stripe);
                }
                EntryBody::Record { lsn, op: MetaOp::Write { range }, .. } => {
                    let known = committed.get(&replica).is_some_and(|known| lsn <= *known);
                    let Some(stripe) = volumes.get(&replica).filter(|_| known) else { continue };
                    let blocks = range.start.get()..range.end().get();
                    live.blocks.extend(blocks.map(|block| (*stripe, BlockNo::new(block))));
                }
                EntryBody::Record { op: MetaOp::Fresh { slots, .. }, .. } => {
                    live.slots.extend(slots.iter().map(|slot| PhysSlot(*slot)));
                }
                _ => {}
            }
        }
        live
    }
}
