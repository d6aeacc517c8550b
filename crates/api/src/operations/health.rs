//! Probes and metrics of a single node.

use crate::{
    operation::{Empty, Null, Route, Text, operations},
    types::Role::{Operator, Viewer},
};

operations! {
    /// Probes and metrics of a single node.
    trait HealthApi, tag "health";

    /// Liveness check: succeeds while the process responds.
    fn live() -> Empty
        = Route::get("/healthz").id("healthz").public(),
        within 10 s, depends on [];

    /// Readiness check: succeeds when the node is part of a cluster and is serving.
    fn ready() -> Null
        = Route::get("/readyz").id("readyz").public().fails_with("503"),
        within 10 s, depends on [];

    /// Returns this node's metrics in the Prometheus text format. A node with many volumes omits
    /// the I/O and replica series of those that are idle.
    fn metrics() -> Text
        = Route::get("/metrics").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns this node's metrics, with every series of its idle volumes.
    fn full_metrics() -> Text
        = Route::get("/metrics/full").diagnostic().roles(&[Viewer, Operator]),
        within 10 s, depends on [];
}
