//! Control operations: promises, truncation, and the creation and deletion of replicas. Each is a
//! WAL entry ordered with the records, and is answered once that entry is durable (invariant I8).
//! Invalid requests are rejected immediately.
//!
//! A damaged WAL accepts no entries. Promises are then persisted by a checkpoint that leaves the
//! WAL unchanged, and all other control operations are rejected.

pub(crate) mod history;
pub(crate) mod lost_map;
pub(crate) mod rejoin;
pub(crate) mod replica_label;

use crate::disk_store::{
    Event, NewVolume, StoreError, Tag,
    control::rejoin::Resets,
    control::replica_label::ReplicaLabels,
    state::{
        clock::TickClock,
        control_op::{ControlKind, ControlOp},
        health::DiskStoreHealth,
        log::{LogTransition, ReplicaLog, history_matches},
        output::OutputQueues,
        replica::{Replica, ReplicaNo},
        replicas::ReplicaTable,
        storage::Storage,
        wal_queue::{OutboxItem, WalQueue},
    },
};
use crate::store::{Torn, VolumeState};
use holdfast_types::{
    Epoch, Lsn, StripeId,
    mutant::{self, Mutant},
};
use holdfast_wire::{Fence, Promise, Refusal, Truncate};
use std::sync::Arc;

/// Control operations that wait for something other than a WAL write.
#[derive(Debug, Default)]
pub(crate) struct PendingControlOps {
    /// Operations that a checkpoint must persist because the WAL is damaged.
    by_checkpoint: Vec<ControlOp>,
    /// The number of operations in `by_checkpoint` that the running checkpoint includes.
    in_checkpoint: usize,
    /// Suspect replicas that are waiting to be reset.
    pub(crate) resets: Resets,
    /// Durable deletions whose replicas have not been removed yet.
    deletions: Vec<ControlOp>,
    pub(crate) replica_labels: ReplicaLabels,
}

/// Handles the calls that change a replica other than by appending records. Further methods are in
/// `history`, `rejoin`, `replica_label` and `lost_map`.
pub(crate) struct ControlHandler<'a> {
    pub(crate) controls: &'a mut PendingControlOps,
    pub(crate) replicas: &'a mut ReplicaTable,
    pub(crate) wal_queue: &'a mut WalQueue,
    pub(crate) storage: &'a mut Storage,
    pub(crate) clock: &'a mut TickClock,
    pub(crate) out: &'a mut OutputQueues,
    pub(crate) health: &'a DiskStoreHealth,
}

impl ControlHandler<'_> {
    pub(crate) fn take_fence(&mut self, tag: Tag, fence: &Fence) {
        match self.try_fence(fence) {
            Err(refusal) => self.out.emit(Event::Promised { tag, result: Err(refusal) }),
            Ok(replica_no) => {
                let what = ControlKind::Promise(fence.epoch);
                let control = ControlOp { tag, replica_no, id: fence.stripe, what };
                if mutant::active(Mutant::PromiseNotPersisted) {
                    return self.controls.confirm(control, self.replicas, self.out);
                }
                self.send(control);
            }
        }
    }

    fn try_fence(&mut self, fence: &Fence) -> Result<ReplicaNo, Refusal> {
        let replica_no = self.replicas.serving(fence.stripe)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(replica) = self.replicas.get_mut(replica_no) else {
            return Err(Refusal::Unknown);
        };
        if !history_matches(replica.history, fence.history) {
            return Err(Refusal::History { held: replica.history });
        }
        if fence.encrypted != replica.encrypted {
            return Err(Refusal::Encryption);
        }
        if !replica.floored {
            return Err(Refusal::Suspect);
        }
        let promised = replica.log.promised();
        if fence.epoch < promised && !mutant::active(Mutant::PromiseRegresses) {
            return Err(Refusal::Fenced { promised });
        }
        // The old engine is rejected from now on, and the new one gets its reply once the promise
        // is durable. A repeated promise is logged again, because its first entry may not be
        // durable yet.
        replica.log.step(LogTransition::Promise(fence.epoch));
        if fence.epoch > promised {
            self.storage.space.drop_grants(self.replicas, replica_no);
        }
        Ok(replica_no)
    }

    pub(crate) fn take_truncate(&mut self, tag: Tag, truncate: &Truncate) {
        let Truncate { stripe: id, epoch, last } = *truncate;
        match self.may_truncate(id, epoch, last) {
            Err(refusal) => self.out.emit(Event::Truncated { tag, result: Err(refusal) }),
            Ok(replica_no) => {
                self.send(ControlOp {
                    tag,
                    replica_no,
                    id,
                    what: ControlKind::Truncate(epoch, last),
                });
            }
        }
    }

    fn may_truncate(&self, id: StripeId, epoch: Epoch, last: Lsn) -> Result<ReplicaNo, Refusal> {
        let replica_no = self.replicas.serving(id)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(replica) = self.replicas.get(replica_no) else { return Err(Refusal::Unknown) };
        if replica.suspect {
            return Err(Refusal::Suspect);
        }
        replica.log.accept_truncate(epoch, last)?;
        Ok(replica_no)
    }

    pub(crate) fn take_create(&mut self, tag: Tag, new: &NewVolume) {
        if let Err(error) = self.try_create(tag, new) {
            self.out.emit(Event::VolumeChanged { tag, result: Err(error) });
        }
    }

    fn try_create(&mut self, tag: Tag, new: &NewVolume) -> Result<(), StoreError> {
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        if self.health.is_damaged() {
            return Err(damaged_log());
        }
        if self.replicas.number(new.stripe).is_some() {
            return Err(StoreError::VolumeExists(new.stripe));
        }
        let state = blank_state(new);
        let log = ReplicaLog::new(Lsn::ZERO, Epoch::ZERO, Epoch::ZERO, Vec::new(), new.blocks);
        if !self.storage.store.add_volume(state) {
            return Err(StoreError::TooManyVolumes);
        }
        let replica = Replica::new(new.stripe, new.replica, new.history, log, false);
        let replica_no = self.replicas.add(Replica { encrypted: new.encrypted, ..replica });
        self.send(ControlOp { tag, replica_no, id: new.stripe, what: ControlKind::Create });
        Ok(())
    }

    pub(crate) fn take_delete(&mut self, tag: Tag, id: StripeId) {
        let result = match (self.health.failure(), self.replicas.serving(id)) {
            (Some(error), _) => Err(error.clone().into()),
            (None, Err(_)) => Err(StoreError::NoVolume(id)),
            // Reject the deletion: a damaged WAL cannot record it, so replay would restore the
            // replica.
            (None, Ok(_)) if self.health.is_damaged() => Err(damaged_log()),
            (None, Ok(replica_no)) => Ok(replica_no),
        };
        match result {
            Err(error) => self.out.emit(Event::VolumeChanged { tag, result: Err(error) }),
            Ok(replica_no) => {
                if let Some(replica) = self.replicas.get_mut(replica_no) {
                    replica.closing = true;
                }
                self.storage.space.drop_grants(self.replicas, replica_no);
                self.send(ControlOp { tag, replica_no, id, what: ControlKind::Delete });
            }
        }
    }

    pub(crate) fn send(&mut self, control: ControlOp) {
        self.clock.note_activity();
        if !self.health.is_damaged() {
            return self.wal_queue.send(OutboxItem::Control(control));
        }
        let (ControlKind::Promise(_) | ControlKind::Floor(_)) = control.what else {
            unreachable!("other control calls are refused on a damaged log")
        };
        // The next checkpoint copies the promise from the in-memory log.
        self.controls.by_checkpoint.push(control);
    }

    /// After a damaged WAL was abandoned, logs the operations that were still waiting for a
    /// checkpoint.
    pub(crate) fn send_again(&mut self) {
        for control in std::mem::take(&mut self.controls.by_checkpoint) {
            self.send(control);
        }
    }
}

impl PendingControlOps {
    /// Whether any operation is waiting for a checkpoint because the WAL is damaged.
    pub(crate) fn await_checkpoint(&self) -> bool {
        !self.by_checkpoint.is_empty()
    }

    /// Whether a deleted replica waits for the apply pass to release it.
    pub(crate) fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Assigns the waiting operations to the checkpoint that is starting.
    pub(crate) fn checkpoint_begins(&mut self) {
        self.in_checkpoint = self.by_checkpoint.len();
    }

    /// Returns the operations that the completed checkpoint made durable.
    #[must_use]
    pub(crate) fn take_checkpointed(&mut self) -> Vec<ControlOp> {
        self.by_checkpoint.drain(..self.in_checkpoint).collect()
    }

    /// Completes an operation that has become durable.
    pub(crate) fn confirm(
        &mut self,
        control: ControlOp,
        replicas: &mut ReplicaTable,
        out: &mut OutputQueues,
    ) {
        let tag = control.tag;
        match control.what {
            ControlKind::Promise(epoch) => {
                let result = promise(replicas, control.replica_no, epoch);
                if let Some(replica) = replicas.get_mut(control.replica_no) {
                    replica.heard = replica.heard.max(epoch);
                }
                out.emit(Event::Promised { tag, result });
            }
            ControlKind::Floor(_) => {
                if let Some(replica) = replicas.get_mut(control.replica_no) {
                    replica.floored = true;
                }
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            ControlKind::Truncate(..) => out.emit(Event::Truncated { tag, result: Ok(()) }),
            ControlKind::History(..) => {
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            ControlKind::Create => {
                if let Some(replica) = replicas.get_mut(control.replica_no) {
                    replica.created = true;
                }
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            // `reap` replies once the replica is removed and its volume id can be reused.
            ControlKind::Delete => self.deletions.push(control),
        }
    }

    /// Removes the replicas whose deletion is durable. No checkpoint may omit a replica before
    /// then. Do not call this while a pass is applying, because it has writes and pins in flight.
    pub(crate) fn reap(
        &mut self,
        replicas: &mut ReplicaTable,
        storage: &mut Storage,
        out: &mut OutputQueues,
    ) {
        while let Some(ControlOp { tag, replica_no, .. }) = self.deletions.pop() {
            let Some(id) = replicas.remove(replica_no, &mut storage.space) else { continue };
            storage.store.remove_volume(id);
            out.emit(Event::VolumeChanged { tag, result: Ok(()) });
        }
    }

    /// After a disk failure, rejects the operations waiting here and then those in `unconfirmed`.
    pub(crate) fn refuse_all(
        &mut self,
        unconfirmed: Vec<ControlOp>,
        health: &DiskStoreHealth,
        out: &mut OutputQueues,
    ) {
        let waiting = self.by_checkpoint.drain(..).chain(self.deletions.drain(..));
        for control in waiting.chain(unconfirmed) {
            out.emit(control.refused(Refusal::DiskFailed, health));
        }
    }
}

fn promise(
    replicas: &ReplicaTable,
    replica_no: ReplicaNo,
    epoch: Epoch,
) -> Result<Promise, Refusal> {
    let Some(replica) = replicas.get(replica_no).filter(|replica| !replica.closing) else {
        return Err(Refusal::Unknown);
    };
    let log = &replica.log;
    if log.promised() > epoch {
        return Err(Refusal::Fenced { promised: log.promised() });
    }
    // Every record accepted before the fence was logged before the promise.
    let last_lsn = log.durable();
    let last_epoch = log.epoch_at(last_lsn).unwrap_or_else(|| log.applied_epoch());
    Ok(Promise {
        stripe: replica.stripe,
        epoch,
        last_epoch,
        last_lsn,
        epochs: log.epochs().iter().filter(|span| span.first <= last_lsn).copied().collect(),
        applied_lsn: log.applied(),
        fetched_lsn: replica.fetched.max(replica.skips_to),
        blocks: log.blocks_at(last_lsn),
        // The replica server tracks the leases and fills this in.
        lease_owed_ms: 0,
        suspect: replica.suspect,
    })
}

pub(crate) fn damaged_log() -> StoreError {
    StoreError::Damaged("its log is damaged and accepts no entries".to_owned())
}

/// The state of a replica that has never been written.
pub(crate) fn blank_state(new: &NewVolume) -> VolumeState {
    VolumeState {
        stripe: new.stripe,
        replica: new.replica,
        history: new.history,
        blocks: new.blocks,
        encrypted: new.encrypted,
        applied: Lsn::ZERO,
        fetched: Lsn::ZERO,
        base: None,
        reverts: Vec::new(),
        torn: Torn::No,
        applied_epoch: Epoch::ZERO,
        promised: Epoch::ZERO,
        suspect: false,
        map_lost: false,
        epochs: Vec::new(),
        replica_label: Arc::default(),
    }
}
