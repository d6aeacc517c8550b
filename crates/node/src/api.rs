//! Implements the management API. A read queries other nodes for their state. A change is proposed
//! to the metadata group, and the handler then waits for it to take effect.

mod auth;
mod backup_service;
mod diagnostics_service;
pub(crate) mod disks;
mod feature_level;
mod grants;
mod node_service;
mod nodes;
mod readiness;
pub(crate) mod restricted;
mod schedule_service;
mod snapshot_service;
mod trash_service;
mod values;
mod volume_service;

use crate::context::NodeContext;
use holdfast_api::{
    Caller, ClusterApi, HealthApi,
    operation::Needs,
    types::{
        ApiResult, CallerStatus, Capacity, CapacityQuery, Changed, ClusterExport, ErrorBody,
        ErrorCode, Event, FeatureLevelStatus, MovePlan, RaiseLevel, RebalanceCluster, SetDefaults,
        Status, Version, VolumeDefaults, WrappingKeys,
    },
};
use holdfast_cluster::{Cluster, PROPOSE_MAX, security::wrapping_keys, uri::TlsPolicy};
use holdfast_health::{HealthContext, events, metrics::Detail, view::ClusterView};
use holdfast_io::net::Address;
use holdfast_local::catalogue_backups;
use holdfast_protect::backups::Backups;
use holdfast_volumes::{capacity, defaults, placement_rules};
use std::sync::Arc;
use tokio::sync::watch;

/// Serves the management API on this node.
pub(crate) struct ApiService {
    context: NodeContext,
    /// The handles of `context` that most operations need.
    cluster: Cluster,
    health: Arc<HealthContext>,
    backups: Backups,
    /// Where NBD clients connect.
    listeners: Vec<Address>,
    registered: watch::Receiver<bool>,
    readiness: readiness::Readiness,
    seeds: watch::Sender<Vec<String>>,
}

impl ApiService {
    pub(crate) fn new(
        context: NodeContext,
        listeners: Vec<Address>,
        registered: watch::Receiver<bool>,
        seeds: watch::Sender<Vec<String>>,
    ) -> Self {
        Self {
            readiness: readiness::Readiness::new(context.cluster.clone()),
            cluster: context.cluster.clone(),
            health: context.health.clone(),
            backups: context.serving.backups.clone(),
            context,
            listeners,
            registered,
            seeds,
        }
    }

    async fn metrics_page(&self, detail: Detail) -> ApiResult<String> {
        self.health.metrics.page(&self.health, detail).await.map_err(|gone| {
            ErrorBody::new(ErrorCode::Unavailable, gone.to_string(), "start the node again")
        })
    }

    async fn changed(&self, name: &str, notice: Option<String>) -> ApiResult<Changed> {
        let volume = ClusterView::volume(&self.health, name).await?;
        Ok(Changed { volume, notice, missing_settings: None })
    }
}

#[deny(clippy::missing_trait_methods)]
impl HealthApi for ApiService {
    async fn live(&self) -> ApiResult<()> {
        Ok(())
    }

    async fn ready(&self) -> ApiResult<()> {
        self.readiness.check(Needs::Cluster)?;
        let gate = &self.context.security.gate;
        if gate.is_secure() && !gate.key_store().is_enrolled(self.cluster.me.id) {
            let message = "the node has no key that the cluster trusts";
            return Err(ErrorBody::new(ErrorCode::Unavailable, message, "see its log"));
        }
        feature_level::refuse_outdated_standby(&self.context).await
    }

    async fn metrics(&self) -> ApiResult<String> {
        self.metrics_page(Detail::Default).await
    }

    async fn full_metrics(&self) -> ApiResult<String> {
        self.metrics_page(Detail::Full).await
    }
}

#[deny(clippy::missing_trait_methods)]
impl ClusterApi for ApiService {
    async fn version(&self) -> ApiResult<Version> {
        let protocol = holdfast_wire::peer::PROTOCOL_VERSION;
        Ok(Version { version: env!("CARGO_PKG_VERSION").to_owned(), protocol })
    }

    async fn caller(&self, caller: Caller) -> ApiResult<CallerStatus> {
        let Caller { name, role, volume } = caller;
        let (node, secure) = (self.cluster.me.name.clone(), self.context.security.gate.is_secure());
        Ok(CallerStatus { name, role, volume, node, secure })
    }

    async fn status(&self, caller: Caller) -> ApiResult<Status> {
        let (view, level) =
            tokio::join!(ClusterView::collect(&self.health), feature_level::status(&self.cluster));
        // Released clients parse only `nbd://` here, and add TLS themselves.
        let plain = TlsPolicy::default();
        let status = Status {
            security: auth::status_of(&self.context, &view.states),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.cluster.me.id.to_string(),
            name: self.cluster.me.name.clone(),
            listeners: self.listeners.iter().map(|it| plain.nbd_listener(it)).collect(),
            cluster: view.cluster(),
            feature_level: self.cluster.meta.cluster().map(|_| level),
            conditions: Some(view.conditions.listed()),
            nodes: view.nodes(),
            disks: view.disks(),
            volumes: view.volumes(|it| !it.is_internal() && !it.is_in_trash()),
            internal_volumes: view.volumes(|it| it.is_internal() || it.is_in_trash()),
        };
        Ok(status.visible_to(&caller))
    }

    async fn events(&self, since_ms: u64) -> ApiResult<Vec<Event>> {
        Ok(events::since(&self.cluster, since_ms).await)
    }

    async fn export_cluster(&self) -> ApiResult<ClusterExport> {
        let stale = self.cluster.meta.read_barrier(PROPOSE_MAX / 2).await.err();
        let stale = stale.map(|error| error.to_string());
        let Some(export) = self.cluster.meta.export(catalogue_backups::now_text()) else {
            let message = "this node is not part of a cluster yet";
            let remedy = "send the request to a cluster member";
            return Err(ErrorBody::new(ErrorCode::Unavailable, message, remedy));
        };
        Ok(ClusterExport { text: export.to_text(), stale })
    }

    async fn raise_level(&self, raise: RaiseLevel) -> ApiResult<FeatureLevelStatus> {
        feature_level::raise(&self.cluster, raise).await
    }

    async fn wrapping_keys(&self) -> ApiResult<WrappingKeys> {
        Ok(wrapping_keys::status(&self.context.security).await)
    }

    async fn capacity(&self, volumes: CapacityQuery) -> ApiResult<Capacity> {
        capacity::show(&self.cluster, volumes).await
    }

    async fn defaults(&self) -> ApiResult<VolumeDefaults> {
        Ok(defaults::show(&self.cluster))
    }

    async fn set_defaults(&self, set: SetDefaults) -> ApiResult<VolumeDefaults> {
        defaults::set(&self.cluster, set).await
    }

    async fn rebalance(&self, rebalance: RebalanceCluster) -> ApiResult<MovePlan> {
        placement_rules::rebalance(&self.cluster, rebalance).await
    }
}
