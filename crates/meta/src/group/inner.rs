//! A running group: Raft, its store, and its status.

use super::bootstrap::{Acceptor, InitialMembership};
use super::elections::Abstention;
use super::level::{self, LevelState};
use super::message::{Discovery, GroupResponse, NodeAddress};
use super::network::NetworkContext;
use super::peer_history;
use super::raft_peer::Network;
use super::receive::RaftSnapshotReceiver;
use super::startup::{StartupState, stopped};
use super::timing;
use super::{MetaConfig, MetaError, MetaStatus, Presence, Transport, Tuning};
use crate::raft::{
    self, LogId, Metrics, Raft, RaftId, ReplicatedState, snapshot::RAFT_SNAPSHOT_BYTES_MAX,
};
use crate::store::{LogStore, MetaStore, key};
use crate::{Catalogue, CatalogueExport};
use holdfast_types::NodeId;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The state that a node's group tasks share.
pub(crate) struct GroupInner {
    pub(crate) shared: Arc<NetworkContext>,
    pub(crate) store: MetaStore,
    pub(crate) raft: Raft,
    /// The log, which the leader reads for observers.
    pub(crate) log: LogStore,
    /// What this node has heard from each node. It is empty unless this node leads.
    pub(crate) presence: Mutex<BTreeMap<NodeId, Presence>>,
    pub(crate) catalogue: watch::Receiver<Arc<Catalogue>>,
    pub(crate) applied: watch::Receiver<u64>,
    pub(crate) status: watch::Sender<MetaStatus>,
    pub(crate) bootstrap: tokio::sync::Mutex<Bootstrap>,
    pub(crate) receiving: tokio::sync::Mutex<RaftSnapshotReceiver>,
    /// Addresses at which members may be found, from the seeds and from discovery.
    pub(crate) contacts: Mutex<BTreeSet<String>>,
    /// See `MetaGroup::obstacle`.
    pub(crate) obstacle: Mutex<Option<String>>,
    /// The last entry that peers remember this node acknowledging, if its log has lost it.
    pub(crate) lost_log_id: Option<LogId>,
    /// That entry is known to belong to another history than the entries that this node has applied.
    pub(crate) is_lost_entry_forked: watch::Sender<bool>,
    /// A lower bound for the end of the log before a rollback that the catalogue has revealed.
    pub(crate) rolled_back_from: OnceLock<LogId>,
    /// The last entry in the log when this process started.
    pub(crate) opened_at: Option<LogId>,
    /// See `MetaGroup::last_written_before_start_ms`.
    pub(crate) written_ms: Option<u64>,
    /// See `MetaGroup::silent_at_start`.
    pub(crate) silent_at_start: BTreeSet<NodeId>,
    /// See `MetaGroup::lost_catalogue`.
    pub(crate) lost_catalogue: Option<Arc<Catalogue>>,
    /// The last leader with a lower vote than this node's, and whether the logs have been compared.
    pub(crate) lower_leader: watch::Sender<Option<(crate::raft::Vote, bool)>>,
    /// See `wait_history_compared`. An observer instead compares the logs in its first poll.
    pub(crate) is_history_compared: watch::Sender<bool>,
    /// Held while this node saves a diverged catalogue.
    pub(crate) saving_fork: tokio::sync::Mutex<()>,
    pub(crate) levels: LevelState,
    pub(crate) abstentions: Mutex<BTreeSet<Abstention>>,
    /// The leader takes no proposals, because it is transferring its leadership.
    pub(crate) is_handing_over: std::sync::atomic::AtomicBool,
    /// The term in which this node was first seen to lead without an answer from a quorum, and when.
    unanswered_since: Mutex<Option<(u64, Instant)>>,
    /// True from shutdown on.
    pub(crate) stop: watch::Sender<bool>,
}

/// This node's part in forming a cluster.
#[derive(Default)]
pub(crate) struct Bootstrap {
    /// A copy of the stored acceptor state.
    pub(crate) acceptor: Acceptor,
    /// A copy of the stored initial membership, once it is chosen.
    pub(crate) founding: Option<InitialMembership>,
    /// This node's seed list. The node makes no promise until it is set.
    pub(crate) seeds: Option<Vec<String>>,
    /// When another node's proposal last arrived, which starts a backoff.
    pub(crate) heard: Option<Instant>,
}

impl GroupInner {
    pub(crate) async fn open(
        config: MetaConfig,
        tuning: Tuning,
        transport: Arc<dyn Transport>,
    ) -> Result<Arc<Self>, MetaError> {
        let raft_config = raft_config(&config, tuning)?;
        let (dir, node) = (config.dir.clone(), config.node);
        let open = move || (MetaStore::written_ms(&dir), MetaStore::open(&dir, node));
        let (written_ms, store) = tokio::task::spawn_blocking(open).await.map_err(stopped)?;
        let store = store?;
        let mut stored = StartupState::read(store.clone()).await?;
        if config.is_compute && stored.members.contains_key(&node) {
            return Err(MetaError::Config(crate::catalogue::STAYS_STORAGE.to_owned()));
        }
        let (cluster, incarnation) = (store.get(key::CLUSTER)?, store.get(key::INCARNATION)?);
        let incarnation = incarnation.unwrap_or_default();
        let shared = Arc::new(NetworkContext::new(config, transport, cluster, incarnation));
        let stored_later = store.get(key::LATER)?;
        let has_left_fork = stored_later == Some(*shared.incarnation.borrow());
        if let Some(later) = stored_later {
            shared.observe_group(later);
        }
        let found = match shared.ensure_single_instance(&stored.members, &stored.contacts).await {
            Err(MetaError::RunsTwice { address, .. }) => {
                return Err(shared.refuse_second(address, stored.last_log_id().await?).await);
            }
            found => found?,
        };
        let later = shared.later.borrow().or(stored_later.filter(|_| has_left_fork));
        // The state machine holds only its snapshot until Raft starts.
        let lost_catalogue = has_left_fork
            .then(|| store.replay_log().map(|it| it.state.catalogue).unwrap_or_default());
        if let Some(later) = later {
            if !has_left_fork {
                stored.save_catalogue(&shared)?;
            }
            stored = stored.reset_for_new_group(later, found).await?;
            shared.switch_group(later);
        }
        let opened_at = stored.last_log_id().await?;
        stored.heal(&shared).await?;
        level::check_supported(&stored.machine.catalogue().borrow())?;
        // Skip the rollback check on an observer, which neither votes nor acknowledges entries.
        let witnesses = if shared.config.is_compute { &BTreeMap::new() } else { &stored.members };
        let (said, silent_at_start) = shared.fetch_own_history(witnesses).await;
        let lost = peer_history::take_over(said, &mut stored.log, node).await.map_err(stopped)?;
        // Peers that have restarted remember nothing, which does not show that a copy is current.
        let is_current = lost.is_none() && said.last.is_some() && silent_at_start.is_empty();
        shared.check_copy(is_current || shared.config.is_compute)?;
        let StartupState { log, machine, bootstrap, contacts, .. } = stored;
        let network =
            Network { shared: shared.clone(), snapshot_chunk_bytes: tuning.snapshot_chunk_bytes };
        let (catalogue, applied) = (machine.catalogue(), machine.applied());
        // A sole voter campaigns as soon as Raft runs, so the abstention must be in place before.
        let abstentions = BTreeSet::from_iter(lost.map(|_| Abstention::LostEntries));
        let raft_config = openraft::Config { enable_elect: abstentions.is_empty(), ..raft_config };
        let raft = Raft::new(RaftId(node), Arc::new(raft_config), network, log.clone(), machine);
        let raft = raft.await.map_err(stopped)?;
        let is_history_compared = watch::Sender::new(shared.config.is_compute);
        let inner = Self {
            shared,
            store,
            raft,
            log,
            presence: Mutex::default(),
            catalogue,
            applied,
            status: watch::Sender::new(MetaStatus::default()),
            bootstrap: tokio::sync::Mutex::new(bootstrap),
            receiving: tokio::sync::Mutex::default(),
            contacts: Mutex::new(contacts),
            obstacle: Mutex::default(),
            lost_log_id: lost,
            is_lost_entry_forked: watch::Sender::new(false),
            rolled_back_from: OnceLock::new(),
            opened_at,
            written_ms,
            silent_at_start,
            lost_catalogue,
            lower_leader: watch::Sender::new(None),
            is_history_compared,
            saving_fork: tokio::sync::Mutex::default(),
            levels: LevelState::default(),
            abstentions: Mutex::new(abstentions),
            is_handing_over: false.into(),
            unanswered_since: Mutex::default(),
            stop: watch::Sender::new(false),
        };
        inner.status.send_replace(inner.read_status());
        Ok(Arc::new(inner))
    }

    pub(crate) fn me(&self) -> NodeId {
        self.shared.config.node
    }

    /// Returns a copy of Raft's metrics. A borrow holds a read lock, and a second borrow while Raft
    /// waits to publish would deadlock both the caller and Raft.
    pub(crate) fn metrics(&self) -> Metrics {
        let mut metrics = self.raft.metrics().borrow_watched().clone();
        // A leader that has removed itself becomes a learner, but Raft keeps naming it as the leader.
        metrics.current_leader.take_if(|id| id.0 == self.me() && metrics.state.is_learner());
        metrics
    }

    /// Waits until Raft's metrics satisfy `condition`. Returns `false` if Raft stops first.
    pub(crate) async fn await_metrics(&self, condition: impl Fn(&Metrics) -> bool + Send) -> bool {
        self.raft.metrics().wait_until(condition).await.is_ok()
    }

    /// The id and address of the known leader.
    pub(crate) fn leader(&self) -> Option<NodeAddress> {
        let metrics = self.metrics();
        let leader = metrics.current_leader?;
        let node = metrics.membership_config.membership().get_node(&leader)?;
        Some((leader.0, self.shared.address_overrides.of(leader.0, &node.addr)))
    }

    /// The members and their listed addresses in the local Raft membership.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, String> {
        let metrics = self.metrics();
        metrics.membership_config.nodes().map(|(id, node)| (id.0, node.addr.clone())).collect()
    }

    /// The voters. During a membership change, this is the union of both configurations.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.metrics();
        metrics.membership_config.membership().voter_ids().map(|id| id.0).collect()
    }

    /// The members' addresses, with local overrides applied.
    pub(crate) fn member_addresses(&self) -> BTreeMap<NodeId, String> {
        let now = |(id, listed): (_, String)| (id, self.shared.address_overrides.of(id, &listed));
        self.members().into_iter().map(now).collect()
    }

    /// Whether the membership, or for an observer the catalogue, has this node's current address.
    pub(crate) fn is_listed(&self) -> bool {
        let (me, here) = (self.me(), &self.shared.config.advertise);
        match self.shared.config.is_compute {
            true => self.catalogue.borrow().node(me).is_some_and(|node| node.peer == *here),
            false => self.members().get(&me) == Some(here),
        }
    }

    /// This node's response to a discovery request.
    pub(crate) fn discovery(&self, bootstrap: &Bootstrap) -> GroupResponse {
        let (node, cluster) = (self.me(), *self.shared.cluster.borrow());
        let (members, founding) = (self.member_addresses(), bootstrap.founding.clone());
        let incarnation = *self.shared.incarnation.borrow();
        GroupResponse::Discovered(Discovery { node, cluster, members, founding, incarnation })
    }

    /// Waits until the log is applied up to `index`. Returns `false` on timeout.
    pub(crate) async fn wait_applied(&self, index: u64, until: Instant) -> bool {
        let mut applied = self.applied.clone();
        let reached = applied.wait_for(|applied| *applied >= index);
        matches!(tokio::time::timeout_at(until, reached).await, Ok(Ok(_)))
    }

    /// The addresses at which members may be found.
    pub(crate) fn contacts(&self) -> BTreeSet<String> {
        self.contacts.lock().clone()
    }

    pub(crate) fn add_contacts(&self, addresses: impl IntoIterator<Item = String>) {
        let mut contacts = self.contacts.lock();
        contacts.extend(addresses);
        contacts.remove(&self.shared.config.advertise);
    }

    /// Why this node has stopped participating in the group, if it has.
    pub(crate) fn failed(&self) -> Option<String> {
        if *self.shared.removed.borrow() {
            let text = "this node was removed from the cluster; to rejoin, it needs a new data directory; keep the old one";
            return Some(text.to_owned());
        }
        if let Some(address) = self.shared.first.borrow().clone() {
            return Some(self.shared.duplicate_instance_error(address).to_string());
        }
        if self.shared.later.borrow().is_some() {
            return Some(MetaError::Superseded.to_string());
        }
        if let Err(error) = level::check_supported(&self.catalogue.borrow()) {
            return Some(error.to_string());
        }
        self.metrics().running_state.err().map(|fatal| fatal.to_string())
    }

    /// Why this node cannot participate now, including transient faults of its store.
    pub(crate) fn metadata_fault(&self) -> Option<String> {
        self.failed().or_else(|| self.store.fault())
    }

    pub(crate) fn read_status(&self) -> MetaStatus {
        let failed = self.metadata_fault();
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let nodes = membership.nodes();
        let configs = membership.get_joint_config();
        let votes = |id: &RaftId| configs.iter().all(|config| config.contains(id));
        let (voters, learners): (Vec<_>, Vec<_>) =
            membership.nodes().map(|(id, _)| *id).partition(votes);
        let at = metrics.membership_config.log_id().map(|at| at.index);
        // Report no leader once an observer has lost contact. Its Raft never times out, and would
        // name the last leader indefinitely.
        let is_cut_off = self.shared.config.is_compute
            && !self.shared.leader_contact.within(super::observer::RESPONSE_MAX);
        // Raft measures no silence for a leader that no quorum has answered since its election.
        let unanswered_ms = || {
            let mut since = self.unanswered_since.lock();
            since.take_if(|it| it.0 != metrics.current_term);
            since.get_or_insert((metrics.current_term, Instant::now())).1.elapsed().as_millis()
                as u64
        };
        let leads = metrics.current_leader.is_some_and(|id| id.0 == self.me());
        MetaStatus {
            cluster: *self.shared.cluster.borrow(),
            incarnation: *self.shared.incarnation.borrow(),
            leader: metrics.current_leader.filter(|_| !is_cut_off).map(|id| id.0),
            term: metrics.current_term,
            voters: voters.into_iter().map(|id| id.0).collect(),
            learners: learners.into_iter().map(|id| id.0).collect(),
            changing: configs.len() > 1 || at > metrics.last_applied.map(|last| last.index),
            addresses: nodes.map(|(id, node)| (id.0, node.addr.clone())).collect(),
            last_applied: metrics.last_applied.map_or(0, |last| last.index),
            last_log: metrics.last_log_index.unwrap_or(0),
            quorum_silent_ms: raft::quorum_silent_ms(&metrics)
                .or_else(|| leads.then(unanswered_ms)),
            failed,
        }
    }

    /// See [`MetaGroup::export`](super::MetaGroup::export).
    pub(crate) fn export(&self, written: String) -> Option<CatalogueExport> {
        // The index is read first, so that the catalogue is at least as new.
        let log_index = *self.applied.borrow();
        let catalogue = self.catalogue.borrow().clone();
        let metrics = self.metrics();
        let state = ReplicatedState {
            last: metrics.last_applied,
            membership: (*metrics.membership_config).clone(),
            catalogue,
            ..ReplicatedState::default()
        };
        let export = CatalogueExport::of(state, self.me(), *self.shared.incarnation.borrow())?;
        Some(CatalogueExport { written, log_index, ..export })
    }

    /// Keeps [`GroupInner::status`] up to date until the group stops.
    pub(crate) async fn follow(self: Arc<Self>) {
        let mut metrics = self.raft.metrics();
        let mut cluster = self.shared.cluster.subscribe();
        let mut removed = self.shared.removed.subscribe();
        let mut failed = *removed.borrow();
        let refresh = Duration::from_millis(self.shared.config.heartbeat_ms);
        loop {
            let status = self.read_status();
            // A removal, or a switch to a recovered group, has already been logged.
            let said = *removed.borrow() || self.shared.later.borrow().is_some();
            if let Some(cause) = self.failed().filter(|_| !failed && !said) {
                failed = true;
                if !*self.stop.borrow() {
                    tracing::error!(
                        cause,
                        "the metadata group has stopped on this node; attached volumes keep \
                         serving, but changes are blocked until the node is restarted"
                    );
                }
            }
            self.status.send_if_modified(|held| std::mem::replace(held, status) != *held);
            tokio::select! {
                Ok(()) = metrics.changed() => {}
                Ok(()) = cluster.changed() => {}
                Ok(()) = removed.changed() => {}
                // The store's faults and an observer's lost contact change no metric of Raft.
                () = tokio::time::sleep(refresh) => {}
            }
        }
    }

    /// Waits until a recovered group supersedes this one, and then stops Raft, so that a majority
    /// of the old group cannot continue. This is idempotent.
    pub(crate) async fn is_superseded(&self) -> MetaError {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.shared.later.subscribe().wait_for(Option::is_some).await;
        let later = self.shared.later.borrow().unwrap_or_default();
        // The new incarnation is persisted, in case its group is unreachable after a restart.
        if let Err(error) = self.store.run(move |store| store.put(key::LATER, &later)).await {
            tracing::warn!(%error, "cannot record that the metadata group was recovered");
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::debug!(%error, "the old group did not stop cleanly");
        }
        MetaError::Superseded
    }

    /// Sleeps for `ms` or until shutdown, and returns whether the group is stopping.
    pub(crate) async fn pause(&self, ms: u64) -> bool {
        let mut stop = self.stop.subscribe();
        let stopped = stop.wait_for(|stop| *stop);
        tokio::time::timeout(Duration::from_millis(ms), stopped).await.is_ok()
    }
}

fn raft_config(config: &MetaConfig, tuning: Tuning) -> Result<openraft::Config, MetaError> {
    if !matches!(config.voters, None | Some(1 | 3 | 5)) {
        return Err(MetaError::Config("the number of voters must be 1, 3 or 5".to_owned()));
    }
    let (election_timeout_min, election_timeout_max) =
        timing::timeouts_ms(config.election_ms, config.heartbeat_ms);
    let raft = openraft::Config {
        cluster_name: "holdfast".to_owned(),
        heartbeat_interval: config.heartbeat_ms,
        election_timeout_min,
        election_timeout_max,
        // This is only an upper bound. `RaftPeer` applies the timeout for the actual size.
        install_snapshot_timeout: timing::snapshot_chunk_timeout(RAFT_SNAPSHOT_BYTES_MAX as u64)
            .as_millis() as u64,
        max_payload_entries: APPEND_ENTRIES,
        replication_lag_threshold: tuning.snapshot_logs.saturating_mul(2),
        snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(tuning.snapshot_logs),
        max_in_snapshot_log_to_keep: tuning.keep_logs,
        // A member that was restored from an image has lost entries, and must receive them again.
        allow_log_reversion: Some(true),
        // A former leader may have been restored too, so it campaigns only like any other voter.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    raft.validate().map_err(|error| MetaError::Config(error.to_string()))
}

/// The maximum entries per append. The log reader limits their total size.
pub(super) const APPEND_ENTRIES: u64 = 256;
