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
    DiskStoreError, Event, Tag,
    control::{ControlHandler, ControlKind, ControlOp},
    log::LogTransition,
    output::OutputQueues,
    replica::VolIx,
    replicas::ReplicaTable,
    write::space::SlotReservations,
};
use crate::store::{SlotStore, Torn};
use holdfast_io::DiskError;
use holdfast_types::{Epoch, ReplicaId, VolumeId};
use holdfast_wal::EntryId;

/// A pending reset of a suspect replica.
#[derive(Debug)]
struct Reset {
    tag: Tag,
    volume: VolIx,
    /// Whether the reset was requested before the current pass began, so that all the replica's
    /// entries are below the cut.
    cut: bool,
    /// Whether the reset is included in the checkpoint that is running or waiting at its barrier.
    staged: bool,
}

impl ControlHandler<'_> {
    pub(crate) fn take_floor(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId, epoch: Epoch) {
        match self.copy_of(id, replica) {
            Err(error) => self.out.emit(Event::VolumeChanged { tag, result: Err(error) }),
            Ok(at) => {
                let Some(volume) = self.replicas.get_mut(at) else { return };
                let floor = volume.log.promised().max(epoch);
                volume.log.step(LogTransition::Promise(floor));
                self.storage.space.drop_grants(self.replicas, at);
                self.send(ControlOp { tag, volume: at, id, what: ControlKind::Floor(floor) });
            }
        }
    }

    pub(crate) fn take_reset(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId, epoch: Epoch) {
        let result = match self.copy_of(id, replica) {
            Err(error) => Err(error),
            Ok(at) => match self.replicas.get_mut(at) {
                None => Err(DiskStoreError::NoVolume(id)),
                Some(volume) if !volume.suspect => Ok(()),
                Some(volume) if volume.map_lost => Err(DiskStoreError::Damaged(
                    "a part of the replica's map is lost, so the replica must be deleted"
                        .to_owned(),
                )),
                Some(volume) if epoch == Epoch::ZERO || volume.heard < epoch => {
                    Err(DiskStoreError::NotYetFenced { volume: id, epoch })
                }
                Some(_) => return self.begin_reset(tag, at),
            },
        };
        self.out.emit(Event::VolumeChanged { tag, result });
    }

    pub(crate) fn take_abandon(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId) {
        let result = match self.copy_of(id, replica) {
            Err(error) => Err(error),
            Ok(at) if self.replicas.get(at).is_some_and(|volume| volume.suspect) => {
                return self.begin_reset(tag, at);
            }
            Ok(_) => Ok(()),
        };
        self.out.emit(Event::VolumeChanged { tag, result });
    }

    fn begin_reset(&mut self, tag: Tag, at: VolIx) {
        let Some(volume) = self.replicas.get_mut(at) else { return };
        volume.end_hold();
        let settled = volume.log.settled();
        // A damaged WAL must stay unchanged until it is abandoned, so `drop_logs` truncates the log
        // later in that case.
        if !self.health.is_damaged() {
            self.replicas.truncate_log(
                at,
                settled,
                self.wal_queue.framed_upto(),
                &mut self.storage.space,
            );
        }
        self.clock.note_activity();
        self.controls.resets.0.push(Reset { tag, volume: at, cut: false, staged: false });
    }

    /// Ends the incompleteness of the replicas that have their lost records again.
    ///
    /// Every lost record that was applied had been committed. An engine's first append after the
    /// reset carries its commit LSN, which covers those records once it lies in the engine's epoch.
    pub(crate) fn review_torn(&mut self) {
        for volume in self.replicas.iter_mut().filter(|it| it.torn != Torn::No && !it.suspect) {
            let log = &volume.log;
            let has_commit = log.stream().is_some()
                && log.settled() >= log.commit()
                && log.epoch_at(log.settled()) == Some(log.promised());
            volume.torn = match volume.torn {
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
        id: VolumeId,
        replica: ReplicaId,
    ) -> Result<VolIx, DiskStoreError> {
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        let at = self.replicas.serving(id).map_err(|_| DiskStoreError::NoVolume(id))?;
        match self.replicas.get(at) {
            Some(volume) if volume.replica == replica && volume.created => Ok(at),
            _ => Err(DiskStoreError::NoVolume(id)),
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
            let volume = replicas.get(reset.volume);
            let state = volume.and_then(|volume| store.volume_mut(volume.id));
            if let Some(state) = state {
                (state.suspect, state.torn) = (false, Torn::Unknown);
            }
        }
    }

    /// Completes the staged resets after their checkpoint has become durable.
    pub(crate) fn finish(&mut self, replicas: &mut ReplicaTable, out: &mut OutputQueues) {
        for reset in self.0.extract_if(.., |reset| reset.staged) {
            let volume = replicas.get_mut(reset.volume);
            let result = match volume.filter(|volume| !volume.closing) {
                Some(volume) => {
                    (volume.suspect, volume.torn) = (false, Torn::Unknown);
                    Ok(())
                }
                None => {
                    Err(DiskStoreError::Damaged("the replica was deleted meanwhile".to_owned()))
                }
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
    for at in replicas.numbers() {
        let Some(log) = replicas.get(at).map(|volume| &volume.log) else { continue };
        assert!(
            log.settled() == log.applied(),
            "a damaged log has no settled but unapplied records"
        );
        replicas.truncate_log(at, log.applied(), upto, space);
    }
}
