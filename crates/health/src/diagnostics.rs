//! Measures this node for live figures (ADR 0055), and holds the rules for conditions (ADR 0072).

pub(crate) mod api;
pub(crate) mod diagnosis;
mod disk_pace;
mod exceptions;
mod forecast;
pub(crate) mod history;
pub(crate) mod long_waits;
mod probe;
mod rebuild_marks;
pub(crate) mod restricted_users;
mod sampler;
mod shared;

use holdfast_cluster::{
    Cluster, SummedStatus,
    peer::{
        ClientWaits, DiagnosticsQuery, DiagnosticsResponse, DiskPace, Exceptions, HealthHistory,
        ThrottledSample,
    },
};
use holdfast_engine::runtime::ShardGone;
use holdfast_local::{Config, disks::DiskInventory, space::FILE_SYSTEM_MAX};
use holdfast_serving::{access_files, connection_limiter::ConnectionLimiter};
use holdfast_types::DriveId;
use parking_lot::Mutex;
use shared::Shared;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::{sync::watch, task::spawn_blocking, time::timeout};

/// Queries that arrive within this time share one result.
const EXCEPTIONS_AGE_MAX: Duration = Duration::from_millis(100);

/// The state with which a node answers diagnostics queries.
pub struct Diagnostics {
    pub(crate) disks: DiskInventory,
    connections: ConnectionLimiter,
    iscsi_secrets: Option<PathBuf>,
    nvme_hosts: Option<PathBuf>,
    sampler: sampler::Sampler,
    rebuild_marks: Mutex<rebuild_marks::RebuildMarks>,
    exceptions: Shared<Result<Exceptions, ShardGone>>,
    pub restricted_users: restricted_users::RestrictedUsers,
    /// `forecast::UsageHistory::reader` must run as a task.
    pub usage: Arc<forecast::UsageHistory>,
    /// `disk_pace::DiskPaces::reader` must run as a task.
    pub paces: Arc<disk_pace::DiskPaces>,
    /// The result of this node's last survey, or its copy of the leader's.
    pub(crate) history: watch::Sender<Arc<HealthHistory>>,
}

impl Diagnostics {
    pub fn new(disks: DiskInventory, connections: ConnectionLimiter, config: &Config) -> Self {
        Self {
            disks,
            connections,
            iscsi_secrets: config.iscsi.secrets.clone(),
            nvme_hosts: config.nvme.hosts.clone(),
            sampler: sampler::Sampler::default(),
            rebuild_marks: Mutex::default(),
            exceptions: Shared::default(),
            restricted_users: restricted_users::RestrictedUsers::default(),
            usage: Arc::default(),
            paces: Arc::default(),
            history: watch::Sender::default(),
        }
    }

    /// Answers a query that [`holdfast_cluster::peer::released::translate`] does not know.
    pub async fn answer(
        &self,
        cluster: &Cluster,
        query: DiagnosticsQuery,
    ) -> Result<DiagnosticsResponse, ShardGone> {
        Ok(match query {
            DiagnosticsQuery::Load => DiagnosticsResponse::Load(self.load(cluster).await?),
            DiagnosticsQuery::Probe { volumes, peers } => {
                let mut report = probe::run(cluster, volumes, peers).await?;
                report.connection_limit = self.connections.exhausted();
                DiagnosticsResponse::Probe(report)
            }
            DiagnosticsQuery::ShortOfMemory => {
                DiagnosticsResponse::ShortOfMemory(Box::pin(probe::short_of_memory(cluster)).await?)
            }
            DiagnosticsQuery::Drives => {
                DiagnosticsResponse::Drives(Box::pin(probe::drives(cluster)).await?)
            }
            DiagnosticsQuery::MapCaches => {
                DiagnosticsResponse::MapCaches(probe::map_caches(cluster).await?)
            }
            DiagnosticsQuery::History { known_ms } => {
                let history = self.history.borrow().clone();
                let newer = (history.at_ms != known_ms).then(|| (*history).clone());
                DiagnosticsResponse::History(newer)
            }
            DiagnosticsQuery::AnnouncePathFaults { from, faults } => {
                cluster.record_announced_faults(from, faults);
                DiagnosticsResponse::Done
            }
            DiagnosticsQuery::CatalogueLags => {
                DiagnosticsResponse::CatalogueLags(Box::pin(cluster.catalogue_lags()).await)
            }
            DiagnosticsQuery::CurrentSet(stripe) => {
                DiagnosticsResponse::CurrentSet(Box::pin(cluster.own_current_set(stripe)).await)
            }
            DiagnosticsQuery::TestPaths(nodes) => {
                DiagnosticsResponse::TestPaths(Box::pin(cluster.test_own_paths(nodes)).await)
            }
            DiagnosticsQuery::Exceptions
            | DiagnosticsQuery::Vitals
            | DiagnosticsQuery::VitalsAndFiles
            | DiagnosticsQuery::VitalsAndOrphans
            | DiagnosticsQuery::PathFaults
            | DiagnosticsQuery::LongWaits => unreachable!("the node's state answers {query:?}"),
            DiagnosticsQuery::Throttled(volume) => {
                let status = cluster.shard.status_of(volume.stripes().collect()).await?;
                let engine = SummedStatus::of(status).volumes.pop();
                let time =
                    engine.map(|it| ThrottledSample::between(Default::default(), it.counters));
                DiagnosticsResponse::Throttled(time)
            }
        })
    }

    pub async fn exceptions(&self, cluster: &Cluster) -> Result<Exceptions, ShardGone> {
        let found = self.exceptions.get(EXCEPTIONS_AGE_MAX, self.find_exceptions(cluster));
        found.await.as_ref().clone()
    }

    pub async fn client_waits(&self, cluster: &Cluster) -> Result<ClientWaits, ShardGone> {
        let longest_ms = long_waits::local(cluster).await?;
        Ok(ClientWaits { longest_ms, cut_off_users: self.restricted_users.cut_off(cluster) })
    }

    fn disk_paces(&self) -> Vec<(DriveId, DiskPace)> {
        let mut paces = self.paces.report();
        for (drive, pace) in &mut paces {
            pace.is_hung |= pace.recent_us.is_none() && self.disks.is_check_overdue(*drive);
        }
        paces
    }

    /// Reads the access files as the next login would. A read that hangs becomes an overdue wait.
    async fn unusable_files(&self) -> Vec<(String, String)> {
        let (secrets, hosts) = (self.iscsi_secrets.clone(), self.nvme_hosts.clone());
        if secrets.is_none() && hosts.is_none() {
            return Vec::new();
        }
        let read = spawn_blocking(move || {
            let iscsi = secrets.and_then(|it| access_files::credentials(&it).err());
            let nvme = hosts.and_then(|it| access_files::hosts(&it).err());
            let iscsi = iscsi.map(|error| ("iSCSI".to_owned(), error.to_string()));
            let nvme = nvme.map(|error| ("NVMe".to_owned(), error.to_string()));
            iscsi.into_iter().chain(nvme).collect()
        });
        timeout(FILE_SYSTEM_MAX, read).await.ok().and_then(Result::ok).unwrap_or_default()
    }

    fn failure(&self, drive: DriveId, of_store: &Option<String>) -> Option<String> {
        of_store.clone().or_else(|| self.disks.failure(drive))
    }
}
