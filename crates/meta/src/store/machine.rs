//! The state machine and its snapshots. The state is in memory, so a restart loads the snapshot and
//! replays the log that follows it.

use super::raft_snapshots::{RaftSnapshotCoverage, RaftSnapshotStore, StoredRaftSnapshot};
use super::{MetaStore, StoreError, key};
use crate::Catalogue;
use crate::raft::snapshot::Position;
use crate::raft::{
    LogId, ReplicatedState, Snapshot, SnapshotData, SnapshotMeta, StoredMembership, Types, snapshot,
};
use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use std::{io, sync::Arc};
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

pub(crate) fn as_snapshot(id: String, bytes: Vec<u8>, position: Position) -> Snapshot {
    let (last_log_id, last_membership) = position;
    Snapshot {
        meta: SnapshotMeta { last_log_id, last_membership },
        snapshot: SnapshotData { id, bytes },
    }
}

/// A copy of the state from which a snapshot is built.
pub(crate) struct Builder {
    store: MetaStore,
    snapshots: RaftSnapshotStore,
    state: ReplicatedState,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (snapshots, state) = (self.snapshots.clone(), self.state.clone());
        let built = self.store.run(move |_| {
            let bytes = snapshot::encode(&state);
            let id = uuid::Uuid::new_v4().to_string();
            snapshots.keep(&id, &bytes, state.last)?;
            Ok(as_snapshot(id, bytes, (state.last, state.membership)))
        });
        Ok(built.await?)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.state.last, self.state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut responses, mut unerased) = (Vec::new(), None);
        while let Some((entry, responder)) = entries.try_next().await? {
            let (index, keys) = (entry.log_id.index, self.state.catalogue.encrypted_count());
            let result = self.state.apply(entry);
            responses.extend(responder.map(|responder| (responder, result)));
            if self.state.catalogue.encrypted_count() < keys {
                unerased = Some(index);
            }
        }
        if let Some(index) = unerased {
            self.store.run(move |store| store.put(key::UNERASED, &index)).await?;
        }
        // A proposer must find its change in the catalogue once it has the response.
        self.publish();
        for (responder, result) in responses {
            responder.send(result);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let (store, snapshots) = (self.store.clone(), self.snapshots.clone());
        Builder { store, snapshots, state: self.state.clone() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let installed = self.store.run(move |store| {
            let state = snapshot::decode(&data.bytes).map_err(|error| store.error(error))?;
            snapshots.install(&data.id, &data.bytes, state.last)?;
            Ok(state)
        });
        self.state = installed.await?;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshots = self.snapshots.clone();
        let held = self.store.run(move |_| snapshots.current()).await?;
        Ok(held.map(|StoredRaftSnapshot { id, bytes, decoded }| as_snapshot(id, bytes, decoded)))
    }
}
