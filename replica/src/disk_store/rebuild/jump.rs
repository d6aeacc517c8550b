//! Completes the slot transfer of a catch-up. Once every slot that the source changed up to some
//! LSN is stored, the empty log *jumps* to that LSN.
//!
//! One checkpoint persists the slots, their map pages, and the new applied LSN with its epoch
//! history and size. Only then does the in-memory log jump and accept later records. A record
//! logged earlier would follow a gap after a crash, so the replica keeps its old position and
//! rejects records until the checkpoint is durable.

use crate::disk_store::{
    Event, Tag,
    api::FillError,
    rebuild::fill::FillHandler,
    rebuild::pass::adopt_source_state,
    state::{
        health::DiskStoreHealth,
        log::{EPOCHS_KEPT, Jump, LogTransition, ReplicaLog},
        output::OutputQueues,
        replica::ReplicaNo,
        replicas::ReplicaTable,
        sink::SinkPass,
    },
};
use crate::store::{MAP_SLOTS_MAX, SlotStore};
use holdfast_types::{Epoch, Lsn, SLOT_BLOCKS, StripeId};
use holdfast_wire::{Refusal, catchup::SourceState};

/// Blocks that a map can hold.
const BLOCKS_MAX: u64 = MAP_SLOTS_MAX * SLOT_BLOCKS as u64;
/// An upper bound on valid LSNs, low enough that later ones cannot overflow.
pub(crate) const LSN_MAX: Lsn = Lsn::new(u64::MAX / 2);

/// A jump that is waiting for its checkpoint.
#[derive(Debug)]
struct PendingJump {
    tag: Tag,
    replica_no: ReplicaNo,
    to: SourceState,
    /// The pass that filled the head, until the jump is staged.
    pass: SinkPass,
    /// Whether the jump is included in the checkpoint that is running or waiting at its barrier.
    staged: bool,
}

/// The pending jumps of a disk.
#[derive(Debug, Default)]
pub(crate) struct Jumps {
    pending: Vec<PendingJump>,
}

impl Jumps {
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn add(&mut self, tag: Tag, replica_no: ReplicaNo, to: SourceState, pass: SinkPass) {
        self.pending.push(PendingJump { tag, replica_no, to, pass, staged: false });
    }

    /// Whether the volume has a pending jump.
    pub(crate) fn is_jumping(&self, replica_no: ReplicaNo) -> bool {
        self.pending.iter().any(|jump| jump.replica_no == replica_no)
    }

    /// Whether any jump needs a checkpoint.
    pub(crate) fn is_due(&self) -> bool {
        self.pending.iter().any(|jump| !jump.staged)
    }

    /// Stages the pending jumps in the store for the next checkpoint.
    pub(crate) fn stage(&mut self, replicas: &mut ReplicaTable, store: &mut SlotStore) {
        for jump in &mut self.pending {
            let replica = replicas.get_mut(jump.replica_no);
            let Some(replica) = replica.filter(|replica| !replica.closing) else { continue };
            adopt_source_state(replica, &jump.to, std::mem::take(&mut jump.pass), store);
            let Some(state) = store.volume_mut(replica.stripe) else { continue };
            let SourceState { applied, applied_epoch, blocks, .. } = jump.to;
            (state.applied, state.applied_epoch) = (applied, applied_epoch);
            state.blocks = state.blocks.max(blocks);
            state.epochs.clone_from(&jump.to.epochs);
            state.base = None;
            state.reverts.clone_from(&jump.to.maps.reverts);
            jump.staged = true;
        }
    }

    /// Performs the staged jumps after their checkpoint has become durable.
    pub(crate) fn finish(&mut self, replicas: &mut ReplicaTable, out: &mut OutputQueues) {
        let (staged, rest) = self.pending.drain(..).partition(|jump| jump.staged);
        self.pending = rest;
        for PendingJump { tag, replica_no, to, .. } in staged {
            let Some(replica) = replicas.get_mut(replica_no) else {
                let result = Err(Refusal::Unknown.into());
                out.emit(Event::FillDone { tag, result });
                continue;
            };
            let SourceState { applied, applied_epoch, mut epochs, blocks, .. } = to;
            epochs.drain(..epochs.len().saturating_sub(EPOCHS_KEPT));
            replica.log.step(LogTransition::Jump(Jump { applied, applied_epoch, epochs, blocks }));
            out.emit(Event::FillDone { tag, result: Ok(()) });
        }
    }

    /// Rejects the jumps whose disk has failed or whose replica is gone.
    pub(crate) fn reject_impossible(
        &mut self,
        replicas: &ReplicaTable,
        health: &DiskStoreHealth,
        out: &mut OutputQueues,
    ) {
        if health.has_failed() {
            for jump in std::mem::take(&mut self.pending) {
                let result = Err(Refusal::DiskFailed.into());
                out.emit(Event::FillDone { tag: jump.tag, result });
            }
        }
        let gone = |jump: &PendingJump| replicas.get(jump.replica_no).is_none() && !jump.staged;
        for jump in self.pending.extract_if(.., |jump| gone(jump)) {
            let result = Err(Refusal::Unknown.into());
            out.emit(Event::FillDone { tag: jump.tag, result });
        }
    }
}

impl FillHandler<'_> {
    pub(crate) fn take_fill_done(&mut self, tag: Tag, id: StripeId, opened: SourceState) {
        let result = match self.try_fill_done(id, &opened) {
            Ok(Some(replica_no)) => {
                self.clock.note_activity();
                let Some(replica) = self.replicas.get_mut(replica_no) else {
                    unreachable!("the replica was validated above")
                };
                return match replica.pass.is_of_frozen_map() {
                    true => self.freeze_later(tag, replica_no),
                    false => {
                        self.jumps.add(tag, replica_no, opened, std::mem::take(&mut replica.pass))
                    }
                };
            }
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        self.out.emit(Event::FillDone { tag, result });
    }

    /// Validates a jump. Returns `None` if the log has already reached that LSN.
    fn try_fill_done(
        &self,
        id: StripeId,
        opened: &SourceState,
    ) -> Result<Option<ReplicaNo>, FillError> {
        let replica_no = self.may_fill(id)?;
        let Some(replica) = self.replicas.get(replica_no) else {
            return Err(Refusal::Unknown.into());
        };
        let log = &replica.log;
        if self.fills.is_filling(replica_no) {
            return Err(FillError::Malformed("the transfer ended before all slots were received"));
        }
        if log.last() != log.applied() {
            return Err(log.mismatch().into());
        }
        if opened.applied <= log.applied() {
            return Ok(None);
        }
        if opened.applied < replica.skips_to {
            return Err(log.mismatch().into());
        }
        if !replica.pass.is_for(opened) {
            return Err(Refusal::Full.into());
        }
        match fault_of(opened, log) {
            Some(fault) => Err(FillError::Malformed(fault)),
            None => Ok(Some(replica_no)),
        }
    }
}

/// Validates the state that a source reported, and describes the problem if there is one.
fn fault_of(opened: &SourceState, log: &ReplicaLog) -> Option<&'static str> {
    let SourceState { applied, applied_epoch, epochs, blocks, .. } = opened;
    let ascending = epochs
        .windows(2)
        .all(|pair| pair[0].epoch < pair[1].epoch && pair[0].first < pair[1].first);
    let ends =
        epochs.last().is_none_or(|last| last.first <= *applied && last.epoch == *applied_epoch);
    let begins = epochs.first().is_none_or(|first| first.first > Lsn::ZERO);
    // Both logs contain this replica's last applied record, so they must agree on its epoch
    // (invariant I2).
    let there = match epochs.partition_point(|span| span.first <= log.applied()) {
        0 => None,
        n => Some(epochs[n - 1].epoch),
    };
    let matches =
        there.is_none_or(|there| log.applied() == Lsn::ZERO || there == log.applied_epoch());
    let faults = [
        (!ascending || !ends || !begins, "an epoch history out of order"),
        (*applied_epoch == Epoch::ZERO, "records without an epoch"),
        (!matches, "its epoch history differs from this replica's"),
        (*blocks < log.blocks(), "its volume is smaller than this replica's"),
        (*blocks > BLOCKS_MAX, "its volume exceeds the maximum size"),
        (*applied > LSN_MAX, "an applied LSN beyond the maximum"),
    ];
    faults.into_iter().find_map(|(is_so, fault)| is_so.then_some(fault))
}
