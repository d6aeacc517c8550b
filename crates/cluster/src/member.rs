//! The node as a cluster member: its handles to the metadata group, the shards and the other nodes.

mod apply_waits;
mod broken_paths;
mod claims;
mod clocks;
pub mod events;
mod failures;
pub mod handovers;
pub mod hung;
mod lag;
mod outdated;
mod paths;
mod plan;
mod progress;
mod queries;
mod repeats;
mod reports;
pub mod restricted_processes;
mod rollback;
mod room;
pub mod runner;
mod snapshot_changes;
mod snapshot_queries;
mod start;
mod states;
mod totals;
mod unsettled;
pub mod volume_settings;
pub mod work;

pub use apply_waits::APPLY_MAX;
pub use broken_paths::BrokenPaths;
pub use clocks::{ClockReader, Reading};
pub use paths::PathReports;
pub use progress::ProgressRecords;
pub use queries::{REPORT_MAX, SILENT_MS};
pub use reports::{SCOPE_VOLUMES_MAX, Scope};
pub use room::RoomFacts;
pub use snapshot_queries::SnapshotCallError;
pub use start::{Stage, StartLog};
pub use states::{Fitness, NodeStates};
pub use totals::SummedStatus;

use crate::{
    peer::{PeerHandler, PeerPool, Room},
    uri::TlsPolicy,
};
use events::EventLog;
use holdfast_engine::runtime::ShardHandle;
use holdfast_local::Config;
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, MetaGroup, NodeSpec, ProposeError, Volume, VolumeName,
    repair_controller::RepairPolicy,
};
use holdfast_types::{DiskId, DriveId, NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

/// The timeout for the metadata group to commit a command. It allows for one or two elections.
pub const PROPOSE_MAX: Duration = Duration::from_secs(10);

/// The limit on concurrent rebuilds per node. One can fetch while the other waits for its sources.
const REBUILDS_MAX: usize = 2;

/// A leader that has not heard from a quorum for this long may have been replaced.
pub const QUORUM_SILENT_MS_MAX: u64 = 3000;

/// What waits for the trash on each local disk, its volume, and when it was last asked for.
pub type RoomRequests = BTreeMap<DiskId, (Room, VolumeName, Instant)>;

/// The resize that waits for each volume's replicas to move: its new size, and a
/// sender whose drop tells the resize's task that it has been replaced.
pub type PendingGrowths = BTreeMap<VolumeId, (u64, tokio::sync::watch::Sender<()>)>;

/// This node's membership in its cluster. Cloned handles share the same state.
#[derive(Clone)]
pub struct Cluster {
    /// This node's entry in the catalogue.
    pub me: Arc<NodeSpec>,
    pub meta: MetaGroup,
    /// The policy for placing replicas, and for replacing them while this node is the leader.
    pub rules: RepairPolicy,
    /// The seeds that this node was started with, except the optional ones.
    pub seeds: Arc<BTreeSet<String>>,
    pub leadership: runner::Leadership,
    pub shard: ShardHandle,
    pub clock: Arc<clocks::ClusterClock>,
    pub events: EventLog,
    pub start: Arc<start::StartProgress>,
    pub work: Arc<work::WorkCounters>,
    pub failures: Arc<failures::Failures>,
    handovers: Arc<parking_lot::Mutex<handovers::Handovers>>,
    progress: Arc<progress::ProgressRecorder>,
    rollback: Arc<rollback::RollbackCheck>,
    outdated: Arc<outdated::CatalogueCheck>,
    pub room_requests: Arc<parking_lot::Mutex<RoomRequests>>,
    /// A drive takes one claim at a time, so that the first of two that exclude each other holds.
    pub claim_turns: Arc<parking_lot::Mutex<BTreeMap<DriveId, Arc<tokio::sync::Mutex<()>>>>>,
    pub growths: Arc<parking_lot::Mutex<PendingGrowths>>,
    pub unsettled_snapshots: Arc<unsettled::UnsettledSnapshots>,
    pub restricted_processes: Arc<restricted_processes::RestrictedProcesses>,
    /// Whether this node serves NBD without TLS in a secure cluster.
    nbd_plain: bool,
    links: PeerPool,
    /// Answers the queries that this node sends to itself. The handler holds a clone of this
    /// struct, so a strong reference would keep the metadata store open after a shutdown.
    local: Arc<OnceLock<Weak<dyn PeerHandler>>>,
}

impl Cluster {
    pub fn new(
        me: NodeSpec,
        meta: MetaGroup,
        shard: ShardHandle,
        links: PeerPool,
        events: EventLog,
        config: &Config,
    ) -> Self {
        // The seeds of a compute node say nothing about the size of the cluster.
        let is_expected = |it: &&String| !config.is_compute && !config.optional_seeds.contains(it);
        Self {
            rules: RepairPolicy {
                replace_after_ms: config.timing.replace_after_ms,
                rebuilds_max: REBUILDS_MAX,
                take_over_after_ms: config.timing.shrink_after_ms,
                fill_limits: config.placement.fill_limits,
                balance: config.placement.balance,
            },
            seeds: Arc::new(config.seeds.iter().filter(is_expected).cloned().collect()),
            leadership: runner::Leadership::follow(&meta, me.id),
            me: Arc::new(me),
            meta,
            shard,
            clock: Arc::new(clocks::ClusterClock::start()),
            events,
            start: Arc::default(),
            work: Arc::default(),
            failures: Arc::default(),
            handovers: Arc::default(),
            progress: Arc::default(),
            rollback: Arc::default(),
            outdated: Arc::default(),
            room_requests: Arc::default(),
            claim_turns: Arc::default(),
            growths: Arc::default(),
            unsettled_snapshots: Arc::default(),
            restricted_processes: Arc::default(),
            nbd_plain: config.security.nbd_plain,
            links,
            local: Arc::default(),
        }
    }

    /// Where this node's clients need TLS. It also stands for a node that has not reported its own.
    pub fn tls_policy(&self) -> TlsPolicy {
        let is_secure = self.catalogue().trust_store().is_secure();
        TlsPolicy { is_secure, nbd_plain: self.nbd_plain }
    }

    /// The URI of an export on `node`, if that node serves NBD over TCP.
    pub fn nbd_uri(&self, node: NodeId, export: &str) -> Option<String> {
        // Another node may lack `--nbd-plain`, whereas every node of a secure cluster accepts TLS.
        let nbd_plain = self.nbd_plain && node == self.me.id;
        TlsPolicy { nbd_plain, ..self.tls_policy() }
            .advertised_export(&self.catalogue().node(node)?.nbd, export)
    }

    /// Routes this node's queries to itself to `handler`, for as long as the caller keeps it.
    pub fn set_local_handler(&self, handler: &Arc<dyn PeerHandler>) {
        self.local.get_or_init(|| Arc::downgrade(handler));
    }

    /// The locally applied catalogue, which may lag the leader's.
    pub fn catalogue(&self) -> Arc<Catalogue> {
        self.meta.catalogue().borrow().clone()
    }

    /// The catalogue for a read: the current one, or the local one if the metadata group does not answer.
    pub async fn latest_catalogue(&self) -> Arc<Catalogue> {
        let _ = self.meta.read_barrier(REPORT_MAX).await;
        self.catalogue()
    }

    /// Looks up a volume in the local catalogue.
    pub fn volume(&self, id: VolumeId) -> Option<Volume> {
        self.catalogue().volume(id).cloned()
    }

    /// Frees the name of the `new` node after its machine was reinstalled, unless the node of that name
    /// answers. If that fails, the registration of the new node reports the conflict.
    pub async fn release_name(&self, new: &NodeSpec) {
        let release = || plan::name_release(&self.catalogue(), new);
        // A stale catalogue may show a permission that has been withdrawn.
        if release().is_none() || self.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return;
        }
        if let Some((old, commands)) = release()
            && self.summary_by_any_path(old).await.is_err()
        {
            let _ = self.propose_all(commands).await;
        }
    }

    /// Closes the pooled connections to nodes that have left the cluster.
    pub fn close_departed(&self) {
        let (catalogue, members) = (self.catalogue(), self.meta.status().addresses);
        self.links
            .close_departed(|node| catalogue.node(node).is_some() || members.contains_key(&node));
    }

    /// Proposes a command to the metadata group, and waits for its outcome.
    pub async fn propose(&self, command: Command) -> Result<CommandOutcome, ProposeError> {
        self.meta.propose(command, PROPOSE_MAX).await
    }

    /// Proposes the commands in order, until one fails.
    pub async fn propose_all(&self, commands: Vec<Command>) -> Result<(), ProposeError> {
        for command in commands {
            self.propose(command).await?;
        }
        Ok(())
    }
}

/// The name of a node, or its id if the catalogue does not know it.
pub fn name_of(cluster: &Cluster, node: NodeId) -> String {
    name_in(&cluster.catalogue(), node)
}

/// Like [`name_of`], in one version of the catalogue.
pub fn name_in(catalogue: &Catalogue, node: NodeId) -> String {
    catalogue.node(node).map_or_else(|| node.to_string(), |it| it.name.clone())
}
