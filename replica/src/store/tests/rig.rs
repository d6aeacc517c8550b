//! A store on a test disk, with a model of its expected contents.

use super::super::*;
use super::disk::{Rng, TestDisk};
use holdfast_io::Op;
use holdfast_types::{
    BLOCK_BYTES, BlockNo, Epoch, HistoryId, Lsn, ReplicaId, SLOT_BLOCKS, SLOT_BYTES, SlotNo,
    StripeId, block_crc, bound_crc,
};
use std::collections::BTreeMap;

pub(super) const CACHE_BYTES: u64 = 64 * 4096;

pub(super) fn options() -> StoreOptions {
    let id = holdfast_types::DiskId::random();
    StoreOptions { id, segment_bytes: 512 * 1024, segments: 4, capacity_bytes: None }
}

pub(super) fn volume_state(id: u128) -> VolumeState {
    VolumeState {
        stripe: StripeId::from_u128(id),
        replica: ReplicaId::from_u128(id + 1000),
        history: HistoryId::from_u128(id + 2000),
        blocks: 1 << 20,
        applied: Lsn::ZERO,
        fetched: Lsn::ZERO,
        base: None,
        reverts: Vec::new(),
        torn: crate::store::Torn::No,
        applied_epoch: Epoch::ZERO,
        promised: Epoch::new(1),
        suspect: false,
        map_lost: false,
        epochs: Vec::new(),
        replica_label: std::sync::Arc::default(),
        encrypted: false,
    }
}

/// Everything that one checkpoint must make durable.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model {
    pub(super) volumes: BTreeMap<StripeId, VolumeState>,
    pub(super) maps: BTreeMap<StripeId, BTreeMap<u64, MapRecord>>,
}

pub(super) struct ModelledStore {
    pub(super) disk: TestDisk,
    pub(super) store: SlotStore,
    pub(super) log: LogInfo,
    pub(super) model: Model,
    pub(super) events: Vec<StoreEvent>,
    lsn: u64,
}

impl ModelledStore {
    pub(super) fn new(mut disk: TestDisk) -> Self {
        SlotStore::format(&mut disk, &options(), &WipeConsent::default()).unwrap();
        Self::open(disk)
    }

    pub(super) fn with_volume(disk: TestDisk) -> (Self, StripeId) {
        let mut rig = Self::new(disk);
        let stripe = rig.add(1);
        (rig, stripe)
    }

    pub(super) fn open(mut disk: TestDisk) -> Self {
        let (store, log) = SlotStore::open(&mut disk, BufPool::new(1 << 20), CACHE_BYTES).unwrap();
        Self { disk, store, log, model: Model::default(), events: Vec::new(), lsn: 0 }
    }

    pub(super) fn add(&mut self, id: u128) -> StripeId {
        let state = volume_state(id);
        let stripe = state.stripe;
        assert!(self.store.add_volume(state.clone()));
        self.model.volumes.insert(stripe, state);
        self.model.maps.insert(stripe, BTreeMap::new());
        stripe
    }

    pub(super) fn remove(&mut self, stripe: StripeId) {
        assert!(self.store.remove_volume(stripe));
        self.model.volumes.remove(&stripe);
        self.model.maps.remove(&stripe);
    }

    /// Submits the store's operations and handles completions. Returns whether any are still in
    /// flight.
    pub(super) fn turn(&mut self) -> bool {
        let mut queue = IoQueue::new();
        self.store.flush(&mut queue);
        self.disk.submit(&mut queue);
        let mut done = Vec::new();
        self.disk.wait(&mut done);
        for completion in done {
            self.store.complete(completion, &mut self.events);
        }
        self.disk.in_flight() > 0
    }

    pub(super) fn idle(&mut self) {
        while self.turn() || !self.store.is_idle() {}
    }

    pub(super) fn try_checkpoint(&mut self) {
        self.store.begin_checkpoint(self.log);
        while self.store.checkpoint.is_some() {
            self.turn();
        }
    }

    pub(super) fn checkpoint(&mut self) {
        self.try_checkpoint();
        assert!(self.store.failure.is_none(), "{:?}", self.store.failure);
    }

    pub(super) fn lookup(&mut self, stripe: StripeId, slot: u64) -> MapLookup {
        let slot = SlotNo::new(slot);
        loop {
            match self.store.lookup(stripe, slot) {
                MapLookup::Miss => {
                    self.store.load(stripe, slot);
                    use StoreEvent::{LeafFailed, LeafLoaded};
                    let has_ended = |it: &_| matches!(it, LeafLoaded { .. } | LeafFailed { .. });
                    while !self.events.iter().any(has_ended) {
                        self.turn();
                    }
                    if let Some(StoreEvent::LeafFailed { .. }) = self.events.pop() {
                        return MapLookup::Miss;
                    }
                }
                found => return found,
            }
        }
    }

    /// Writes one slot of data into a fresh slot and maps it.
    pub(super) fn write(&mut self, stripe: StripeId, slot: u64, mask: u16) -> Option<PhysSlot> {
        assert_ne!(self.lookup(stripe, slot), MapLookup::Miss);
        let phys = self.store.alloc_run(1)?.start;
        self.lsn += 1;
        let mut data = vec![0; SLOT_BYTES];
        let mut crcs = [0; SLOT_BLOCKS];
        for (i, block) in data.chunks_exact_mut(BLOCK_BYTES).enumerate() {
            if mask & 1 << i != 0 {
                block[..8].copy_from_slice(&self.lsn.to_le_bytes());
                let at = BlockNo::new(slot * SLOT_BLOCKS as u64 + i as u64);
                crcs[i] = bound_crc(block_crc(block), stripe, at);
            }
        }
        let (file, offset) = self.store.location(phys);
        let mut buf = self.store.pool.alloc(SLOT_BYTES);
        buf.copy_from_slice(&data);
        let bufs = vec![buf.freeze()];
        while self.disk.in_flight() > 0 {
            self.turn();
        }
        self.disk.run(Op::Write { file, offset, bufs, durable: true }).unwrap();
        let record = MapRecord {
            phys: Some(phys),
            lsn: Lsn::new(self.lsn),
            mask,
            birth: Lsn::new(self.lsn),
            crcs,
            redirects: super::super::Redirects::NONE,
        };
        self.update(stripe, slot, Some(record));
        Some(phys)
    }

    /// Writes `count` slots that are `stride` apart.
    pub(super) fn write_every(&mut self, stripe: StripeId, stride: u64, count: u64, mask: u16) {
        assert!((0..count).all(|nth| self.write(stripe, nth * stride, mask).is_some()));
    }

    /// Like [`Self::write_every`], but with a checkpoint whenever the dirty limit is reached.
    pub(super) fn write_many(&mut self, stripe: StripeId, stride: u64, count: u64) {
        for nth in 0..count {
            if self.store.dirty_bytes() >= self.store.dirty_limit() {
                self.checkpoint();
            }
            self.write(stripe, nth * stride, 1).unwrap();
        }
    }

    pub(super) fn update(&mut self, stripe: StripeId, slot: u64, record: Option<MapRecord>) {
        self.store.update(stripe, SlotNo::new(slot), record);
        let map = self.model.maps.get_mut(&stripe).unwrap();
        match record {
            Some(record) => map.insert(slot, record),
            None => map.remove(&slot),
        };
        let state = self.store.volume_mut(stripe).unwrap();
        state.applied = state.applied.max(Lsn::new(self.lsn));
        self.model.volumes.insert(stripe, state.clone());
    }

    pub(super) fn discard(&mut self, stripe: StripeId, slot: u64) {
        if let MapLookup::Record(record) = self.lookup(stripe, slot) {
            self.lsn += 1;
            let tombstone = MapRecord::tombstone(Lsn::new(self.lsn).max(record.lsn));
            self.update(stripe, slot, Some(tombstone));
        }
    }

    /// Makes one random change, and stays below the dirty limit as a caller must.
    pub(super) fn random_change(&mut self, rng: &mut Rng, slots: u64) {
        if self.store.dirty_bytes() >= self.store.dirty_limit() || self.model.volumes.is_empty() {
            return;
        }
        let at = rng.below(self.model.volumes.len() as u64) as usize;
        let stripe = *self.model.volumes.keys().nth(at).unwrap();
        let slot = rng.below(slots);
        match rng.below(10) {
            0 | 1 => self.discard(stripe, slot),
            2 => {
                if let Some(run) = self.store.alloc_run(3) {
                    for phys in run.start.0..run.start.0 + u64::from(run.count) {
                        match rng.below(2) {
                            0 => self.store.free_unused(PhysSlot(phys)),
                            _ => self.store.free_deferred(PhysSlot(phys)),
                        }
                    }
                }
            }
            _ => {
                self.write(stripe, slot, rng.next_u64() as u16 | 1);
            }
        }
    }

    /// Everything that the store holds, read through its own lookups.
    pub(super) fn contents(&mut self) -> Model {
        let mut model = Model::default();
        let states: Vec<VolumeState> = self.store.volumes().cloned().collect();
        for state in states {
            let stripe = state.stripe;
            let mut map = BTreeMap::new();
            let index = self.store.volumes.index(stripe).unwrap();
            let mut from = 0;
            while let Some(leaf) = self.store.volumes.get(index).unwrap().map.next_leaf(from) {
                for slot in leaf * 46..(leaf + 1) * 46 {
                    match self.lookup(stripe, slot) {
                        MapLookup::Record(record) => drop(map.insert(slot, record)),
                        MapLookup::Absent => {}
                        MapLookup::Miss => panic!("leaf {leaf} cannot be read"),
                    }
                }
                from = leaf + 1;
            }
            model.maps.insert(stripe, map);
            model.volumes.insert(stripe, state);
        }
        model
    }

    /// Checks the durable state of the disk, as of now.
    pub(super) fn fsck(&mut self) -> FsckReport {
        let mut disk = self.disk.fork(1);
        fsck_clean(&mut disk, true)
    }

    /// Like [`Self::fsck`], but checks only the metadata.
    pub(super) fn fsck_shallow(&mut self) -> FsckReport {
        let mut disk = self.disk.fork(1);
        fsck_clean(&mut disk, false)
    }
}

pub(super) fn fsck_clean(disk: &mut TestDisk, deep: bool) -> FsckReport {
    let options = FsckOptions { deep, ..FsckOptions::default() };
    let report = fsck(disk, &options).unwrap();
    assert_eq!(report.faults, [], "{report}");
    assert_eq!(report.slots, report.free_slots + report.data_slots + report.meta_slots);
    assert_eq!(report.data_slots, report.volumes.iter().map(|v| v.mapped_slots).sum::<u64>());
    report
}
