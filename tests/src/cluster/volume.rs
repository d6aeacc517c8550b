//! Creates, attaches and checks the cluster's volume, [`VOLUME`].

use super::{COME_UP_MAX, Cluster, VOLUME};
use crate::nbd::Endpoint;
use crate::verify::client::Target;
use crate::{Error, Result};
use serde_json::Value;
use std::time::Duration;

impl Cluster {
    /// Creates [`VOLUME`] with these further arguments, and attaches it on the first node.
    ///
    /// # Errors
    /// A command fails, or the volume is not served in time.
    pub fn create_volume(&self, args: &[&str]) -> Result<()> {
        let replicas = self.len().min(3).to_string();
        let mut create = [&["volume", "create", VOLUME, "--replicas", &replicas], args].concat();
        let stripes = self.setup.stripes.map(|count| format!("--stripes={count}"));
        create.extend(stripes.as_deref());
        create.extend(self.setup.secure.then_some("--encrypted"));
        self.cli(0, &create)?;
        self.attach(0)
    }

    /// Attaches the volume on a node, through that node, and waits until it is served there.
    ///
    /// # Errors
    /// The command fails, or the volume is not served in time.
    pub fn attach(&self, index: usize) -> Result<()> {
        self.cli(index, &["volume", "attach", VOLUME, "--node", self.name(index)])?;
        self.wait_served(index)
    }

    /// Waits until the volume is served on that node.
    ///
    /// # Errors
    /// The wait times out.
    pub fn wait_served(&self, index: usize) -> Result<()> {
        let name = self.name(index).to_owned();
        let served = |volume: &Value| {
            volume["state"] == "serving" && volume["attached"]["node"] == name.as_str()
        };
        self.wait(index, &["volume", "show", VOLUME], COME_UP_MAX, "a served volume", served)?;
        Ok(())
    }

    /// Returns the nodes that hold a replica of the volume, according to node `index`.
    ///
    /// # Errors
    /// The node does not answer.
    pub fn holders(&self, index: usize) -> Result<Vec<usize>> {
        let volume = self.json(index, &["volume", "show", VOLUME])?;
        let replicas = volume["replicas"].as_array().cloned().unwrap_or_default();
        let at = |replica: &Value| {
            self.nodes.iter().position(|node| replica["node"] == node.name.as_str())
        };
        Ok(replicas.iter().filter_map(at).collect())
    }

    /// Waits until no replica has anything left to apply.
    ///
    /// # Errors
    /// The wait times out.
    pub fn wait_applied(&self, index: usize, within: Duration) -> Result<()> {
        let applied = |volume: &Value| {
            let done = |replica: &Value| replica["applied_lsn"] == volume["commit_lsn"];
            volume["replicas"].as_array().is_some_and(|all| all.iter().all(done))
        };
        self.wait(index, &["volume", "show", VOLUME], within, "all applied", applied)?;
        Ok(())
    }

    /// Waits until every replica votes and is in sync.
    ///
    /// # Errors
    /// The wait times out.
    pub fn wait_healthy(&self, index: usize) -> Result<()> {
        let is_healthy = |volume: &Value| {
            let is_in_sync = |replica: &Value| {
                replica["voter"] == true && replica["state"] == "streaming" && replica["lag"] == 0
            };
            let all = volume["replicas"].as_array();
            volume["state"] == "serving" && all.is_some_and(|all| all.iter().all(is_in_sync))
        };
        self.wait(
            index,
            &["volume", "show", VOLUME],
            COME_UP_MAX,
            "all replicas in sync",
            is_healthy,
        )?;
        Ok(())
    }

    /// Where clients find the volume on a node: its unix socket.
    #[must_use]
    pub fn target(&self, index: usize) -> Target {
        let socket = self.nodes[index].dir.join("nbd.sock");
        Target { endpoints: vec![Endpoint::Unix(socket)], name: VOLUME.to_owned() }
    }

    /// `holdfast replica verify`: exit code and report.
    ///
    /// # Errors
    /// The command's output is not JSON.
    pub fn verify(&self, index: usize) -> Result<(i32, Value)> {
        let output = self.try_cli(index, &["replica", "verify", VOLUME, "-o", "json"])?;
        let report = serde_json::from_str(&output.out)
            .map_err(|error| Error::Tool(format!("{error}: {}\n{}", output.out, output.err)))?;
        Ok((output.code, report))
    }

    /// Checks that all replicas exist, are in sync and are identical. Returns the blocks compared.
    ///
    /// # Errors
    /// A replica is missing, lags or differs.
    pub fn identical(&self, index: usize) -> Result<u64> {
        self.wait_healthy(index)?;
        let (code, report) = self.verify(index)?;
        let replicas = report["replicas"].as_array().map_or(0, Vec::len);
        if code != 0
            || report["verdict"] != "identical"
            || replicas != self.len().min(3) * self.setup.stripes.unwrap_or(1)
        {
            return Err(Error::Server(format!("exit code {code}\n{report:#}\n{}", self.logs())));
        }
        Ok(report["blocks_compared"].as_u64().unwrap_or(0))
    }
}
