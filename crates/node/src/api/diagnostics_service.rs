//! Dispatches the operations on load and health to their handlers.

use super::ApiService;
use holdfast_api::{
    DiagnosticsApi, ServiceFuture,
    types::{Activity, ActivityFilter, Explanation, HealthSummary},
};

#[deny(clippy::missing_trait_methods)]
impl DiagnosticsApi for ApiService {
    fn activity(&self, filter: ActivityFilter) -> ServiceFuture<'_, Activity> {
        Box::pin(self.context.health.activity(filter))
    }

    fn health_summary(&self) -> ServiceFuture<'_, HealthSummary> {
        Box::pin(async { Ok(self.context.health.summary().await) })
    }

    fn explain_cluster(&self) -> ServiceFuture<'_, Explanation> {
        Box::pin(async { Ok(self.context.health.explain_cluster().await) })
    }

    fn explain_volume(&self, name: String) -> ServiceFuture<'_, Explanation> {
        Box::pin(async move { self.context.health.explain_volume(&name).await })
    }
}
