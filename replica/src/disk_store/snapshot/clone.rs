//! Creates the replicas of clones.
//!
//! A clone has no WAL entry. It is added to the store between checkpoints, and serves once the next
//! one is durable. Recovery therefore never has to load a snapshot's map.

use crate::disk_store::{
    Event, NewVolume, StoreError, Tag,
    control::{blank_state, damaged_log},
    snapshot::tasks::SnapshotHandler,
    state::{
        apply_phase::ApplyPhase,
        log::ReplicaLog,
        replica::{Replica, ReplicaNo},
    },
};
use crate::store::{MapId, NotReady, Unreadable, VolumeState};
use holdfast_types::{EpochSpan, Lsn, SnapshotId};
use holdfast_wire::snapshot::CLONE_EPOCH;
use std::sync::Arc;

/// A call of [`DiskStore::create_clone`](crate::disk_store::DiskStore::create_clone).
#[derive(Debug)]
pub(crate) struct PendingClone {
    pub(crate) tag: Tag,
    pub(crate) new: NewVolume,
    pub(crate) origin: SnapshotId,
    pub(crate) read_only: bool,
    pub(crate) label: Arc<[u8]>,
    /// The replica, once it is in the store.
    pub(crate) added: Option<ReplicaNo>,
}

impl SnapshotHandler<'_> {
    /// Adds the clones whose origin is ready, and rejects those that cannot be created.
    pub(crate) fn turn_clones(&mut self) {
        for mut clone in std::mem::take(&mut self.tasks.clones) {
            match self.try_clone(&mut clone) {
                Ok(()) => self.tasks.clones.push(clone),
                Err(error) => {
                    self.out.emit(Event::VolumeChanged { tag: clone.tag, result: Err(error) })
                }
            }
        }
    }

    fn try_clone(&mut self, clone: &mut PendingClone) -> Result<(), StoreError> {
        let PendingClone { new, origin, .. } = &*clone;
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        if clone.added.is_some() || self.apply_phase == ApplyPhase::Checkpoint {
            return Ok(());
        }
        if self.health.is_damaged() {
            return Err(damaged_log());
        }
        if self.replicas.number(new.stripe).is_some() {
            return Err(StoreError::VolumeExists(new.stripe));
        }
        let Some(snapshot) = self.storage.store.frozen_state(*origin) else {
            let mut logs = self.replicas.with_snapshot_ops().collect::<Vec<_>>().into_iter();
            let is_coming = logs.any(|replica_no| self.expedite_snapshot(replica_no, *origin));
            return if is_coming { Ok(()) } else { Err(StoreError::NoSnapshot(*origin)) };
        };
        if new.blocks < snapshot.blocks || new.encrypted != snapshot.encrypted {
            let cause = "a clone must be as large as its snapshot, and encrypted if that is";
            return Err(StoreError::Options(cause.to_owned()));
        }
        let applied = snapshot.applied;
        if !clone.read_only
            && !self
                .storage
                .has_space_to_share(self.storage.store.page_count(MapId::Frozen(*origin)))
        {
            return if self.storage.store.can_grow() { Ok(()) } else { Err(StoreError::NoRoom) };
        }
        match self.storage.store.prepare_fork(*origin) {
            Ok(()) => {}
            Err(NotReady::Loading) => return Ok(()),
            Err(NotReady::Unreadable(Unreadable::Disk(error))) => return Err(error.into()),
            Err(NotReady::Unreadable(Unreadable::Damaged)) => {
                return Err(StoreError::Damaged(format!(
                    "the map of snapshot {origin} fails its checksum"
                )));
            }
        }
        let epochs = vec![EpochSpan { epoch: CLONE_EPOCH, first: Lsn::new(1) }];
        let log = ReplicaLog::new(applied, CLONE_EPOCH, CLONE_EPOCH, epochs.clone(), new.blocks);
        let fits = clone.label.len() <= crate::REPLICA_LABEL_BYTES_MAX;
        let replica_label = if fits { clone.label.clone() } else { Arc::default() };
        let state = VolumeState {
            replica_label: replica_label.clone(),
            applied,
            applied_epoch: CLONE_EPOCH,
            promised: CLONE_EPOCH,
            epochs,
            ..blank_state(new)
        };
        if !self.storage.store.add_clone(state, *origin) {
            return Err(StoreError::TooManyVolumes);
        }
        // Until the checkpoint, the replica rejects every call, because its WAL entries would
        // belong to no replica after a crash.
        let replica = Replica::new(new.stripe, new.replica, new.history, log, false);
        clone.added = Some(self.replicas.add(Replica {
            encrypted: new.encrypted,
            closing: true,
            replica_label,
            ..replica
        }));
        Ok(())
    }

    /// Activates the clones that a durable checkpoint has just stored.
    pub(crate) fn confirm_clones(&mut self) {
        for clone in self.tasks.clones.extract_if(.., |clone| clone.added.is_some()) {
            if let Some(replica) =
                clone.added.and_then(|replica_no| self.replicas.get_mut(replica_no))
            {
                (replica.created, replica.closing) = (true, false);
            }
            self.out.emit(Event::VolumeChanged { tag: clone.tag, result: Ok(()) });
        }
    }
}
