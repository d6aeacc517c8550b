//! The handles from which a node reports on itself and on the cluster.

use crate::{
    diagnostics::{Diagnostics, api::SharedResults},
    metrics::Metrics,
};
use holdfast_cluster::Cluster;
use holdfast_serving::ServingContext;
use std::sync::Arc;

/// What views, conditions and metrics read, and what they remember between requests.
pub struct HealthContext {
    pub(crate) cluster: Cluster,
    pub(crate) serving: Arc<ServingContext>,
    pub diagnostics: Diagnostics,
    pub metrics: Metrics,
    pub(crate) shared: SharedResults,
}

impl HealthContext {
    pub fn new(serving: Arc<ServingContext>, diagnostics: Diagnostics) -> Self {
        let (metrics, shared) = Default::default();
        Self { cluster: serving.cluster.clone(), serving, diagnostics, metrics, shared }
    }
}
