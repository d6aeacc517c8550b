//! The state machine and its snapshots. The state is in memory, so a restart loads the snapshot and
//! replays the log that follows it.

use super::raft_snapshots::{RaftSnapshotCoverage, RaftSnapshotStore, StoredRaftSnapshot};
use super::{MetaStore, StoreError, key};
use crate::Catalogue;
use crate::raft::snapshot::Position;
use crate::raft::{
    ApplyResult, Entry, LogId, ReplicatedState, StorageError, StoredMembership, Types, snapshot,
};
use openraft::storage::RaftStateMachine;
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError};
use std::{io::Cursor, sync::Arc};
use tokio::sync::watch;

/// The state machine that openraft drives.
pub(crate) struct StateMachine {
    store: MetaStore,
    snapshots: RaftSnapshotStore,
    state: ReplicatedState,
    /// This is published before `applied`, so a reader that sees an index also sees its effect.
    catalogue: watch::Sender<Arc<Catalogue>>,
    applied: watch::Sender<u64>,
}

impl StateMachine {
    /// The state in the store's snapshot, or an empty one.
    pub(crate) fn load(store: MetaStore) -> Result<Self, StoreError> {
        let (snapshots, state) = RaftSnapshotStore::load(store.clone())?;
        let applied = state.last.map_or(0, |last| last.index);
        Ok(Self {
            catalogue: watch::Sender::new(state.catalogue.clone()),
            applied: watch::Sender::new(applied),
            store,
            snapshots,
            state,
        })
    }

    /// Durably replaces the state with a snapshot, before Raft starts.
    pub(crate) fn replace(
        &mut self,
        id: &str,
        bytes: &[u8],
        at: Option<LogId>,
    ) -> Result<(), StoreError> {
        self.snapshots.install(id, bytes, at)?;
        *self = Self::load(self.store.clone())?;
        Ok(())
    }

    /// Publishes `catalogue` until the state machine publishes its own.
    pub(crate) fn show(&self, catalogue: Arc<Catalogue>) {
        self.catalogue.send_replace(catalogue);
    }

    /// Subscribes to the last entry that the stored snapshot covers.
    pub(crate) fn snapshot_coverage(&self) -> watch::Receiver<RaftSnapshotCoverage> {
        self.snapshots.coverage()
    }

    /// Subscribes to the catalogue.
    pub(crate) fn catalogue(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.catalogue.subscribe()
    }

    /// Subscribes to the index of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn publish(&self) {
        let new = &self.state.catalogue;
        self.catalogue
            .send_if_modified(|held| !Arc::ptr_eq(&std::mem::replace(held, new.clone()), new));
        if let Some(last) = self.state.last {
            self.applied.send_replace(last.index);
        }
    }
}

pub(crate) fn as_snapshot(id: String, bytes: Vec<u8>, position: Position) -> Snapshot<Types> {
    let (last_log_id, last_membership) = position;
    let meta = SnapshotMeta { last_log_id, last_membership, snapshot_id: id };
    Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }
}

/// A copy of the state from which a snapshot is built.
pub(crate) struct Builder {
    store: MetaStore,
    snapshots: RaftSnapshotStore,
    state: ReplicatedState,
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let (snapshots, state) = (self.snapshots.clone(), self.state.clone());
        let built = self.store.run(move |_| {
            let bytes = snapshot::encode(&state);
            // The id is unique, so that a receiver never mixes the chunks of two snapshots.
            let id = uuid::Uuid::new_v4().to_string();
            snapshots.keep(&id, &bytes, state.last)?;
            Ok(as_snapshot(id, bytes, (state.last, state.membership)))
        });
        built.await.map_err(|error| StorageIOError::write_snapshot(None, &error).into())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.state.last, self.state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (mut applied, mut unerased) = (Vec::new(), None);
        for entry in entries {
            let (index, keys) = (entry.log_id.index, self.state.catalogue.encrypted_count());
            applied.push(self.state.apply(entry));
            if self.state.catalogue.encrypted_count() < keys {
                unerased = Some(index);
            }
        }
        if let Some(index) = unerased {
            let noted = self.store.run(move |store| store.put(key::UNERASED, &index)).await;
            noted.map_err(|error| StorageIOError::write_state_machine(&error))?;
        }
        self.publish();
        Ok(applied)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let (store, snapshots) = (self.store.clone(), self.snapshots.clone());
        Builder { store, snapshots, state: self.state.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::new(Cursor::new(Vec::new())))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<crate::raft::RaftId, openraft::BasicNode>,
        received: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = received.into_inner();
        let decoding = self.store.run(move |store| {
            let state = snapshot::decode(&bytes).map_err(|error| store.error(error))?;
            Ok((bytes, state))
        });
        let unreadable = |error| StorageIOError::read_snapshot(Some(meta.signature()), &error);
        let (bytes, state) = decoding.await.map_err(unreadable)?;
        let (snapshots, id, at) = (self.snapshots.clone(), meta.snapshot_id.clone(), state.last);
        let saved = self.store.run(move |_| snapshots.install(&id, &bytes, at)).await;
        saved.map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), &error))?;
        self.state = state;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let snapshots = self.snapshots.clone();
        let held = self.store.run(move |_| snapshots.current()).await;
        let held = held.map_err(|error| StorageIOError::read_snapshot(None, &error))?;
        Ok(held.map(|StoredRaftSnapshot { id, bytes, decoded }| as_snapshot(id, bytes, decoded)))
    }
}
