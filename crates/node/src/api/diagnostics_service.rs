//! Dispatches the operations on load and health to their handlers.

use super::ApiService;
use holdfast_api::{
    DiagnosticsApi,
    types::{Activity, ActivityFilter, ApiResult, Explanation, HealthSummary},
};

#[deny(clippy::missing_trait_methods)]
impl DiagnosticsApi for ApiService {
    async fn activity(&self, filter: ActivityFilter) -> ApiResult<Activity> {
        self.health.activity(filter).await
    }

    async fn health_summary(&self) -> ApiResult<HealthSummary> {
        Ok(self.health.summary().await)
    }

    async fn explain_cluster(&self) -> ApiResult<Explanation> {
        Ok(self.health.explain_cluster().await)
    }

    async fn explain_volume(&self, name: String) -> ApiResult<Explanation> {
        self.health.explain_volume(&name).await
    }
}
