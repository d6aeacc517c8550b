//! Live figures, the health summary and diagnoses, for `holdfast top`, `holdfast explain` and the
//! web console.

use crate::{
    operation::{Json, Route, operations, query},
    types::{
        Activity, Explanation, HealthSummary,
        Role::{Operator, Viewer},
    },
};
use serde::{Deserialize, Serialize};

operations! {
    /// Live figures and diagnoses.
    trait DiagnosticsApi, tag "diagnostics";

    /// Returns the current I/O rates of the busiest volumes, and the load of every node and disk.
    /// It may be polled every second: callers share one sample, and idle volumes are not measured.
    fn activity(query filter: ActivityFilter) -> Json<Activity>
        = Route::get("/v1/activity").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Lists the conditions of the cluster, and counts the volumes in each state of health. It
    /// may be polled every second, and is up to five seconds old.
    fn health_summary() -> Json<HealthSummary>
        = Route::get("/v1/health").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Measures the cluster for about two seconds, and explains what is slow, degraded or
    /// unavailable.
    fn explain_cluster() -> Json<Explanation>
        = Route::get("/v1/explain").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Measures a volume for about two seconds, and explains why it is slow, degraded or cannot be
    /// attached.
    fn explain_volume(path name) -> Json<Explanation>
        = Route::get("/v1/volumes/{name}/explain").roles(&[Viewer, Operator]),
        within 10 s, depends on [];
}

/// Selects the volumes that `GET /v1/activity` lists. Nodes and disks are always listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct ActivityFilter {
    /// Lists only the volume with this name, even if it is idle or detached.
    pub volume: Option<String>,
    /// The number of volumes to list. The default is 50, and the maximum is 500.
    pub top: Option<u32>,
    /// The figure by which the volumes are ranked. The default is `iops`.
    #[cfg_attr(test, param(inline))]
    pub sort: Option<ActivitySort>,
}

/// A figure by which volumes are ranked, the highest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ActivitySort {
    /// Reads plus writes per second.
    #[default]
    Iops,
    /// Bytes read plus bytes written per second.
    Throughput,
    /// The higher of the mean read latency and the mean write latency.
    Latency,
    /// Requests in flight.
    InFlight,
}

query!(
    ActivityFilter,
    "give volume=NAME, top=NUMBER, sort=iops|throughput|latency|in-flight or nothing"
);
