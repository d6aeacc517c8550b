//! The Raft group, as the daemon uses it.

mod address_overrides;
mod bootstrap;
mod discovery;
mod elections;
mod erase;
mod fork;
mod formation;
mod handle;
mod incarnation;
mod inner;
pub(crate) mod level;
mod manager;
pub(crate) mod message;
mod network;
mod observer;
mod peer_history;
mod presence;
mod propose;
mod raft_peer;
mod receive;
mod refetch;
mod resign;
mod silence;
mod single_instance;
mod snapshot_fetch;
mod startup;
mod timing;
mod types;

#[cfg(test)]
mod tests;

pub use incarnation::Incarnation;
pub use level::{BlockReason, Blocker, LevelBlocked, LevelPolicy, MANUAL_LEVEL_TAG, OutdatedPeer};
pub use message::MESSAGE_BYTES_MAX;
pub use presence::Presence;
pub use refetch::{RefetchError, refetch_store};
pub use types::{
    BootstrapMode, BoxFuture, MetaConfig, MetaError, MetaStatus, ProposeError, Transport,
};

use crate::{Catalogue, CatalogueExport, Command, CommandOutcome, FeatureLevel, Rejected};
use holdfast_types::{ClusterId, NodeId};
use inner::GroupInner;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The delay between attempts to reach a leader, well above a round trip and well below an election
/// timeout.
const RETRY: Duration = Duration::from_millis(50);

/// Settings that only tests change.
#[derive(Clone, Copy, Debug)]
struct Tuning {
    /// The entries between two snapshots, which bounds the replay at a restart.
    snapshot_logs: u64,
    /// The entries that are kept before a snapshot, for followers that were briefly unavailable.
    keep_logs: u64,
    /// The bytes of a snapshot in one message.
    snapshot_chunk_bytes: usize,
    /// Whether a new cluster starts at the newest feature level. Earlier releases store none.
    raises_at_formation: bool,
    /// Whether a learner must be in the catalogue before it votes. A group without a node around it
    /// never registers.
    awaits_registration: bool,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            snapshot_logs: 2000,
            keep_logs: 500,
            snapshot_chunk_bytes: 1 << 20,
            raises_at_formation: true,
            awaits_registration: true,
        }
    }
}

/// This node's handle on the metadata group. Cloned handles share the same state.
#[derive(Clone)]
pub struct MetaGroup {
    inner: Arc<GroupInner>,
    /// The background tasks, which are aborted when the last clone is dropped.
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl MetaGroup {
    /// Opens the store in `config.dir`, creating that directory but not its parent. A node that
    /// belongs to a cluster participates immediately. Any other waits for
    /// [`form_or_join`](Self::form_or_join).
    ///
    /// # Errors
    /// The store cannot be opened or belongs to another node; a setting is out of range.
    pub async fn open(
        config: MetaConfig,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, MetaError> {
        Self::open_tuned(config, Tuning::default(), transport).await
    }

    async fn open_tuned(
        config: MetaConfig,
        tuning: Tuning,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, MetaError> {
        let inner = GroupInner::open(config, tuning, transport).await?;
        let mut tasks = JoinSet::new();
        let mut spawn = |task: BoxFuture<'static, ()>| tasks.spawn(task);
        spawn(Box::pin(inner.clone().follow()));
        if inner.shared.config.is_compute {
            spawn(Box::pin(inner.clone().observe()));
        } else {
            spawn(Box::pin(inner.clone().run_discovery()));
            spawn(Box::pin(inner.clone().elect_despite_late_votes()));
            spawn(Box::pin(inner.clone().manage(tuning)));
            spawn(Box::pin(inner.clone().watch_for_fork()));
            spawn(Box::pin(inner.clone().compare_with_lower_leaders()));
        }
        spawn(Box::pin(inner.clone().run_level_controller()));
        let leaving = inner.clone();
        spawn(Box::pin(async move { drop(leaving.is_superseded().await) }));
        spawn(Box::pin(inner.clone().campaign_when_caught_up()));
        spawn(Box::pin(inner.clone().erase()));
        Ok(Self { inner, tasks: Arc::new(Mutex::new(tasks)) })
    }

    /// The catalogue as applied on this node.
    #[must_use]
    pub fn catalogue(&self) -> watch::Receiver<Arc<Catalogue>> {
        self.inner.catalogue.clone()
    }

    /// Commits and applies `command`, forwarding it to the leader if necessary. It is retried until
    /// it is answered, and applied at most once. On success, the local catalogue includes it.
    ///
    /// # Errors
    /// The command was rejected or needs a higher feature level, the group is unavailable, or this
    /// node has not learnt and applied the outcome after `within`.
    pub async fn propose(
        &self,
        command: Command,
        within: Duration,
    ) -> Result<CommandOutcome, ProposeError> {
        self.inner.propose(command, within).await
    }

    /// Like [`propose`](Self::propose), for a caller that needs only the outcome. It waits only
    /// briefly for the local catalogue, which stands still while this node's store hangs.
    ///
    /// # Errors
    /// The same as those of `propose`.
    pub async fn commit(
        &self,
        command: Command,
        within: Duration,
    ) -> Result<CommandOutcome, ProposeError> {
        const APPLY_MAX: Duration = Duration::from_millis(250);
        self.inner.commit(command, within, APPLY_MAX).await.map(|(outcome, _)| outcome)
    }

    /// Answers a message of another node's [`Transport`]. Takes at most some seconds. `supported`
    /// is the highest feature level that the sender may support, according to its handshake.
    pub async fn handle(&self, supported: FeatureLevel, request: impl AsRef<[u8]>) -> Vec<u8> {
        self.inner.handle(supported, request.as_ref()).await
    }

    /// The cluster's feature level as this node knows it. [`propose`](Self::propose) checks every
    /// command against it, so this is only needed for planning and display.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.inner.feature_level()
    }

    /// Returns once the cluster is at `level`. It is for a choice between an old and a new command,
    /// and for operations that must not start unless their last step is possible.
    ///
    /// # Errors
    /// Some nodes keep the cluster from the level, or no leader answered `within` the time.
    pub async fn require_level(
        &self,
        level: FeatureLevel,
        within: Duration,
    ) -> Result<(), ProposeError> {
        self.inner.require_level(level, Instant::now() + within).await
    }

    /// The nodes that keep the cluster from the newest level of this release. Below that level,
    /// this asks every node.
    pub async fn level_blockers(&self) -> Vec<Blocker> {
        match self.feature_level() < FeatureLevel::NEWEST {
            true => self.inner.blockers(FeatureLevel::NEWEST).await,
            false => Vec::new(),
        }
    }

    /// Raises the feature level as far as all nodes support, regardless of the manual policy. The
    /// nodes in `without` need not answer; if they return with an older release, they are refused.
    ///
    /// # Errors
    /// Some nodes keep the cluster from the next level, or no leader answered `within` the time.
    pub async fn raise_level(
        &self,
        without: BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<(), ProposeError> {
        self.inner.raise_level(without, within).await
    }

    /// Checks that a node whose release supports levels up to `supported` may take part, and logs
    /// a refusal.
    ///
    /// # Errors
    /// Cause and remedy, as text for the other node.
    pub fn check_peer(&self, node: NodeId, supported: FeatureLevel) -> Result<(), OutdatedPeer> {
        self.inner.check_peer(node, supported)
    }

    /// Waits until the local catalogue includes everything that was committed before the call.
    ///
    /// # Errors
    /// No leader confirmed it `within` the time.
    pub async fn read_barrier(&self, within: Duration) -> Result<(), ProposeError> {
        self.inner.read_barrier(within).await
    }

    /// Whether this node started with less of the log than it once had. Running peers may say so at
    /// once, and the catalogue does after a [read barrier](Self::read_barrier).
    #[must_use]
    pub fn was_rolled_back(&self) -> bool {
        let bound = self.inner.catalogue.borrow().log_bound(self.inner.me());
        self.inner.opened_at.is_some_and(|at| at.index < bound || self.inner.lost_log_id.is_some())
    }

    /// Remembers that this node [was rolled back](Self::was_rolled_back), in case it is a clone and its
    /// original returns. The caller must not have recorded any progress yet.
    pub async fn note_rollback(&self) {
        self.inner.note_rollback().await;
    }

    /// The nodes that did not answer at this node's start, and so could not report a rollback.
    #[must_use]
    pub fn silent_at_start(&self) -> &std::collections::BTreeSet<NodeId> {
        &self.inner.silent_at_start
    }

    /// The Unix time at which an earlier process last wrote this node's metadata, if one did.
    #[must_use]
    pub fn last_written_before_start_ms(&self) -> Option<u64> {
        self.inner.written_ms
    }

    /// Whether this node has discarded its log at this start, because the group had continued
    /// without some of its committed entries.
    #[must_use]
    pub fn has_left_fork(&self) -> bool {
        self.lost_catalogue().is_some()
    }

    /// The catalogue that this node had before it [left a fork](Self::has_left_fork).
    #[must_use]
    pub fn lost_catalogue(&self) -> Option<&Catalogue> {
        self.inner.lost_catalogue.as_deref()
    }

    /// Says whether a working majority of the voters cannot reach this node. Such a node exchanges
    /// no Raft messages, because its heartbeats would keep them from electing a usable leader.
    pub fn set_isolated(&self, is_isolated: bool) {
        self.inner.shared.set_isolated(is_isolated);
    }

    /// Whether this node is a compute node.
    #[must_use]
    pub fn is_compute(&self) -> bool {
        self.inner.shared.config.is_compute
    }

    /// Records a restricted node's report, if this node leads.
    pub fn note_presence(&self, node: NodeId, version: String) {
        self.inner.note_observer(node, version);
    }

    /// Records a restricted node's policy for the feature level.
    pub fn note_policy(&self, node: NodeId, policy: LevelPolicy) {
        self.inner.note_policy(node, policy);
    }

    /// What the leader has heard from each node. It is empty if no leader answers `within` the time.
    pub async fn presence(&self, within: Duration) -> BTreeMap<NodeId, Presence> {
        self.inner.fetch_presence(within).await
    }

    /// The cluster that this node has formed or asked to join, if any.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        *self.inner.shared.cluster.borrow()
    }

    /// What this node knows of the group.
    #[must_use]
    pub fn status(&self) -> MetaStatus {
        self.inner.read_status()
    }

    /// Writes the open store back to its path if the file there was deleted or replaced. Returns
    /// whether it did.
    ///
    /// # Errors
    /// The next start would not find the store, and it cannot be written back.
    pub async fn restore_store(&self) -> Result<bool, MetaError> {
        Ok(self.inner.store.run(crate::store::MetaStore::restore).await?)
    }

    /// Exports the local catalogue with the timestamp `written` (RFC 3339). Returns `None` until
    /// the catalogue has a cluster id.
    #[must_use]
    pub fn export(&self, written: String) -> Option<CatalogueExport> {
        self.inner.export(written)
    }

    /// Subscribes to changes of [`status`](Self::status).
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<MetaStatus> {
        self.inner.status.subscribe()
    }

    /// Waits until this node belongs to a cluster and has its catalogue, retrying indefinitely. A
    /// node that is not yet bound to a cluster joins one that a seed knows, or else forms one with
    /// a majority of the seeds. `seeds` are addresses, and may include its own. Without other
    /// seeds, it forms a cluster alone.
    ///
    /// # Errors
    /// The store failed, the group was shut down, the node was removed, or it lost its store and
    /// must not come back under its id.
    pub async fn form_or_join(&self, seeds: Vec<String>) -> Result<(), MetaError> {
        self.inner.form_or_join(seeds).await
    }

    /// Why the last attempt to form, join or find the group has failed, unless a later one succeeded.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        self.inner.obstacle.lock().clone()
    }

    /// Returns when this process has yielded to another that runs as the same node with a copy of
    /// its data. The caller must then exit.
    pub async fn is_second(&self) -> MetaError {
        let mut first = self.inner.shared.first.subscribe();
        match first.wait_for(Option::is_some).await.map(|at| at.clone()) {
            Ok(Some(address)) => self.inner.shared.duplicate_instance_error(address),
            // The wait cannot fail, because `self` owns the sender.
            _ => std::future::pending().await,
        }
    }

    /// Returns when a recovered group has superseded this one, and Raft has stopped. Reopening
    /// makes the node a new member of the recovered group.
    pub async fn is_superseded(&self) -> MetaError {
        self.inner.is_superseded().await
    }

    /// Removes `node` from the catalogue (see [`Command::RemoveNode`] for `force`) and from the
    /// Raft group, where a learner replaces it as a voter if possible. This is idempotent.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose). [`ProposeError::Unknown`] can also mean that the node has
    /// left the catalogue but not yet the Raft group. The leader then completes the removal by
    /// itself.
    pub async fn remove_node(
        &self,
        node: NodeId,
        force: bool,
        within: Duration,
    ) -> Result<(), ProposeError> {
        let until = Instant::now() + within;
        let members = self.inner.members();
        if members.len() == 1 && members.contains_key(&node) {
            let text = "the last node of a cluster cannot be removed";
            return Err(Rejected::Text(text.to_owned()).into());
        }
        // A node that removes itself may never apply that.
        self.inner.commit(Command::RemoveNode { node, force }, within, within).await?;
        let mut status = self.watch_status();
        let left = |status: &MetaStatus| match node == self.inner.me() {
            // This node stops once it has no role, and so never sees its address go.
            true => !status.voters.contains(&node) && status.leader != Some(node),
            false => !status.changing && !status.addresses.contains_key(&node),
        };
        let has_left = async {
            tokio::select! {
                has_left = async { status.wait_for(left).await.is_ok() } => has_left,
                () = self.inner.until_unlisted(), if node == self.inner.me() => true,
            }
        };
        match tokio::time::timeout_at(until, has_left).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Transfers leadership before a shutdown, if this node leads. It waits only briefly.
    pub async fn resign(&self) {
        self.inner.resign().await;
    }

    /// Stops this node's participation in the group. The store is closed when this returns.
    pub async fn shutdown(&self) {
        self.inner.stop.send_replace(true);
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        // Raft may be blocked in a write that waits for free space.
        self.inner.store.space_gate().allow_waiting(false);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "the metadata group did not stop cleanly");
        }
        let store = self.inner.store.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || store.close()).await {
            tracing::warn!(%error, "the metadata store was not closed");
        }
    }
}
