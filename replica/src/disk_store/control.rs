//! Control operations: promises, truncation, and the creation and deletion of replicas. Each is a
//! WAL entry ordered with the records, and is answered once that entry is durable (invariant I8).
//! Invalid requests are rejected immediately.
//!
//! A damaged WAL accepts no entries. Promises are then persisted by a checkpoint that leaves the
//! WAL unchanged, and all other control operations are rejected.

use super::{
    DiskStoreError, Event, NewVolume, Tag,
    clock::TickClock,
    health::DiskStoreHealth,
    log::{LogTransition, VolumeLog},
    meta::{EntryBody, EntryMeta},
    output::OutputQueues,
    recovery::history::history_matches,
    recovery::rejoin::Resets,
    replica::{Replica, VolIx},
    replica_label::ReplicaLabels,
    replicas::ReplicaTable,
    storage::Storage,
    write::space::SlotReservations,
    write::wal_queue::{OutboxItem, WalQueue},
};
use crate::store::{Torn, VolumeState};
use holdfast_types::{
    Epoch, HistoryId, Lsn, VolumeId,
    mutant::{self, Mutant},
};
use holdfast_wal::EntryId;
use holdfast_wire::{Fence, Promise, Refusal, Truncate};
use std::sync::Arc;

/// A control operation that is not yet durable.
#[derive(Clone, Copy, Debug)]
pub(super) struct ControlOp {
    pub(super) tag: Tag,
    pub(super) volume: VolIx,
    /// The volume id, for replying after the replica has been removed.
    pub(super) id: VolumeId,
    pub(super) what: ControlKind,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ControlKind {
    Promise(Epoch),
    Floor(Epoch),
    Truncate(Epoch, Lsn),
    History(Epoch, HistoryId),
    Create,
    Delete,
}

/// Control operations that wait for something other than a WAL write.
#[derive(Debug, Default)]
pub(super) struct PendingControlOps {
    /// Operations that a checkpoint must persist because the WAL is damaged.
    by_checkpoint: Vec<ControlOp>,
    /// The number of operations in `by_checkpoint` that the running checkpoint includes.
    in_checkpoint: usize,
    /// Suspect replicas that are waiting to be reset.
    pub(super) resets: Resets,
    /// Durable deletions whose replicas have not been removed yet.
    deletions: Vec<ControlOp>,
    pub(super) replica_labels: ReplicaLabels,
}

/// Handles the calls that change a replica other than by appending records. Further methods are in
/// `history`, `rejoin`, `replica_label` and `lost_map`.
pub(super) struct ControlHandler<'a> {
    pub(super) controls: &'a mut PendingControlOps,
    pub(super) replicas: &'a mut ReplicaTable,
    pub(super) wal_queue: &'a mut WalQueue,
    pub(super) storage: &'a mut Storage,
    pub(super) clock: &'a mut TickClock,
    pub(super) out: &'a mut OutputQueues,
    pub(super) health: &'a DiskStoreHealth,
}

impl ControlHandler<'_> {
    pub(super) fn take_fence(&mut self, tag: Tag, fence: &Fence) {
        match self.try_fence(fence) {
            Err(refusal) => self.out.emit(Event::Promised { tag, result: Err(refusal) }),
            Ok(volume) => {
                let what = ControlKind::Promise(fence.epoch);
                let control = ControlOp { tag, volume, id: fence.volume, what };
                if mutant::active(Mutant::PromiseNotPersisted) {
                    return self.controls.confirm(control, self.replicas, self.out);
                }
                self.send(control);
            }
        }
    }

    fn try_fence(&mut self, fence: &Fence) -> Result<VolIx, Refusal> {
        let at = self.replicas.serving(fence.volume)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(volume) = self.replicas.get_mut(at) else {
            return Err(Refusal::Unknown);
        };
        if !history_matches(volume.history, fence.history) {
            return Err(Refusal::History { held: volume.history });
        }
        if fence.encrypted != volume.encrypted {
            return Err(Refusal::Encryption);
        }
        if !volume.floored {
            return Err(Refusal::Suspect);
        }
        let promised = volume.log.promised();
        if fence.epoch < promised && !mutant::active(Mutant::PromiseRegresses) {
            return Err(Refusal::Fenced { promised });
        }
        // The old engine is rejected from now on, and the new one gets its reply once the promise
        // is durable. A repeated promise is logged again, because its first entry may not be
        // durable yet.
        volume.log.step(LogTransition::Promise(fence.epoch));
        if fence.epoch > promised {
            self.storage.space.drop_grants(self.replicas, at);
        }
        Ok(at)
    }

    pub(super) fn take_truncate(&mut self, tag: Tag, truncate: &Truncate) {
        let Truncate { volume: id, epoch, last } = *truncate;
        match self.may_truncate(id, epoch, last) {
            Err(refusal) => self.out.emit(Event::Truncated { tag, result: Err(refusal) }),
            Ok(volume) => {
                self.send(ControlOp { tag, volume, id, what: ControlKind::Truncate(epoch, last) });
            }
        }
    }

    fn may_truncate(&self, id: VolumeId, epoch: Epoch, last: Lsn) -> Result<VolIx, Refusal> {
        let at = self.replicas.serving(id)?;
        if self.health.has_failed() {
            return Err(Refusal::DiskFailed);
        }
        let Some(volume) = self.replicas.get(at) else { return Err(Refusal::Unknown) };
        if volume.suspect {
            return Err(Refusal::Suspect);
        }
        volume.log.accept_truncate(epoch, last)?;
        Ok(at)
    }

    pub(super) fn take_create(&mut self, tag: Tag, new: &NewVolume) {
        if let Err(error) = self.try_create(tag, new) {
            self.out.emit(Event::VolumeChanged { tag, result: Err(error) });
        }
    }

    fn try_create(&mut self, tag: Tag, new: &NewVolume) -> Result<(), DiskStoreError> {
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        if self.health.is_damaged() {
            return Err(damaged_log());
        }
        if self.replicas.number(new.volume).is_some() {
            return Err(DiskStoreError::VolumeExists(new.volume));
        }
        let state = blank_state(new);
        let log = VolumeLog::new(Lsn::ZERO, Epoch::ZERO, Epoch::ZERO, Vec::new(), new.blocks);
        if !self.storage.store.add_volume(state) {
            return Err(DiskStoreError::TooManyVolumes);
        }
        let replica = Replica::new(new.volume, new.replica, new.history, log, false);
        let volume = self.replicas.add(Replica { encrypted: new.encrypted, ..replica });
        self.send(ControlOp { tag, volume, id: new.volume, what: ControlKind::Create });
        Ok(())
    }

    pub(super) fn take_delete(&mut self, tag: Tag, id: VolumeId) {
        let result = match (self.health.failure(), self.replicas.serving(id)) {
            (Some(error), _) => Err(error.clone().into()),
            (None, Err(_)) => Err(DiskStoreError::NoVolume(id)),
            // Reject the deletion: a damaged WAL cannot record it, so replay would restore the
            // replica.
            (None, Ok(_)) if self.health.is_damaged() => Err(damaged_log()),
            (None, Ok(at)) => Ok(at),
        };
        match result {
            Err(error) => self.out.emit(Event::VolumeChanged { tag, result: Err(error) }),
            Ok(volume) => {
                if let Some(volume) = self.replicas.get_mut(volume) {
                    volume.closing = true;
                }
                self.storage.space.drop_grants(self.replicas, volume);
                self.send(ControlOp { tag, volume, id, what: ControlKind::Delete });
            }
        }
    }

    pub(super) fn send(&mut self, control: ControlOp) {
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
    pub(super) fn send_again(&mut self) {
        for control in std::mem::take(&mut self.controls.by_checkpoint) {
            self.send(control);
        }
    }
}

impl ControlOp {
    /// Returns the WAL metadata for this operation, or `None` if it is no longer valid.
    pub(super) fn meta(&self, replicas: &ReplicaTable) -> Option<EntryMeta> {
        let volume = replicas.get(self.volume)?;
        let body = match self.what {
            ControlKind::Promise(epoch) | ControlKind::Floor(epoch) => EntryBody::Promise { epoch },
            ControlKind::Truncate(epoch, last) => {
                volume.log.accept_truncate(epoch, last).ok()?;
                EntryBody::Truncate { epoch, last }
            }
            ControlKind::History(epoch, history) => EntryBody::History { epoch, history },
            ControlKind::Create => EntryBody::Create {
                volume: volume.id,
                history: volume.history,
                blocks: volume.log.blocks(),
                encrypted: volume.encrypted,
            },
            ControlKind::Delete => EntryBody::Delete { volume: volume.id },
        };
        Some(EntryMeta::new(volume.replica, body))
    }

    /// Updates the in-memory state at the moment the operation's entry is appended to the WAL,
    /// which keeps it ordered with the records.
    pub(super) fn logged(
        &self,
        entry: EntryId,
        replicas: &mut ReplicaTable,
        space: &mut SlotReservations,
    ) {
        match self.what {
            ControlKind::Promise(_)
            | ControlKind::Floor(_)
            | ControlKind::History(..)
            | ControlKind::Create => {}
            ControlKind::Truncate(_, last) => {
                replicas.truncate_log(self.volume, last, entry, space)
            }
            ControlKind::Delete => {
                if let Some(volume) = replicas.get_mut(self.volume) {
                    volume.deleted = Some(entry);
                }
            }
        }
    }

    /// Returns the reply to an operation that was superseded before it was logged.
    pub(super) fn superseded_reply(
        &self,
        replicas: &ReplicaTable,
        health: &DiskStoreHealth,
    ) -> Event {
        let refusal = match (replicas.get(self.volume), self.what) {
            (Some(volume), ControlKind::Truncate(epoch, last)) => {
                volume.log.accept_truncate(epoch, last).err().unwrap_or(Refusal::Unknown)
            }
            _ => Refusal::Unknown,
        };
        self.refused(refusal, health)
    }

    /// Returns the reply to an operation that will never become durable.
    fn refused(&self, refusal: Refusal, health: &DiskStoreHealth) -> Event {
        let tag = self.tag;
        match self.what {
            ControlKind::Promise(_) => Event::Promised { tag, result: Err(refusal) },
            ControlKind::Truncate(..) => Event::Truncated { tag, result: Err(refusal) },
            ControlKind::Floor(_)
            | ControlKind::History(..)
            | ControlKind::Create
            | ControlKind::Delete => {
                let error = match health.failure() {
                    Some(error) => error.clone().into(),
                    None => DiskStoreError::NoVolume(self.id),
                };
                Event::VolumeChanged { tag, result: Err(error) }
            }
        }
    }
}

impl PendingControlOps {
    /// Whether any operation is waiting for a checkpoint because the WAL is damaged.
    pub(super) fn await_checkpoint(&self) -> bool {
        !self.by_checkpoint.is_empty()
    }

    /// Whether a deleted replica waits for the apply pass to release it.
    pub(super) fn has_deletions(&self) -> bool {
        !self.deletions.is_empty()
    }

    /// Assigns the waiting operations to the checkpoint that is starting.
    pub(super) fn checkpoint_begins(&mut self) {
        self.in_checkpoint = self.by_checkpoint.len();
    }

    /// Returns the operations that the completed checkpoint made durable.
    #[must_use]
    pub(super) fn take_checkpointed(&mut self) -> Vec<ControlOp> {
        self.by_checkpoint.drain(..self.in_checkpoint).collect()
    }

    /// Completes an operation that has become durable.
    pub(super) fn confirm(
        &mut self,
        control: ControlOp,
        replicas: &mut ReplicaTable,
        out: &mut OutputQueues,
    ) {
        let tag = control.tag;
        match control.what {
            ControlKind::Promise(epoch) => {
                let result = promise(replicas, control.volume, epoch);
                if let Some(volume) = replicas.get_mut(control.volume) {
                    volume.heard = volume.heard.max(epoch);
                }
                out.emit(Event::Promised { tag, result });
            }
            ControlKind::Floor(_) => {
                if let Some(volume) = replicas.get_mut(control.volume) {
                    volume.floored = true;
                }
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            ControlKind::Truncate(..) => out.emit(Event::Truncated { tag, result: Ok(()) }),
            ControlKind::History(..) => {
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            ControlKind::Create => {
                if let Some(volume) = replicas.get_mut(control.volume) {
                    volume.created = true;
                }
                out.emit(Event::VolumeChanged { tag, result: Ok(()) });
            }
            // `reap` replies once the replica is removed and its volume id can be reused.
            ControlKind::Delete => self.deletions.push(control),
        }
    }

    /// Removes the replicas whose deletion is durable. No checkpoint may omit a replica before
    /// then. Do not call this while a pass is applying, because it has writes and pins in flight.
    pub(super) fn reap(
        &mut self,
        replicas: &mut ReplicaTable,
        storage: &mut Storage,
        out: &mut OutputQueues,
    ) {
        while let Some(ControlOp { tag, volume: at, .. }) = self.deletions.pop() {
            let Some(id) = replicas.remove(at, &mut storage.space) else { continue };
            storage.store.remove_volume(id);
            out.emit(Event::VolumeChanged { tag, result: Ok(()) });
        }
    }

    /// After a disk failure, rejects the operations waiting here and then those in `unconfirmed`.
    pub(super) fn refuse_all(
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

fn promise(replicas: &ReplicaTable, at: VolIx, epoch: Epoch) -> Result<Promise, Refusal> {
    let Some(volume) = replicas.get(at).filter(|volume| !volume.closing) else {
        return Err(Refusal::Unknown);
    };
    let log = &volume.log;
    if log.promised() > epoch {
        return Err(Refusal::Fenced { promised: log.promised() });
    }
    // Every record accepted before the fence was logged before the promise.
    let last_lsn = log.durable();
    let last_epoch = log.epoch_at(last_lsn).unwrap_or_else(|| log.applied_epoch());
    Ok(Promise {
        volume: volume.id,
        epoch,
        last_epoch,
        last_lsn,
        epochs: log.epochs().iter().filter(|span| span.first <= last_lsn).copied().collect(),
        applied_lsn: log.applied(),
        fetched_lsn: volume.fetched.max(volume.skips_to),
        blocks: log.blocks_at(last_lsn),
        // The replica server tracks the leases and fills this in.
        lease_owed_ms: 0,
        suspect: volume.suspect,
    })
}

pub(super) fn damaged_log() -> DiskStoreError {
    DiskStoreError::Damaged("its log is damaged and accepts no entries".to_owned())
}

/// The state of a replica that has never been written.
pub(super) fn blank_state(new: &NewVolume) -> VolumeState {
    VolumeState {
        volume: new.volume,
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
