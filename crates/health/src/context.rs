//! The handles from which a node reports on itself and on the cluster.

use crate::{
    diagnostics::{Diagnostics, api::SharedResults},
    metrics::Metrics,
};
use holdfast_cluster::{Cluster, security::Security};
use holdfast_local::disks::DiskInventory;
use holdfast_protect::backups::Backups;
use holdfast_serving::portals::Portals;
use std::sync::Arc;

/// What views, conditions and metrics read, and what they remember between requests.
pub struct HealthContext {
    pub cluster: Cluster,
    pub security: Arc<Security>,
    pub backups: Backups,
    pub disks: DiskInventory,
    pub portals: Arc<Portals>,
    pub diagnostics: Diagnostics,
    pub metrics: Metrics,
    pub shared: SharedResults,
}
