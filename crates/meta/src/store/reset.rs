//! Store operations for cluster recovery: replay, reset and replacement.

use super::raft_snapshots::RaftSnapshotStore;
use super::{
    FILE, LOG, LogStore, MetaStore, SINGLETONS, StoreError, create, fill, insert_all, key, value,
};
use crate::MetaError;
use crate::group::Incarnation;
use crate::raft::repr::{LogIdRepr, VoteRepr};
use crate::raft::{ReplicatedState, Vote, snapshot};
use holdfast_io::crashsafe;
use holdfast_types::{ClusterId, NodeId};
use redb::Durability;
use std::collections::BTreeSet;
use std::path::Path;

/// The state after applying the whole log, including entries that are not known to be committed.
pub(crate) struct ReplayedState {
    pub(crate) state: ReplicatedState,
    /// The number of entries at the end that may never have been committed.
    pub(crate) unconfirmed: u64,
}

impl MetaStore {
    /// Whether `dir` contains a store.
    pub(crate) fn is_in(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    /// Applies the whole log offline, regardless of the commit index.
    pub(crate) fn replay_log(&self) -> Result<ReplayedState, StoreError> {
        let (snapshots, mut state) = RaftSnapshotStore::load(self.clone())?;
        let next = state.last.map_or(0, |last| last.index + 1);
        let log = LogStore::new(self.clone(), snapshots.coverage());
        let entries = log.entries(next.., usize::MAX)?;
        if entries.first().is_some_and(|first| first.log_id.index != next) {
            return Err(self.error("there is a gap between its snapshot and its log"));
        }
        let confirmed = self.log_id(key::COMMITTED)?.map(|at| at.index);
        let confirmed = confirmed.max(state.last.map(|last| last.index));
        for entry in entries {
            state.apply(entry);
        }
        let last = state.last.map_or(0, |last| last.index);
        Ok(ReplayedState { state, unconfirmed: last.saturating_sub(confirmed.unwrap_or(0)) })
    }

    /// Binds this node to a cluster and an incarnation. Only
    /// [`reset_for_new_group`](Self::reset_for_new_group) changes the incarnation afterwards.
    pub(crate) fn bind(
        &self,
        cluster: ClusterId,
        incarnation: Incarnation,
    ) -> Result<(), StoreError> {
        let (cluster, incarnation) = (value::encode(&cluster), value::encode(&incarnation));
        let values = [(key::CLUSTER, cluster), (key::INCARNATION, incarnation)];
        self.write(Durability::Immediate, |txn| insert_all(txn, &values))
    }

    /// Discards the Raft state in one transaction, so that the node joins `incarnation` as a new
    /// member. Its old votes and acknowledgements are irrelevant there, because the new group
    /// rejects the old one's messages. `contacts` are addresses at which members may be found.
    pub(crate) fn reset_for_new_group(
        &self,
        incarnation: Incarnation,
        contacts: &BTreeSet<String>,
    ) -> Result<(), StoreError> {
        let (incarnation, contacts) = (value::encode(&incarnation), value::encode(contacts));
        self.write(Durability::Immediate, |txn| {
            txn.open_table(LOG)?.retain(|_, _| false)?;
            let mut one = txn.open_table(SINGLETONS)?;
            let raft = [key::VOTE, key::COMMITTED, key::PURGED, key::SNAPSHOT_ID, key::SNAPSHOT];
            for key in raft.into_iter().chain([key::FOUNDING, key::BALLOT, key::LATER]) {
                one.remove(key)?;
            }
            one.insert(key::INCARNATION, incarnation.as_slice())?;
            one.insert(key::CONTACTS, contacts.as_slice())?;
            Ok(())
        })
    }

    /// Replaces the store in `dir` with one that holds only `state`. The old store is kept, with
    /// `suffix` after its name.
    pub(crate) fn replace(
        dir: &Path,
        node: NodeId,
        cluster: ClusterId,
        incarnation: Incarnation,
        state: &ReplicatedState,
        suffix: &str,
    ) -> Result<(), MetaError> {
        let path = dir.join(FILE);
        let fail = |cause: String| MetaError::Store { path: path.clone(), cause };
        crashsafe::create_dir(dir).map_err(|error| fail(error.to_string()))?;
        if path.exists() {
            let old = dir.join(format!("{FILE}.{suffix}"));
            let kept = std::fs::hard_link(&path, &old).or_else(|_| {
                std::fs::copy(&path, &old)?;
                std::fs::File::open(&old)?.sync_all()
            });
            kept.map_err(|error| fail(error.to_string()))?;
        }
        let Some(last) = state.last else {
            let cause = "the catalogue has no applied log entry to initialise the store from";
            return Err(fail(cause.to_owned()));
        };
        let vote = Vote::new(last.leader_id.term, last.leader_id.node_id);
        let values = [
            (key::VOTE, value::encode(&VoteRepr::from(vote))),
            (key::PURGED, value::encode(&LogIdRepr::from(last))),
            (key::COMMITTED, value::encode(&LogIdRepr::from(last))),
            (key::SNAPSHOT_ID, value::encode(&uuid::Uuid::new_v4().to_string())),
            (key::SNAPSHOT, value::encode(&snapshot::encode(state))),
            (key::CLUSTER, value::encode(&cluster)),
            (key::INCARNATION, value::encode(&incarnation)),
        ];
        // The new file is durable before it is renamed, so a crash leaves either the old store or
        // the new one.
        let made = create(dir, &path, |db| {
            fill(db, node)?;
            let txn = db.begin_write()?;
            insert_all(&txn, &values)?;
            Ok(txn.commit()?)
        });
        made.map_err(|error| fail(error.to_string()))
    }
}
