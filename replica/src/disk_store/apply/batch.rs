//! Chooses what an apply pass applies next: a *piece* (`ApplyBatch`), which is a prefix of each
//! volume's log.
//!
//! Larger pieces write fewer blocks, because only the newest version of each block is written and
//! adjacent blocks are merged. A piece is limited by the map pages that it dirties, and by the
//! delay until its checkpoint releases the space that it freed. Choosing a large piece is spread
//! over several turns.

use crate::disk_store::{
    index::PREFETCHED,
    log::{LogTransition, VolumeLog},
    record::LogOp,
    replica::{VolIx, is_logged_upto},
    replicas::ReplicaTable,
    snapshot::apply::{Leading, apply_leading},
    storage::Storage,
};
use crate::store::{LeafFormat, LeafNo};
use holdfast_types::{
    BLOCK_BYTES, IdMap, Lsn, SlotNo, VolumeId,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::snapshot::SnapshotOp;
use smallvec::SmallVec;

/// Maximum number of slots in a piece (4 GiB of data). The last record may exceed it.
const SLOTS_MAX: usize = 65_536;
/// The lower limit used when free slots are scarce, since writers will wait for what the piece
/// frees.
const SLOTS_MAX_SHORT: usize = 8192;
/// Maximum number of slots examined, or records removed from the log, in one turn. That blocks the
/// thread for up to a millisecond.
const IN_TURN_MAX: usize = 8192;

/// The chosen slots of one map leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BatchLeaf {
    volume: VolIx,
    format: LeafFormat,
    leaf: LeafNo,
    /// A bitmap of the chosen slots, in address order.
    slots: u64,
}

/// The slots and target LSNs that one step of an apply pass covers.
#[derive(Debug, Default)]
pub(crate) struct ApplyBatch {
    /// The volume being scanned. `chosen` is the last LSN selected from it.
    volume: u32,
    chosen: Lsn,
    /// Chosen slots by map leaf.
    leaves: IdMap<(VolIx, LeafFormat, LeafNo), u64>,
    slots: usize,
    /// The contents of `leaves` in address order, once the choice is complete.
    order: Vec<BatchLeaf>,
    next: usize,
    given_out: usize,
    /// The value of `given_out` up to which the slots' records are prefetched.
    prefetched: usize,
    /// The charge of the chosen records against the unapplied limit.
    charge: u64,
    /// The LSN up to which each volume is applied.
    targets: Vec<(VolIx, Lsn)>,
    /// Whether this is the last piece of the pass.
    is_last: bool,
    /// The number of snapshots that the piece deletes, each of which dirties a page.
    deletions: usize,
    /// Whether choosing waits for the map of a snapshot to be loaded.
    waits: bool,
    /// The number of slots in progress that are being copied from a shared slot.
    pub(super) copies: usize,
    /// The replicas that could not perform a snapshot record, and must be rebuilt.
    pub(crate) lost: Vec<VolumeId>,
}

impl ApplyBatch {
    pub(crate) fn clear(&mut self) {
        (self.volume, self.chosen, self.slots, self.next) = (0, Lsn::ZERO, 0, 0);
        (self.given_out, self.charge, self.deletions, self.copies) = (0, 0, 0, 0);
        self.prefetched = 0;
        self.leaves.clear();
        self.order.clear();
        self.targets.clear();
        self.is_last = true;
    }

    /// Returns the LSN up to which the piece applies a volume.
    pub(crate) fn target(&self, at: VolIx) -> Lsn {
        match self.targets.binary_search_by_key(&at, |(volume, _)| *volume) {
            Ok(found) => self.targets[found].1,
            Err(_) => unreachable!("only volumes of the piece are applied"),
        }
    }

    /// The next slot, in address order.
    pub(crate) fn next_slot(&mut self) -> Option<(VolIx, SlotNo)> {
        let leaf = self.order.get_mut(self.next)?;
        let nth = leaf.slots.trailing_zeros();
        leaf.slots &= leaf.slots - 1;
        let found = (leaf.volume, leaf.format.slot(leaf.leaf, nth));
        self.next += usize::from(leaf.slots == 0);
        self.given_out += 1;
        Some(found)
    }

    /// Returns the next few slots, or `None` while those of the last call are still being started.
    pub(crate) fn slots_to_prefetch(&mut self) -> Option<(VolIx, SmallVec<[SlotNo; PREFETCHED]>)> {
        let leaf = self.order.get(self.next).filter(|_| self.prefetched <= self.given_out)?;
        let numbers = (0..u64::BITS).filter(|nth| leaf.slots & 1 << nth != 0);
        let slots: SmallVec<_> =
            numbers.take(PREFETCHED).map(|nth| leaf.format.slot(leaf.leaf, nth)).collect();
        self.prefetched = self.given_out + slots.len();
        Some((leaf.volume, slots))
    }

    /// Whether every slot has been started.
    pub(crate) fn is_given_out(&self) -> bool {
        self.next == self.order.len()
    }

    /// Returns the part of the piece's charge that corresponds to the slots given out so far, not
    /// counting `postponed` of them.
    pub(crate) fn charge_given_out(&self, postponed: f64) -> f64 {
        self.charge as f64 * (self.given_out as f64 - postponed) / self.slots.max(1) as f64
    }

    /// Whether this is the last piece of the pass.
    pub(crate) fn is_last(&self) -> bool {
        self.is_last
    }

    /// Whether choosing waits for the disk.
    pub(crate) fn waits(&self) -> bool {
        self.waits
    }

    /// Adds records from the entries up to `upto`, and returns whether the piece is complete.
    pub(crate) fn choose_more(
        &mut self,
        upto: EntryId,
        replicas: &mut ReplicaTable,
        storage: &mut Storage,
    ) -> bool {
        let is_short = storage.available() < SLOTS_MAX as u64;
        let slots_max = if is_short { SLOTS_MAX_SHORT } else { SLOTS_MAX };
        // At worst, each dirty leaf also dirties one interior page.
        let dirty = storage.store.dirty_limit().saturating_sub(storage.store.dirty_bytes());
        let leaves_max = (dirty / BLOCK_BYTES as u64 / 2) as usize;
        let mut looked = 0;
        'volumes: while replicas.has_had(VolIx(self.volume)) {
            let at = VolIx(self.volume);
            if self.chosen == Lsn::ZERO && replicas.has_snapshot_ops() {
                let leading = apply_leading(at, upto, replicas, storage);
                self.waits = leading == Leading::Waits;
                match leading {
                    Leading::Done => {}
                    Leading::Waits => return false,
                    Leading::Lost(volume) => {
                        self.lost.push(volume);
                        return false;
                    }
                }
            }
            if let Some(volume) = replicas.get(at) {
                let (log, format) = (&volume.log, LeafFormat::of(volume.encrypted));
                let end = log.appliable().min(log.known());
                let mut chosen = self.chosen.max(log.applied());
                while chosen < end {
                    let Some(record) = log.record(chosen.next()) else { break };
                    if !is_logged_upto(record, upto) {
                        break;
                    }
                    if looked >= IN_TURN_MAX {
                        self.chosen = chosen;
                        return false;
                    }
                    match &record.op {
                        LogOp::Snapshot(SnapshotOp::Delete { .. }) => self.deletions += 1,
                        LogOp::Snapshot(op) => {
                            if mutant::active(Mutant::SnapshotAtAnotherPoint) {
                                crate::disk_store::snapshot::apply::perform(
                                    volume,
                                    chosen.next(),
                                    op,
                                    &mut storage.store,
                                );
                            }
                            // The next piece begins with this record, after this piece's
                            // checkpoint.
                            self.is_last = false;
                            break;
                        }
                        _ => {}
                    }
                    let is_full =
                        self.leaves.len() + self.deletions >= leaves_max || self.slots >= slots_max;
                    let is_empty = self.targets.is_empty() && chosen == log.applied();
                    if is_full && !is_empty {
                        self.is_last = false;
                        if chosen > log.applied() {
                            self.targets.push((at, chosen));
                        }
                        break 'volumes;
                    }
                    chosen = chosen.next();
                    self.charge += record.op.charge();
                    looked += 1;
                    for (slot, _) in record.op.range().iter().flat_map(|range| range.slots()) {
                        let (leaf, nth) = format.locate(slot);
                        let slots = self.leaves.entry((at, format, leaf)).or_default();
                        self.slots += usize::from(*slots & 1 << nth == 0);
                        *slots |= 1 << nth;
                        looked += 1;
                    }
                }
                if chosen > log.applied() {
                    self.targets.push((at, chosen));
                }
            }
            self.volume += 1;
            self.chosen = Lsn::ZERO;
        }
        let leaves = self.leaves.drain();
        self.order.extend(leaves.map(|((volume, format, leaf), slots)| BatchLeaf {
            volume,
            format,
            leaf,
            slots,
        }));
        self.order.sort_unstable();
        for (at, chosen) in &self.targets {
            let Some(volume) = replicas.get_mut(*at) else {
                unreachable!("no volume is forgotten while a piece is chosen")
            };
            volume.log.step(LogTransition::Floor(*chosen));
            let blocks = volume.log.blocks_at(*chosen);
            if let Some(state) = storage.store.volume_mut(volume.id) {
                state.blocks = state.blocks.max(blocks);
            }
        }
        true
    }

    /// Removes the applied records from the logs, adding their charge to `charge`. Returns whether
    /// all have been removed, which may take several turns.
    pub(crate) fn leave_logs(&mut self, replicas: &mut ReplicaTable, charge: &mut u64) -> bool {
        let mut left = IN_TURN_MAX;
        while let Some((at, target)) = self.targets.last().copied() {
            if !replicas.leave_log(at, target, &mut left, charge) {
                return false;
            }
            self.targets.pop();
        }
        true
    }
}

/// Whether a pass over the entries up to `upto` can apply at least one record at or below `end`.
pub(crate) fn is_begun(log: &VolumeLog, end: Lsn, upto: EntryId) -> bool {
    let next = log.applied().next();
    next <= end && log.record(next).is_some_and(|record| is_logged_upto(record, upto))
}
