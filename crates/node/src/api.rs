//! Implements the management API. A read queries other nodes for their state. A change is proposed
//! to the metadata group, and the handler then waits for it to take effect.

pub mod auth;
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

pub use holdfast_protect::backups::api::stored_volume;

use crate::context::NodeContext;
use holdfast_api::{
    Caller, ClusterApi, HealthApi, ServiceFuture,
    operation::Needs,
    types::{
        CallerStatus, Capacity, CapacityQuery, Changed, ClusterExport, ErrorBody, ErrorCode, Event,
        FeatureLevelStatus, MovePlan, RaiseLevel, RebalanceCluster, SetDefaults, Status, Version,
        VolumeDefaults, WrappingKeys,
    },
};
use holdfast_cluster::{PROPOSE_MAX, security::wrapping_keys};
use holdfast_health::{metrics::Detail, view::ClusterView};
use holdfast_io::net::Address;
use holdfast_local::catalogue_backups;
use tokio::sync::watch;

/// Serves the management API on this node.
pub(crate) struct ApiService {
    context: NodeContext,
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
            context,
            listeners,
            registered,
            seeds,
        }
    }

    async fn metrics_page(&self, detail: Detail) -> Result<String, ErrorBody> {
        self.context.health.metrics.page(&self.context.health, detail).await.map_err(|gone| {
            ErrorBody::new(ErrorCode::Unavailable, gone.to_string(), "start the node again")
        })
    }

    async fn changed(&self, name: &str, notice: Option<String>) -> Result<Changed, ErrorBody> {
        let volume = ClusterView::volume(&self.context.health, name).await?;
        Ok(Changed { volume, notice, missing_settings: None })
    }
}

#[deny(clippy::missing_trait_methods)]
impl HealthApi for ApiService {
    fn live(&self) -> ServiceFuture<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn ready(&self) -> ServiceFuture<'_, ()> {
        Box::pin(async {
            self.readiness.check(Needs::Cluster)?;
            let gate = &self.context.security.gate;
            if gate.is_secure() && !gate.key_store().is_enrolled(self.context.cluster.me.id) {
                let message = "the node has no key that the cluster trusts";
                return Err(ErrorBody::new(ErrorCode::Unavailable, message, "see its log"));
            }
            feature_level::refuse_outdated_standby(&self.context).await
        })
    }

    fn metrics(&self) -> ServiceFuture<'_, String> {
        Box::pin(self.metrics_page(Detail::Default))
    }

    fn full_metrics(&self) -> ServiceFuture<'_, String> {
        Box::pin(self.metrics_page(Detail::Full))
    }
}

#[deny(clippy::missing_trait_methods)]
impl ClusterApi for ApiService {
    fn version(&self) -> ServiceFuture<'_, Version> {
        Box::pin(async {
            Ok(Version {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                protocol: holdfast_wire::peer::PROTOCOL_VERSION,
            })
        })
    }

    fn caller(&self, caller: Caller) -> ServiceFuture<'_, CallerStatus> {
        let Caller { name, role, volume } = caller;
        let (node, secure) =
            (self.context.cluster.me.name.clone(), self.context.security.gate.is_secure());
        Box::pin(async move { Ok(CallerStatus { name, role, volume, node, secure }) })
    }

    fn status(&self, caller: Caller) -> ServiceFuture<'_, Status> {
        Box::pin(async move {
            let (view, level) = tokio::join!(
                ClusterView::collect(&self.context.health),
                feature_level::status(&self.context.cluster)
            );
            // Released clients parse only `nbd://` here, and add TLS themselves.
            let plain = holdfast_cluster::uri::TlsPolicy::default();
            let status = Status {
                security: auth::status_of(&self.context, &view.states),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                node: self.context.cluster.me.id.to_string(),
                name: self.context.cluster.me.name.clone(),
                listeners: self.listeners.iter().map(|it| plain.nbd_listener(it)).collect(),
                cluster: view.cluster(),
                feature_level: self.context.cluster.meta.cluster().map(|_| level),
                conditions: Some(view.conditions.listed()),
                nodes: view.nodes(),
                disks: view.disks(),
                volumes: view.volumes(|it| !it.is_internal() && !it.is_in_trash()),
                internal_volumes: view.volumes(|it| it.is_internal() || it.is_in_trash()),
            };
            Ok(status.visible_to(&caller))
        })
    }

    fn events(&self, since_ms: u64) -> ServiceFuture<'_, Vec<Event>> {
        Box::pin(async move {
            Ok(holdfast_health::events::since(&self.context.cluster, since_ms).await)
        })
    }

    fn export_cluster(&self) -> ServiceFuture<'_, ClusterExport> {
        Box::pin(async {
            let stale = self.context.cluster.meta.read_barrier(PROPOSE_MAX / 2).await.err();
            let stale = stale.map(|error| error.to_string());
            match self.context.cluster.meta.export(catalogue_backups::now_text()) {
                Some(export) => Ok(ClusterExport { text: export.to_text(), stale }),
                None => {
                    let message = "this node is not part of a cluster yet";
                    Err(ErrorBody::new(
                        ErrorCode::Unavailable,
                        message,
                        "send the request to a cluster member",
                    ))
                }
            }
        })
    }

    fn raise_level(&self, raise: RaiseLevel) -> ServiceFuture<'_, FeatureLevelStatus> {
        Box::pin(feature_level::raise(&self.context.cluster, raise))
    }

    fn wrapping_keys(&self) -> ServiceFuture<'_, WrappingKeys> {
        Box::pin(async { Ok(wrapping_keys::status(&self.context.security).await) })
    }

    fn capacity(&self, volumes: CapacityQuery) -> ServiceFuture<'_, Capacity> {
        Box::pin(holdfast_volumes::capacity::show(&self.context.cluster, volumes))
    }

    fn defaults(&self) -> ServiceFuture<'_, VolumeDefaults> {
        Box::pin(async { Ok(holdfast_volumes::defaults::show(&self.context.cluster)) })
    }

    fn set_defaults(&self, set: SetDefaults) -> ServiceFuture<'_, VolumeDefaults> {
        Box::pin(holdfast_volumes::defaults::set(&self.context.cluster, set))
    }

    fn rebalance(&self, rebalance: RebalanceCluster) -> ServiceFuture<'_, MovePlan> {
        Box::pin(async move {
            holdfast_volumes::placement_rules::rebalance(&self.context.cluster, rebalance).await
        })
    }
}
