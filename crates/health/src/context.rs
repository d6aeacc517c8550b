//! The handles from which a node reports on itself and on the cluster.

use crate::{
    diagnostics::{Diagnostics, api::SharedResults},
    metrics::Metrics,
};
use holdfast_cluster::{Cluster, security::Security};
use holdfast_protect::backups::Backups;
use holdfast_serving::portals::Portals;
use std::sync::Arc;

/// What views, conditions and metrics read, and what they remember between requests.
pub struct HealthContext {
    pub(crate) cluster: Cluster,
    pub(crate) security: Arc<Security>,
    pub(crate) backups: Backups,
    pub(crate) portals: Arc<Portals>,
    pub diagnostics: Diagnostics,
    pub metrics: Metrics,
    pub(crate) shared: SharedResults,
}

impl HealthContext {
    pub fn new(
        cluster: Cluster,
        security: Arc<Security>,
        backups: Backups,
        portals: Arc<Portals>,
        diagnostics: Diagnostics,
    ) -> Self {
        let (metrics, shared) = Default::default();
        Self { cluster, security, backups, portals, diagnostics, metrics, shared }
    }
}
