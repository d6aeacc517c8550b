//! Maps large ranges of a volume without using disk space. It appends writes of zeroes to a stopped
//! replica, as an engine would, on a disk that stores them as holes. The result is an ordinary
//! replica with consistent maps, checksums and log.

use super::sparse::SparseDisk;
use holdfast_io::{Buf, BufPool, Disk, IoQueue};
use holdfast_replica::{DiskStore, DiskStoreOptions, Event, SpareSpace, Tag};
use holdfast_tests::{Error, Result};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, Epoch, Generation, HistoryId, Lsn, NodeId, RECORD_BLOCKS_MAX,
    RECORD_BYTES_MAX, SLOT_BLOCKS, VolumeId, block_crc,
};
use holdfast_wire::{Append, BlockCrcs, Fence, Record, RecordOp, StreamSession};
use std::path::Path;

/// Cache and log limits for the offline disk store.
fn options() -> DiskStoreOptions {
    DiskStoreOptions {
        unapplied_bytes_max: 256 << 20,
        payload_cache_bytes: 64 << 20,
        map_cache_bytes: 64 << 20,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    }
}
/// The buffer pool's size, for log frames and map pages in flight.
const POOL_BYTES: usize = 64 << 20;
/// The number of records in one append, which is a small fraction of any log.
const BATCH_RECORDS: usize = 32;
const STREAM: StreamSession = StreamSession(1);

/// Writes zeroes to the replica of `volume` on the disk at `root`, in its last engine's epoch, and
/// applies them. `areas` are byte offsets and lengths, in multiples of the largest record. Returns
/// the last LSN, which must be the same on every replica.
pub(super) fn fill(root: &Path, volume: VolumeId, areas: &[(u64, u64)]) -> Result<Lsn> {
    let mut filler = Filler::open(root, volume)?;
    let record = RECORD_BYTES_MAX as u64;
    let all =
        areas.iter().flat_map(|(first, bytes)| (*first..first + bytes).step_by(RECORD_BYTES_MAX));
    let mut starts = all.map(|first| first / record).peekable();
    while starts.peek().is_some() {
        let some: Vec<u64> = starts.by_ref().take(BATCH_RECORDS).collect();
        filler.write(&some)?;
    }
    filler.finish()
}

/// A minimal engine for one replica. It commits each record when that replica acknowledges it.
struct Filler {
    disk: SparseDisk,
    disk_store: DiskStore,
    queue: IoQueue,
    events: Vec<Event>,
    volume: VolumeId,
    history: HistoryId,
    epoch: Epoch,
    last: Lsn,
    durable: Lsn,
    /// The checksums of a maximum-size record of zeroes.
    crcs: BlockCrcs,
}

impl Filler {
    fn open(root: &Path, volume: VolumeId) -> Result<Filler> {
        let mut disk = SparseDisk::open(root).map_err(Error::io("open a stopped disk"))?;
        let opened = DiskStore::open(&mut disk, BufPool::new(POOL_BYTES), options());
        let (disk_store, _) = opened.map_err(|error| Error::Server(error.to_string()))?;
        let report = disk_store.volume_report(volume.first_stripe());
        let report = report.ok_or_else(|| Error::Server(format!("no replica of {volume}")))?;
        let (epoch, last) = (report.promised, report.last_lsn);
        if report.epochs.last().is_none_or(|span| span.epoch != epoch) {
            return Err(Error::Server(format!("epoch {epoch} of {volume} has not begun")));
        }
        let crc = block_crc(&[0; BLOCK_BYTES]);
        let crcs = BlockCrcs::from_elem(crc, RECORD_BLOCKS_MAX);
        let history = report.history;
        let mut filler = Filler {
            disk,
            disk_store,
            queue: IoQueue::new(),
            events: Vec::new(),
            volume,
            history,
            epoch,
            last,
            durable: last,
            crcs,
        };
        let fence = Fence {
            stripe: volume.first_stripe(),
            history,
            epoch,
            node: NodeId::from_u128(1),
            encrypted: false,
        };
        filler.disk_store.fence(Tag(0), &fence);
        while !filler.turn()?.iter().any(|event| matches!(event, Event::Promised { .. })) {}
        Ok(filler)
    }

    /// Appends one record of zeroes at each position, given in units of the largest record.
    fn write(&mut self, positions: &[u64]) -> Result<()> {
        let slots = (positions.len() * RECORD_BLOCKS_MAX / SLOT_BLOCKS) as u64;
        let bytes = (positions.len() * RECORD_BYTES_MAX) as u64;
        // The payload bypasses the log only if twice the needed slots are free.
        let has_space = |disk_store: &DiskStore| {
            let credits = disk_store.credits();
            credits.slots >= 2 * slots && credits.wal_bytes >= bytes
        };
        while !has_space(&self.disk_store) {
            if self.disk_store.is_drained() {
                let credits = self.disk_store.credits();
                return Err(Error::Server(format!("the disk lacks space: {credits:?}")));
            }
            self.disk_store.drain();
            self.turn()?;
        }
        let prev_lsn = self.last;
        let records = positions.iter().map(|position| {
            self.last = self.last.next();
            let first = BlockNo::new(position * RECORD_BLOCKS_MAX as u64);
            let range = BlockRange::new(first, RECORD_BLOCKS_MAX as u64);
            let data = Buf::zeroes(RECORD_BYTES_MAX);
            let op = RecordOp::Write { range, data, crcs: self.crcs.clone() };
            Record { lsn: self.last, epoch: self.epoch, op }
        });
        self.disk_store.append(Append {
            stripe: self.volume.first_stripe(),
            history: self.history,
            epoch: self.epoch,
            generation: Generation::new(1),
            session: STREAM,
            prev_epoch: self.epoch,
            prev_lsn,
            records: records.collect(),
            commit_lsn: self.durable,
        });
        self.turn().map(drop)
    }

    /// Waits until all records are applied.
    fn finish(mut self) -> Result<Lsn> {
        while self.durable < self.last {
            self.turn()?;
        }
        self.disk_store.drain();
        while !self.disk_store.is_drained() {
            self.turn()?;
        }
        Ok(self.last)
    }

    /// Runs one turn of the disk and the disk store, and returns the store's events.
    fn turn(&mut self) -> Result<&[Event]> {
        let mut done = Vec::new();
        self.disk.wait(&mut done);
        done.into_iter().for_each(|completion| self.disk_store.complete(completion));
        self.disk_store.flush(&mut self.queue);
        self.disk.submit(&mut self.queue);
        self.events.clear();
        self.disk_store.drain_events(&mut self.events);
        for event in &self.events {
            match event {
                Event::Ack(ack) => self.durable = self.durable.max(ack.durable_lsn),
                Event::Refused { refusal, .. } | Event::Promised { result: Err(refusal), .. } => {
                    return Err(Error::Server(format!("the replica refuses: {refusal}")));
                }
                Event::DiskFailed(error) => return Err(Error::Server(error.to_string())),
                _ => {}
            }
        }
        self.disk_store.advance_commit(self.volume.first_stripe(), self.durable);
        Ok(&self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_replica::{FormatOptions, NewVolume, inspect::inspect};
    use holdfast_types::{Epoch, HistoryId, ReplicaId};
    use std::{fs, os::unix::fs::MetadataExt};

    const MIB: u64 = 1 << 20;
    const VOLUME: VolumeId = VolumeId::from_u128(1);
    const HISTORY: HistoryId = HistoryId::from_u128(2);

    /// Creates a replica whose first epoch has started, on a disk whose data file is full of old
    /// bytes.
    fn begin(root: &Path) {
        let mut disk = SparseDisk::open(root).unwrap();
        let format =
            FormatOptions { segment_bytes: 4 * MIB as u32, segments: 16, capacity_bytes: None };
        DiskStore::format(&mut disk, &format).unwrap();
        let data = root.join("data");
        let len = fs::metadata(&data).unwrap().len();
        fs::write(&data, vec![0xa5; len as usize]).unwrap();
        let (mut disk_store, _) = DiskStore::open(&mut disk, BufPool::new(0), options()).unwrap();
        let (epoch, node) = (Epoch::new(1), NodeId::from_u128(1));
        let blocks = (1 << 40) / BLOCK_BYTES as u64;
        let replica = ReplicaId::random();
        disk_store.create_volume(
            Tag(0),
            &NewVolume {
                stripe: VOLUME.first_stripe(),
                replica,
                history: HISTORY,
                blocks,
                encrypted: false,
            },
        );
        disk_store.fence(
            Tag(0),
            &Fence {
                stripe: VOLUME.first_stripe(),
                history: HISTORY,
                epoch,
                node,
                encrypted: false,
            },
        );
        disk_store.append(Append {
            stripe: VOLUME.first_stripe(),
            history: HISTORY,
            epoch,
            generation: Generation::new(1),
            session: STREAM,
            prev_epoch: Epoch::ZERO,
            prev_lsn: Lsn::ZERO,
            records: vec![Record { lsn: Lsn::new(1), epoch, op: RecordOp::EpochStart }],
            commit_lsn: Lsn::new(1),
        });
        disk_store.drain();
        let (mut queue, mut done) = (IoQueue::new(), Vec::new());
        while !disk_store.is_drained() {
            disk_store.flush(&mut queue);
            disk.submit(&mut queue);
            disk.wait(&mut done);
            done.drain(..).for_each(|completion| disk_store.complete(completion));
        }
    }

    #[test]
    fn a_filled_replica_is_consistent_and_sparse() {
        let root = tempfile::tempdir().unwrap();
        begin(root.path());
        let before = fs::metadata(root.path().join("data")).unwrap().blocks();
        let end = fill(root.path(), VOLUME, &[(0, 4 * MIB), (512 << 30, 28 * MIB)]).unwrap();
        assert_eq!(end, Lsn::new(1 + 32 * 4));
        // A second call continues the log of the first.
        assert_eq!(fill(root.path(), VOLUME, &[(1 << 39, MIB)]).unwrap(), Lsn::new(1 + 33 * 4));
        let mut disk = SparseDisk::open(root.path()).unwrap();
        let found = inspect(&mut disk, true).unwrap();
        assert!(found.is_sound(), "{:?}", found.store.faults);
        let blocks = 32 * MIB / BLOCK_BYTES as u64;
        assert_eq!(
            (found.store.volumes[0].mapped_blocks, found.store.blocks_checked),
            (blocks, blocks)
        );
        let after = fs::metadata(root.path().join("data")).unwrap().blocks();
        assert!(after + 30 * MIB / 512 < before, "{before} sectors became {after}");
    }
}
