//! Everything that a migration asks of Kubernetes and of the user.

use crate::{error::Result, objects::Object};
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::api::{ListParams, Preconditions};
use serde_json::Value;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Real,
    /// The API server only says whether it would admit the change.
    DryRun,
}

/// Requests in the claim's namespace. A request that fails may have taken effect.
pub(crate) trait Cluster {
    /// Answers `None` only if the object is known not to exist.
    fn get<K: Object>(&self, name: &str) -> Result<Option<K>>;
    fn list<K: Object>(&self, params: &ListParams) -> Result<Vec<K>>;
    fn create<K: Object>(&self, object: &K, mode: Mode) -> Result<K>;
    /// Applies a JSON merge patch.
    fn patch<K: Object>(&self, name: &str, patch: &Value, mode: Mode) -> Result<K>;
    /// Starts to delete an object, if it exists.
    fn delete<K: Object>(&self, name: &str, only_if: Option<Preconditions>) -> Result<()>;
    /// Gets the DaemonSet of Holdfast's nodes.
    fn node_pods(&self) -> Result<DaemonSet>;
    /// Runs `deploy/image/copy` in a pod, and answers with its output.
    fn copy(&self, pod: &str, args: &[&str]) -> Result<String>;
    /// The pod's log, which is only for the user to read.
    fn log(&self, pod: &str) -> Result<String>;

    /// Waits a moment, and returns the time on a monotonic clock.
    fn pause(&self) -> Duration;
    fn is_interrupted(&self) -> bool;
    /// Shows progress.
    fn say(&self, text: &str);
    /// Shows the result.
    fn print(&self, text: &str);
    fn confirm(&self) -> bool;
}
