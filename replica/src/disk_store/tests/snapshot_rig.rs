//! A volume with snapshots beside a model of its content, and a catch-up that follows the
//! [`Puller`](crate::catchup)'s steps.

use super::{
    super::{Event, FillError, FillPass, NewVolume, ReadError, SlotDigest, Tag},
    rig::{TestStore, Writer, data, disk_of, history, range, write_op},
};
use crate::store::{FsckOptions, FsckReport, fsck};
use holdfast_io::BufPool;
use holdfast_types::{Epoch, Generation, Lsn, ReplicaId, SlotNo, SnapshotId, StripeId, block_crc};
use holdfast_wire::{
    Append, BlockAuth, Record, RecordOp, Refusal, StreamSession,
    snapshot::{SnapshotOp, SnapshotReply, SnapshotRequest, SourceMap},
};
use std::{collections::BTreeMap, sync::Arc};

/// The size of the test volumes: 260 map leaves, so that the tree has two levels.
pub(super) const BLOCKS: u64 = 260 * 46 * 16;

/// The value of each block that holds data.
pub(super) type Content = BTreeMap<u64, u64>;

/// A volume, its engine, and what it must contain.
pub(super) struct Subject {
    pub(super) id: StripeId,
    pub(super) writer: Writer,
    pub(super) head: Content,
    pub(super) snapshots: BTreeMap<SnapshotId, Content>,
    /// Whether the source runs release 0.6, which does not report its reverts.
    pub(super) hides_reverts: bool,
    is_encrypted: bool,
    /// Every record that the volume's engine has made.
    log: Vec<Record>,
}

impl Subject {
    pub(super) fn create(rig: &mut TestStore, number: u128) -> Self {
        Self::create_as(rig, number, false)
    }

    pub(super) fn create_as(rig: &mut TestStore, number: u128, is_encrypted: bool) -> Self {
        rig.create_as(StripeId::from_u128(number), BLOCKS, is_encrypted);
        Self::attach(rig, StripeId::from_u128(number), Content::new())
    }

    fn attach(rig: &mut TestStore, id: StripeId, head: Content) -> Self {
        let writer = Writer::attach(rig, id, 2);
        let (snapshots, log) = Default::default();
        let is_encrypted = rig.disk_store.replicas.iter().any(|it| it.stripe == id && it.encrypted);
        let mut subject =
            Self { id, writer, head, snapshots, hides_reverts: false, is_encrypted, log };
        subject.commit(rig, RecordOp::EpochStart);
        subject
    }

    pub(super) fn clone_of(&self, rig: &mut TestStore, snapshot: SnapshotId, number: u128) -> Self {
        let stripe = StripeId::from_u128(number);
        rig.create_clone_as(stripe, snapshot, self.is_encrypted).unwrap();
        Self::attach(rig, stripe, self.snapshots[&snapshot].clone())
    }

    fn commit(&mut self, rig: &mut TestStore, op: RecordOp) {
        let lsn = Lsn::new(self.writer.append(rig, vec![op.clone()]));
        self.log.push(Record { lsn, epoch: Epoch::new(self.writer.epoch), op });
        self.writer.commit_all(rig);
    }

    pub(super) fn write(&mut self, rig: &mut TestStore, start: u64, count: u64) {
        let value = (self.id.to_bytes()[15] as u64) << 32 | (self.writer.last + 1) << 8;
        self.head.extend((0..count).map(|i| (start + i, value + i)));
        let mut op = write_op(&BufPool::new(0), start, count, value);
        if self.is_encrypted
            && let RecordOp::Write { crcs, .. } = &mut op
        {
            *crcs = crcs.clone().with_auth((value..value + count).map(auth_of).collect());
        }
        self.commit(rig, op);
    }

    pub(super) fn discard(&mut self, rig: &mut TestStore, start: u64, count: u64) {
        self.head.retain(|block, _| !(start..start + count).contains(block));
        self.commit(rig, RecordOp::Discard { range: range(start, count) });
    }

    pub(super) fn snapshot(&mut self, rig: &mut TestStore) -> SnapshotId {
        let id = SnapshotId::from_u128(
            u128::from(self.id.to_bytes()[15]) << 64 | u128::from(self.writer.last),
        );
        self.snapshots.insert(id, self.head.clone());
        self.commit(
            rig,
            RecordOp::Snapshot(SnapshotOp::Create { id, label: id.to_bytes().into() }),
        );
        id
    }

    pub(super) fn delete(&mut self, rig: &mut TestStore, id: SnapshotId) {
        self.snapshots.remove(&id);
        self.commit(rig, RecordOp::Snapshot(SnapshotOp::Delete { id }));
    }

    pub(super) fn revert(&mut self, rig: &mut TestStore, id: SnapshotId) {
        self.head = self.snapshots[&id].clone();
        self.commit(rig, RecordOp::Snapshot(SnapshotOp::Revert { id }));
    }

    /// Adds an empty replica to another disk.
    pub(super) fn add_replica(&self, sink: &mut TestStore) {
        sink.create(self.id, BLOCKS);
        sink.fence(self.id, self.writer.epoch).unwrap();
    }

    /// Sends a replica up to `count` of the records that it lacks, as an engine does. Returns
    /// `false` if the engine does not have the first of them, or the replica is crossing a revert.
    pub(super) fn stream(&self, sink: &mut TestStore, count: usize) -> bool {
        let report = sink.disk_store.volume_report(self.id).unwrap();
        let Some(from) = report.last_lsn.next().get().checked_sub(self.log[0].lsn.get()) else {
            return false;
        };
        let is_crossing =
            sink.disk_store.replicas.iter().any(|it| it.stripe == self.id && it.is_crossing());
        let mut prev =
            (report.last_lsn, report.epochs.last().map_or(Epoch::ZERO, |span| span.epoch));
        let records =
            self.log[from as usize..].iter().take(count).map(|record| vec![record.clone()]);
        for records in records.chain([Vec::new()]) {
            let (prev_lsn, prev_epoch) = prev;
            prev = records.last().map_or(prev, |record| (record.lsn, record.epoch));
            sink.disk_store.append(Append {
                stripe: self.id,
                history: history(),
                epoch: Epoch::new(self.writer.epoch),
                generation: Generation::new(1),
                session: StreamSession(1),
                prev_epoch,
                prev_lsn,
                records,
                commit_lsn: prev.0,
            });
            if is_crossing && prev.0 > prev_lsn {
                assert!(matches!(sink.refused(), Refusal::Mismatch { .. }));
                return false;
            }
            sink.acked(self.id, prev.0.get());
        }
        true
    }

    /// Fetches maps from `source` until the sink's log has moved. `between` runs after every step,
    /// and abandons the catch-up by returning `false`. Returns the number of slots fetched.
    ///
    /// Every catch-up must be proportional: it may fetch only slots that the missed records changed.
    pub(super) fn fetch(
        &mut self,
        source: &mut TestStore,
        sink: &mut TestStore,
        mut between: impl FnMut(&mut Self, &mut TestStore, &mut TestStore) -> bool,
    ) -> Option<usize> {
        let stripe = self.id;
        self.stream(sink, 0);
        let above = sink.call(
            |store, tag| store.settle_all(tag, stripe),
            |event| match event {
                Event::SettledAll { result, .. } => result.ok(),
                _ => None,
            },
        );
        let settle = Lsn::new(self.writer.commit);
        source.drain();
        let mut opened = source.call(
            |store, tag| store.source_open(tag, stripe, above, settle),
            |event| match event {
                Event::SourceOpened { result, .. } => result.clone().ok(),
                _ => None,
            },
        );
        if self.hides_reverts {
            Arc::make_mut(&mut opened.maps).reverts.clear();
        }
        let mut fetched = 0;
        if opened.applied <= above {
            return Some(fetched);
        }
        loop {
            let pass = (!opened.maps.is_empty()).then(|| {
                sink.call(
                    |store, tag| store.begin_pass(tag, stripe, opened.clone()),
                    |event| match event {
                        Event::PassBegun { result, .. } => Some(result.clone()),
                        _ => None,
                    },
                )
            });
            let pass = match pass.transpose() {
                Err(FillError::AwaitsOrigin | FillError::Full) => return None,
                pass => pass.unwrap(),
            };
            let mut next = Some(SlotNo::new(0));
            while let Some(from) = next {
                between(self, source, sink).then_some(())?;
                let ask = |store: &mut super::super::DiskStore, tag| match pass {
                    Some(pass) => {
                        store.source_changes(tag, stripe, Some(pass.map), from, pass.above)
                    }
                    None => store.source_changes(tag, stripe, None, from, above),
                };
                // A revert or a deletion at the source ends the pass.
                let (slots, rest, applied) = source.call(ask, |event| match event {
                    Event::SourceSlots { result: Ok(answer), .. } => Some(Some(answer.clone())),
                    Event::SourceSlots { result: Err(ReadError::Refused(_)), .. } => Some(None),
                    _ => None,
                })?;
                (fetched, next) = (fetched + slots.len(), rest);
                let is_missed = slots.iter().all(|slot| slot.lsn > above);
                assert!(is_missed || self.hides_reverts, "{pass:?} fetches what LSN {above} has");
                match sink.call(|store, tag| store.fill(tag, stripe, slots, applied), filled) {
                    Err(FillError::Full) => {
                        sink.disk_store.drop_deleted_snapshots(stripe, opened);
                        sink.disk_store.release_fetched(stripe);
                        return None;
                    }
                    result => result.unwrap(),
                }
            }
            between(self, source, sink).then_some(())?;
            sink.call(|store, tag| store.fill_done(tag, stripe, opened.clone()), filled).unwrap();
            if !matches!(pass, Some(FillPass { map: SourceMap::Frozen(_), .. })) {
                return Some(fetched);
            }
        }
    }

    /// Compares the head and every snapshot of an up-to-date replica with the model.
    pub(super) fn check(&self, rig: &mut TestStore) {
        let (stripe, at) = (self.id, Lsn::new(self.writer.commit));
        self.stream(rig, 0);
        for (block, value) in self.head.iter().step_by(17) {
            assert_eq!(self.writer.read(rig, *block, 1), [*value], "block {block} of {stripe}");
        }
        rig.drain();
        let found =
            rig.call(|store, tag| store.digest(tag, stripe, at, SlotNo::new(0), BLOCKS), digest);
        assert_same(&found.unwrap(), &self.head, self.is_encrypted, "the head");
        let listed = rig.disk_store.snapshots(stripe);
        assert!(
            listed.iter().all(|snapshot| snapshot.label == snapshot.id.to_bytes()),
            "{listed:?}"
        );
        assert!(listed.iter().map(|snapshot| &snapshot.id).eq(self.snapshots.keys()), "{listed:?}");
        for (id, content) in &self.snapshots {
            assert_same(
                &rig.snapshot_digest(stripe, *id, Lsn::ZERO).unwrap(),
                content,
                self.is_encrypted,
                &id.to_string(),
            );
        }
    }
}

fn filled(event: &Event) -> Option<Result<(), FillError>> {
    match event {
        Event::Filled { result, .. } | Event::FillDone { result, .. } => Some(result.clone()),
        _ => None,
    }
}

pub(super) fn digest(event: &Event) -> Option<Result<Vec<SlotDigest>, ReadError>> {
    match event {
        Event::Digest { result, .. } => Some(result.clone()),
        _ => None,
    }
}

/// A replica stores authentication metadata without verifying it, so any value serves.
fn auth_of(value: u64) -> BlockAuth {
    BlockAuth(std::array::from_fn(|at| value.to_le_bytes()[at % 8]))
}

fn assert_same(found: &[SlotDigest], wanted: &Content, is_encrypted: bool, what: &str) {
    thread_local!(static CRCS: std::cell::RefCell<BTreeMap<u64, u32>> = const { std::cell::RefCell::new(BTreeMap::new()) });
    let crc = |value: u64| {
        CRCS.with_borrow_mut(|crcs| {
            *crcs.entry(value).or_insert_with(|| block_crc(&data(&BufPool::new(0), value, 1)))
        })
    };
    let digest = |value| if is_encrypted { auth_of(value).digest(crc(value)) } else { crc(value) };
    let blocks = found.iter().flat_map(|slot| {
        let present = (0..16).filter(|i| slot.mask & 1 << i != 0);
        present.map(|i| (slot.slot.first_block().get() + i as u64, slot.crcs[i]))
    });
    let mut wanted = wanted.iter().map(|(block, value)| (*block, digest(*value)));
    for block in blocks {
        assert_eq!(Some(block), wanted.next(), "in {what}");
    }
    assert_eq!(None, wanted.next(), "in {what}");
}

impl TestStore {
    /// Makes a call and waits for its answer.
    pub(super) fn call<T>(
        &mut self,
        call: impl FnOnce(&mut super::super::DiskStore, Tag),
        pick: impl Fn(&Event) -> Option<T>,
    ) -> T {
        let tag = self.tag();
        call(&mut self.disk_store, tag);
        self.wait(pick)
    }

    pub(super) fn create_clone(
        &mut self,
        stripe: StripeId,
        origin: SnapshotId,
    ) -> Result<(), String> {
        self.create_clone_as(stripe, origin, false)
    }

    fn create_clone_as(
        &mut self,
        stripe: StripeId,
        origin: SnapshotId,
        encrypted: bool,
    ) -> Result<(), String> {
        let (tag, replica) = (self.tag(), ReplicaId::random());
        let new = NewVolume { stripe, replica, history: history(), blocks: BLOCKS, encrypted };
        self.disk_store.create_clone(tag, &new, origin, false, [].into());
        self.changed(tag)
    }

    pub(super) fn delete_replica(&mut self, stripe: StripeId) {
        self.delete(stripe).unwrap();
    }

    pub(super) fn snapshot_digest(
        &mut self,
        stripe: StripeId,
        id: SnapshotId,
        above: Lsn,
    ) -> Result<Vec<SlotDigest>, ReadError> {
        self.call(
            |store, tag| store.digest_snapshot(tag, stripe, id, above, SlotNo::new(0), BLOCKS),
            digest,
        )
    }

    pub(super) fn request(
        &mut self,
        stripe: StripeId,
        request: SnapshotRequest,
    ) -> Result<SnapshotReply, ReadError> {
        self.call(
            |store, tag| store.snapshot_request(tag, stripe, request),
            |event| match event {
                Event::Snapshot { result, .. } => Some(result.clone()),
                _ => None,
            },
        )
    }

    /// Returns the blocks that hold data after [`Self::collect`].
    pub(super) fn data_blocks(&mut self) -> u64 {
        let report = self.collect();
        (report.data_slots - report.pool_slots) * 16 + report.pool_blocks
    }

    /// Lets all pins expire, frees what is deleted, and checks the store by full reachability.
    pub(super) fn collect(&mut self) -> FsckReport {
        self.disk_store.tick(self.disk_store.clock.now_ms() + 60_000);
        self.drain();
        self.drain();
        while self.disk_store.storage.store.has_folds() {
            self.disk_store.tick(self.disk_store.clock.now_ms() + 60_000);
            self.drain();
        }
        self.settle();
        let report = fsck(
            disk_of(&mut self.disk, &mut self.part),
            &FsckOptions { deep: true, ..FsckOptions::default() },
        )
        .unwrap();
        assert!(report.faults.is_empty(), "{:?}", report.faults);
        report
    }
}
