//! Evaluates the shipped Prometheus rules on a cluster's metrics.

use super::Cluster;
use crate::{Error, Result, tools};
use serde_json::Value;
use std::os::unix::fs::FileExt as _;

const NO_ALERTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/monitoring/no-alerts");

impl Cluster {
    /// Checks the nodes that `status` lists. `expected` has regular expressions for the names or
    /// causes of the alerts to ignore.
    ///
    /// # Errors
    /// Another alert is pending or firing, or a node cannot be scraped.
    pub fn check_alerts(&self, status: &Value, expected: &[&str]) -> Result<()> {
        let input = tempfile::tempfile().map_err(Error::io("create a file"))?;
        input.write_all_at(status.to_string().as_bytes(), 0).map_err(Error::io("save a status"))?;
        let mut command = std::process::Command::new(NO_ALERTS);
        if !expected.is_empty() {
            command.arg("--ignore").arg(expected.join("|"));
        }
        command.args((0..self.len()).map(|node| self.dir(node).join(holdfast_api::SOCKET_NAME)));
        tools::succeed(command.stdin(input)).map(drop)
    }
}
