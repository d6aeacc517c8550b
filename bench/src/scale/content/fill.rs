//! Data without data: a stopped replica is given records that write zeroes, by the calls that an
//! engine makes, on a disk on which these take no room. What comes of it is a replica like any
//! other, with maps, checksums and a log that agree; only the slots are holes in a file.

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

/// As the daemon has them by default.
fn options() -> DiskStoreOptions {
    DiskStoreOptions {
        unapplied_bytes_max: 256 << 20,
        payload_cache_bytes: 64 << 20,
        map_cache_bytes: 64 << 20,
        spare: SpareSpace::default(),
        slots_bytes_max: DiskStoreOptions::SLOTS_BYTES,
    }
}
/// For log frames and map pages under way.
const POOL_BYTES: usize = 64 << 20;
/// Records that are sent together: a small part of what any log takes.
const TOGETHER: usize = 32;
const STREAM: StreamSession = StreamSession(1);

/// Writes zeroes to `areas` (first byte and bytes of each, multiples of the largest record) of
/// the replica of `volume` on the disk at `root`, under the epoch of its last engine. All is
/// applied on return. Returns the last record, which has to be the same on every replica.
pub(super) fn fill(root: &Path, volume: VolumeId, areas: &[(u64, u64)]) -> Result<Lsn> {
    let mut filler = Filler::open(root, volume)?;
    let record = RECORD_BYTES_MAX as u64;
    let all =
        areas.iter().flat_map(|(first, bytes)| (*first..first + bytes).step_by(RECORD_BYTES_MAX));
    let mut starts = all.map(|first| first / record).peekable();
    while starts.peek().is_some() {
        let some: Vec<u64> = starts.by_ref().take(TOGETHER).collect();
        filler.write(&some)?;
    }
    filler.finish()
}

/// The smallest engine: it has one member, and hears of a commit when that has the record.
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
    /// Of the largest record, all zeroes.
    crcs: BlockCrcs,
}

impl Filler {
    fn open(root: &Path, volume: VolumeId) -> Result<Filler> {
        let mut disk = SparseDisk::open(root).map_err(Error::io("open a stopped disk"))?;
        let opened = DiskStore::open(&mut disk, BufPool::new(POOL_BYTES), options());
        let (disk_store, _) = opened.map_err(|error| Error::Server(error.to_string()))?;
        let report = disk_store.volume_report(volume);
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
        let fence = Fence { volume, history, epoch, node: NodeId::from_u128(1), encrypted: false };
        filler.disk_store.fence(Tag(0), &fence);
        while !filler.turn()?.iter().any(|event| matches!(event, Event::Promised { .. })) {}
        Ok(filler)
    }

    /// Zeroes at these multiples of the largest record.
    fn write(&mut self, places: &[u64]) -> Result<()> {
        let slots = (places.len() * RECORD_BLOCKS_MAX / SLOT_BLOCKS) as u64;
        let bytes = (places.len() * RECORD_BYTES_MAX) as u64;
        // Twice: only then does nothing go through the log.
        let has_room = |disk_store: &DiskStore| {
            let credits = disk_store.credits();
            credits.slots >= 2 * slots && credits.wal_bytes >= bytes
        };
        while !has_room(&self.disk_store) {
            if self.disk_store.is_drained() {
                let credits = self.disk_store.credits();
                return Err(Error::Server(format!("there is no room: {credits:?}")));
            }
            self.disk_store.drain();
            self.turn()?;
        }
        let prev_lsn = self.last;
        let records = places.iter().map(|place| {
            self.last = self.last.next();
            let first = BlockNo::new(place * RECORD_BLOCKS_MAX as u64);
            let range = BlockRange::new(first, RECORD_BLOCKS_MAX as u64);
            let data = Buf::zeroes(RECORD_BYTES_MAX);
            let op = RecordOp::Write { range, data, crcs: self.crcs.clone() };
            Record { lsn: self.last, epoch: self.epoch, op }
        });
        self.disk_store.append(Append {
            volume: self.volume,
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

    /// Waits until all is applied.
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

    /// Lets the disk and the replica go on; what the replica said.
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
        self.disk_store.advance_commit(self.volume, self.durable);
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

    /// A replica whose first epoch has begun, on a disk that has been used for something else.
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
            &NewVolume { volume: VOLUME, replica, history: HISTORY, blocks, encrypted: false },
        );
        disk_store.fence(
            Tag(0),
            &Fence { volume: VOLUME, history: HISTORY, epoch, node, encrypted: false },
        );
        disk_store.append(Append {
            volume: VOLUME,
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
    fn what_is_filled_is_sound_and_takes_no_room() {
        let root = tempfile::tempdir().unwrap();
        begin(root.path());
        let before = fs::metadata(root.path().join("data")).unwrap().blocks();
        let end = fill(root.path(), VOLUME, &[(0, 4 * MIB), (512 << 30, 28 * MIB)]).unwrap();
        assert_eq!(end, Lsn::new(1 + 32 * 4));
        // A second time goes on behind the first.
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
