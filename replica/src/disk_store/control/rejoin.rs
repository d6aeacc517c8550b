//! Returns a replica to service after its WAL was damaged.
//!
//! Such a replica is *suspect*: it may have lost acknowledged records and promises. What it still
//! holds is correct but possibly incomplete, so it recovers in two steps:
//! 1. It rejects fences until it learns an upper bound on its lost promises, which is the latest
//!    epoch that the metadata group has granted ([`DiskStore::set_floor`]). It then makes promises
//!    normally, but its log counts towards no quorum.
//! 2. Once it is out of the replica set, nothing relies on its acknowledgements, and it can be
//!    reset to its applied state ([`DiskStore::reset`]). It then catches up like any lagging replica.
//!
//! The replica must be out of the set at the moment of the reset, with no proposal in flight to add
//! it back. An engine that has not noticed the restart may still consider it up to date, and
//! propose it as a member based on lost data. A reset therefore has two preconditions. First, the
//! current epoch's engine must have fenced the replica since the restart, which discards the
//! engine's old view. Second, the metadata group must afterwards have confirmed the set without it
//! under a new generation, which voids earlier proposals. This module checks the first, and the
//! caller ensures the second.
//!
//! An interrupted apply pass may have left in-place writes of committed records above the applied
//! LSN. Catch-up fetches every record or changed slot above that LSN, so they are all rewritten
//! before the replica votes again. Until then, the replica is durably marked as incomplete
//! ([`Torn`]), so that no operator recovers the volume from it.
//!
//! All replicas on a disk share the damaged WAL, which accepts no entries. The first reset abandons
//! it. Its committed records are applied for all replicas, and one checkpoint then persists the
//! maps and data, the *suspect* flag of the other replicas, and a WAL start above everything in the
//! ring, in that order. Until the superblock is written nothing has changed, and afterwards the WAL
//! is healthy and empty.
//!
//! [`DiskStore::set_floor`]: crate::disk_store::DiskStore::set_floor
//! [`DiskStore::reset`]: crate::disk_store::DiskStore::reset

use crate::disk_store::{
    Event, StoreError, Tag,
    control::ControlHandler,
    state::{
        control_op::{ControlKind, ControlOp},
        log::LogTransition,
        output::OutputQueues,
        replica::ReplicaNo,
        replicas::ReplicaTable,
        space::SlotReservations,
    },
};
use crate::store::{SlotStore, Torn};
use holdfast_io::DiskError;
use holdfast_types::{Epoch, ReplicaId, StripeId};
use holdfast_wal::EntryId;

/// A pending reset of a suspect replica.
#[derive(Debug)]
struct Reset {
    tag: Tag,
    replica_no: ReplicaNo,
    /// Whether the reset was requested before the current pass began, so that all the replica's
    /// entries are below the cut.
    cut: bool,
    /// Whether the reset is included in the checkpoint that is running or waiting at its barrier.
    staged: bool,
}

impl ControlHandler<'_> {
    pub(crate) fn take_floor(
        &mut self,
        tag: Tag,
        id: StripeId,
        replica_id: ReplicaId,
        epoch: Epoch,
    ) {
        match self.copy_of(id, replica_id) {
            Err(error) => self.out.emit(Event::VolumeChanged { tag, result: Err(error) }),
            Ok(replica_no) => {
                let Some(replica) = self.replicas.get_mut(replica_no) else { return };
                let floor = replica.log.promised().max(epoch);
                replica.log.step(LogTransition::Promise(floor));
                self.storage.space.drop_grants(self.replicas, replica_no);
                self.send(ControlOp { tag, replica_no, id, what: ControlKind::Floor(floor) });
            }
        }
    }

    pub(crate) fn take_reset(
        &mut self,
        tag: Tag,
        id: StripeId,
        replica_id: ReplicaId,
        epoch: Epoch,
    ) {
        let result = match self.copy_of(id, replica_id) {
            Err(error) => Err(error),
            Ok(replica_no) => match self.replicas.get_mut(replica_no) {
                None => Err(StoreError::NoVolume(id)),
                Some(replica) if !replica.suspect => Ok(()),
                Some(replica) if replica.map_lost => Err(StoreError::Damaged(
                    "a part of the replica's map is lost, so the replica must be deleted"
                        .to_owned(),
                )),
                Some(replica) if epoch == Epoch::ZERO || replica.heard < epoch => {
                    Err(StoreError::NotYetFenced { stripe: id, epoch })
                }
                Some(_) => return self.begin_reset(tag, replica_no),
            },
        };
        self.out.emit(Event::VolumeChanged { tag, result });
    }

    pub(crate) fn take_abandon(&mut self, tag: Tag, id: StripeId, replica_id: ReplicaId) {
        let result = match self.copy_of(id, replica_id) {
            Err(error) => Err(error),
            Ok(replica_no)
                if self.replicas.get(replica_no).is_some_and(|replica| replica.suspect) =>
            {
                return self.begin_reset(tag, replica_no);
            }
            Ok(_) => Ok(()),
        };
        self.out.emit(Event::VolumeChanged { tag, result });
    }

    fn begin_reset(&mut self, tag: Tag, replica_no: ReplicaNo) {
        let Some(replica) = self.replicas.get_mut(replica_no) else { return };
        replica.end_hold();
        let settled = replica.log.settled();
        // A damaged WAL must stay unchanged until it is abandoned, so `drop_logs` truncates the log
        // later in that case.
        if !self.health.is_damaged() {
            self.replicas.truncate_log(
                replica_no,
                settled,
                self.wal_queue.framed_upto(),
                &mut self.storage.space,
            );
        }
        self.clock.note_activity();
        self.controls.resets.0.push(Reset { tag, replica_no, cut: false, staged: false });
    }

    /// Ends the incompleteness of the replicas that have their lost records again.
    ///
    /// Every lost record that was applied had been committed. An engine's first append after the
    /// reset carries its commit LSN, which covers those records once it lies in the engine's epoch.
    pub(crate) fn review_torn(&mut self) {
        for replica in self.replicas.iter_mut().filter(|it| it.torn != Torn::No && !it.suspect) {
            let log = &replica.log;
            let has_commit = log.stream().is_some()
                && log.settled() >= log.commit()
                && log.epoch_at(log.settled()) == Some(log.promised());
            replica.torn = match replica.torn {
                Torn::Unknown if has_commit => Torn::Upto(log.settled()),
                Torn::Upto(lsn) if lsn <= log.applied() => Torn::No,
                _ => continue,
            };
            self.controls.replica_labels.changed(self.clock.now_ms());
        }
    }

    /// Finds this exact replica of the volume, if it exists and the disk has not failed.
    pub(crate) fn copy_of(
        &self,
        id: StripeId,
        replica_id: ReplicaId,
    ) -> Result<ReplicaNo, StoreError> {
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        let replica_no = self.replicas.serving(id).map_err(|_| StoreError::NoVolume(id))?;
        match self.replicas.get(replica_no) {
            Some(replica) if replica.id == replica_id && replica.created => Ok(replica_no),
            _ => Err(StoreError::NoVolume(id)),
        }
    }
}

/// The pending resets of a disk.
#[derive(Debug, Default)]
pub(crate) struct Resets(Vec<Reset>);

impl Resets {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Assigns the pending resets to the pass that is starting.
    pub(crate) fn cut(&mut self) {
        for reset in &mut self.0 {
            reset.cut = true;
        }
    }

    /// Stores those replicas as torn instead of suspect with the next checkpoint.
    pub(crate) fn stage(&mut self, replicas: &ReplicaTable, store: &mut SlotStore) {
        for reset in self.0.iter_mut().filter(|reset| reset.cut) {
            reset.staged = true;
            // A replica that was deleted in the meantime has no stored state to update.
            let replica = replicas.get(reset.replica_no);
            let state = replica.and_then(|replica| store.volume_mut(replica.stripe));
            if let Some(state) = state {
                (state.suspect, state.torn) = (false, Torn::Unknown);
            }
        }
    }

    /// Completes the staged resets after their checkpoint has become durable.
    pub(crate) fn finish(&mut self, replicas: &mut ReplicaTable, out: &mut OutputQueues) {
        for reset in self.0.extract_if(.., |reset| reset.staged) {
            let replica = replicas.get_mut(reset.replica_no);
            let result = match replica.filter(|replica| !replica.closing) {
                Some(replica) => {
                    (replica.suspect, replica.torn) = (false, Torn::Unknown);
                    Ok(())
                }
                None => Err(StoreError::Damaged("the replica was deleted meanwhile".to_owned())),
            };
            out.emit(Event::VolumeChanged { tag: reset.tag, result });
        }
    }

    /// Fails all pending resets after a disk failure.
    pub(crate) fn refuse_all(&mut self, error: &DiskError, out: &mut OutputQueues) {
        for reset in self.0.drain(..) {
            out.emit(Event::VolumeChanged { tag: reset.tag, result: Err(error.clone().into()) });
        }
    }
}

/// Drops the uncommitted records of a damaged WAL, after all its committed records are applied.
pub(crate) fn drop_logs(replicas: &mut ReplicaTable, upto: EntryId, space: &mut SlotReservations) {
    for replica_no in replicas.numbers() {
        let Some(log) = replicas.get(replica_no).map(|replica| &replica.log) else { continue };
        assert!(
            log.settled() == log.applied(),
            "a damaged log has no settled but unapplied records"
        );
        replicas.truncate_log(replica_no, log.applied(), upto, space);
    }
}
