//! The node as a cluster member: its handles to the metadata group, the shards and the other nodes.

mod apply_waits;
mod broken_paths;
mod claims;
mod clocks;
pub(crate) mod events;
mod failures;
pub(crate) mod handovers;
pub(crate) mod hung;
mod lag;
mod outdated;
mod paths;
mod progress;
mod queries;
mod repeats;
mod reports;
pub(crate) mod restricted_processes;
mod rollback;
mod room;
pub(crate) mod runner;
mod snapshot_changes;
mod snapshot_queries;
mod start;
mod states;
mod totals;
mod unsettled;
pub(crate) mod volume_settings;
pub(crate) mod work;

pub(crate) use apply_waits::APPLY_MAX;
pub(crate) use broken_paths::BrokenPaths;
pub(crate) use clocks::{ClockReader, Reading};
pub(crate) use paths::PathReports;
pub(crate) use progress::ProgressRecords;
pub(crate) use queries::{REPORT_MAX, SILENT_MS};
pub(crate) use reports::{SCOPE_VOLUMES_MAX, Scope};
pub(crate) use room::RoomFacts;
pub(crate) use snapshot_queries::SnapshotCallError;
pub(crate) use start::{Stage, StartLog};
pub(crate) use states::{Fitness, NodeStates};
pub(crate) use totals::SummedStatus;

use crate::{
    peer::{PeerHandler, PeerPool},
    uri::TlsPolicy,
};
use events::EventLog;
use holdfast_engine::runtime::ShardHandle;
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, MetaGroup, NodeSpec, ProposeError, Volume,
};
use holdfast_types::{DiskId, NodeId, VolumeId};
use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

/// The timeout for the metadata group to commit a command. It allows for one or two elections.
pub(crate) const PROPOSE_MAX: Duration = Duration::from_secs(10);

/// A leader that has not heard from a quorum for this long may have been replaced.
pub(crate) const QUORUM_SILENT_MS_MAX: u64 = 3000;

/// What waits for the trash on each local disk, its volume, and when it was last asked for.
pub(crate) type RoomRequests =
    BTreeMap<DiskId, (crate::peer::Room, holdfast_meta::VolumeName, Instant)>;

/// This node's membership in its cluster. Cloned handles share the same state.
#[derive(Clone)]
pub(crate) struct Cluster {
    /// This node's entry in the catalogue.
    pub(crate) me: Arc<NodeSpec>,
    pub(crate) meta: MetaGroup,
    pub(crate) leadership: runner::Leadership,
    pub(crate) shard: ShardHandle,
    pub(crate) clock: Arc<clocks::ClusterClock>,
    pub(crate) events: EventLog,
    pub(crate) start: Arc<start::StartProgress>,
    pub(crate) work: Arc<work::WorkCounters>,
    pub(crate) failures: Arc<failures::Failures>,
    handovers: Arc<parking_lot::Mutex<handovers::Handovers>>,
    progress: Arc<progress::ProgressRecorder>,
    rollback: Arc<rollback::RollbackCheck>,
    outdated: Arc<outdated::CatalogueCheck>,
    pub(crate) room_requests: Arc<parking_lot::Mutex<RoomRequests>>,
    pub(crate) unsettled_snapshots: Arc<unsettled::UnsettledSnapshots>,
    pub(crate) restricted_processes: Arc<restricted_processes::RestrictedProcesses>,
    /// Whether this node serves NBD without TLS in a secure cluster.
    nbd_plain: bool,
    links: PeerPool,
    /// Answers the queries that this node sends to itself. The handler holds a clone of this
    /// struct, so a strong reference would keep the metadata store open after a shutdown.
    local: Arc<OnceLock<Weak<dyn PeerHandler>>>,
}

impl Cluster {
    pub(crate) fn new(
        me: NodeSpec,
        meta: MetaGroup,
        shard: ShardHandle,
        links: PeerPool,
        events: EventLog,
        nbd_plain: bool,
    ) -> Self {
        Self {
            leadership: runner::Leadership::follow(&meta, me.id),
            me: Arc::new(me),
            meta,
            shard,
            clock: Arc::new(clocks::ClusterClock::start()),
            events,
            start: Arc::new(start::StartProgress::new()),
            work: Arc::default(),
            failures: Arc::default(),
            handovers: Arc::default(),
            progress: Arc::default(),
            rollback: Arc::default(),
            outdated: Arc::default(),
            room_requests: Arc::default(),
            unsettled_snapshots: Arc::default(),
            restricted_processes: Arc::default(),
            nbd_plain,
            links,
            local: Arc::default(),
        }
    }

    /// Where this node's clients need TLS. It also stands for a node that has not reported its own.
    pub(crate) fn tls_policy(&self) -> TlsPolicy {
        let is_secure = self.catalogue().trust_store().is_secure();
        TlsPolicy { is_secure, nbd_plain: self.nbd_plain }
    }

    /// The URI of an export on `node`, if that node serves NBD over TCP.
    pub(crate) fn nbd_uri(&self, node: NodeId, export: &str) -> Option<String> {
        // Another node may lack `--nbd-plain`, whereas every node of a secure cluster accepts TLS.
        let nbd_plain = self.nbd_plain && node == self.me.id;
        TlsPolicy { nbd_plain, ..self.tls_policy() }
            .advertised_export(&self.catalogue().node(node)?.nbd, export)
    }

    /// Routes this node's queries to itself to `handler`, for as long as the caller keeps it.
    pub(crate) fn set_local_handler(&self, handler: &Arc<dyn PeerHandler>) {
        self.local.get_or_init(|| Arc::downgrade(handler));
    }

    /// The locally applied catalogue, which may lag the leader's.
    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.meta.catalogue().borrow().clone()
    }

    /// Looks up a volume in the local catalogue.
    pub(crate) fn volume(&self, id: VolumeId) -> Option<Volume> {
        self.catalogue().volume(id).cloned()
    }

    /// Frees the name of the `new` node after its machine was reinstalled, unless the node of that name
    /// answers. If that fails, the registration of the new node reports the conflict.
    pub(crate) async fn release_name(&self, new: &NodeSpec) {
        let release = || {
            let catalogue = self.catalogue();
            let old = catalogue.node_by_name(&new.name).filter(|old| old.id != new.id)?;
            let commands = catalogue.name_release(old, new.id);
            (!commands.is_empty()).then_some((old.id, commands))
        };
        // A stale catalogue may show a permission that has been withdrawn.
        if release().is_none() || self.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return;
        }
        let Some((old, commands)) = release() else { return };
        if self.summary(old).await.is_err() {
            for command in commands {
                if self.propose(command).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Closes the pooled connections to nodes that have left the cluster.
    pub(crate) fn close_departed(&self) {
        let (catalogue, members) = (self.catalogue(), self.meta.status().addresses);
        self.links
            .close_departed(|node| catalogue.node(node).is_some() || members.contains_key(&node));
    }

    /// Proposes a command to the metadata group, and waits for its outcome.
    pub(crate) async fn propose(&self, command: Command) -> Result<CommandOutcome, ProposeError> {
        self.meta.propose(command, PROPOSE_MAX).await
    }
}

/// The name of a node, or its id if the catalogue does not know it.
pub(crate) fn name_of(cluster: &Cluster, node: NodeId) -> String {
    name_in(&cluster.catalogue(), node)
}

/// Like [`name_of`], in one version of the catalogue.
pub(crate) fn name_in(catalogue: &Catalogue, node: NodeId) -> String {
    catalogue.node(node).map_or_else(|| node.to_string(), |it| it.name.clone())
}
