//! Loads the store at startup, and repairs it before Raft runs.

use super::inner::Bootstrap;
use super::network::NetworkContext;
use super::{Incarnation, MetaError, snapshot_fetch};
use crate::CatalogueExport;
use crate::raft::LogId;
use crate::store::{LogStore, MetaStore, StateMachine, key};
use holdfast_io::crashsafe;
use holdfast_types::NodeId;
use openraft::StorageHelper;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use std::collections::{BTreeMap, BTreeSet};

/// The Raft log and state machine as loaded at startup, made consistent before Raft runs on them.
pub(super) struct StartupState {
    store: MetaStore,
    pub(super) log: LogStore,
    pub(super) machine: StateMachine,
    pub(super) bootstrap: Bootstrap,
    /// The members that the log lists, or the cluster's initial members if it lists none.
    pub(super) members: BTreeMap<NodeId, String>,
    /// Further addresses at which members may be found.
    pub(super) contacts: BTreeSet<String>,
}

impl StartupState {
    pub(super) async fn read(store: MetaStore) -> Result<Self, MetaError> {
        let mut machine = StateMachine::load(store.clone())?;
        let mut log = LogStore::new(store.clone(), machine.snapshot_coverage());
        let bootstrap = Bootstrap {
            acceptor: store.get(key::BALLOT)?.unwrap_or_default(),
            founding: store.get(key::FOUNDING)?,
            ..Bootstrap::default()
        };
        let mut members = known_members(&mut log, &mut machine).await?;
        if let Some(founding) = bootstrap.founding.as_ref().filter(|_| members.is_empty()) {
            let voters = founding.voters.iter();
            members = voters.map(|(id, founder)| (*id, founder.address.clone())).collect();
        }
        let contacts = store.get(key::CONTACTS)?.unwrap_or_default();
        Ok(Self { store, log, machine, bootstrap, members, contacts })
    }

    /// Exports the catalogue before a recovered group replaces it, because that group may have started
    /// from an older one, which lacks the keys of later volumes.
    pub(super) fn save_catalogue(&self, shared: &NetworkContext) -> Result<(), MetaError> {
        // A log that cannot be replayed must not keep the node out of the new group.
        let Ok(state) = self.store.replay_log().map(|it| it.state) else { return Ok(()) };
        let (node, incarnation) = (shared.config.node, *shared.incarnation.borrow());
        let export = CatalogueExport::of(state, node, incarnation);
        let Some(export) = export.filter(|it| it.state.last.is_some()) else { return Ok(()) };
        let log_index = export.log_index;
        let path = shared.config.dir.join(format!("replaced-{incarnation}-{log_index}.json"));
        crashsafe::atomic_write(&path, export.to_text().as_bytes())
            .map_err(|error| MetaError::Store { path, cause: error.to_string() })
    }

    /// Resets the store to join the incarnation `later`, whose addresses are `found`. The old
    /// catalogue stays visible until the new group replaces it.
    pub(super) async fn reset_for_new_group(
        self,
        later: Incarnation,
        found: BTreeSet<String>,
    ) -> Result<Self, MetaError> {
        let known = self.machine.catalogue().borrow().clone();
        let contacts = self.contacts.into_iter().chain(self.members.into_values()).chain(found);
        self.store.reset_for_new_group(later, &contacts.collect())?;
        let new = Self::read(self.store).await?;
        new.machine.show(known);
        Ok(new)
    }

    /// The last entry in the log or the snapshot.
    pub(super) async fn last_log_id(&mut self) -> Result<Option<LogId>, MetaError> {
        let logged = self.log.get_log_state().await.map_err(stopped)?.last_log_id;
        Ok(logged.max(self.machine.applied_state().await.map_err(stopped)?.0))
    }

    /// Fills a gap between the snapshot and the log with another member's snapshot.
    pub(super) async fn heal(&mut self, shared: &NetworkContext) -> Result<(), MetaError> {
        let gap = snapshot_fetch::lacks_up_to(&mut self.log, &mut self.machine).await;
        let Some(index) = gap.map_err(stopped)? else { return Ok(()) };
        tracing::warn!(
            index,
            "the metadata store is missing committed entries; fetching a snapshot from another member"
        );
        let fetched = shared.fetch_snapshot(&self.members, index).await;
        let (name, bytes, at) = fetched.map_err(|cause| self.store.log_gap_error(cause))?;
        snapshot_fetch::follow_leader_of(at, &mut self.log).await.map_err(stopped)?;
        self.machine.replace(&name, &bytes, at)?;
        self.log = LogStore::new(self.store.clone(), self.machine.snapshot_coverage());
        Ok(())
    }
}

pub(super) fn stopped(error: impl ToString) -> MetaError {
    MetaError::Stopped(error.to_string())
}

/// The last membership in the log, or else the one in the state machine.
async fn known_members(
    log: &mut LogStore,
    machine: &mut StateMachine,
) -> Result<BTreeMap<NodeId, String>, MetaError> {
    let in_log = StorageHelper::new(log, machine).last_membership_in_log(0).await;
    let last = match in_log.map_err(stopped)?.pop() {
        Some(last) => last,
        None => machine.applied_state().await.map_err(stopped)?.1,
    };
    Ok(last.nodes().map(|(id, node)| (id.0, node.addr.clone())).collect())
}
