//! The cluster's volume [`VOLUME`]: where it is served, and how its replicas are.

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
    /// When it is not served.
    pub fn create_volume(&self, args: &[&str]) -> Result<()> {
        let replicas = self.len().min(3).to_string();
        let mut create = [&["volume", "create", VOLUME, "--replicas", &replicas], args].concat();
        create.extend(self.setup.secure.then_some("--encrypted"));
        self.cli(0, &create)?;
        self.attach(0)
    }

    /// Attaches the volume on a node, through that node, and waits until it is served there.
    ///
    /// # Errors
    /// When it is not.
    pub fn attach(&self, index: usize) -> Result<()> {
        self.cli(index, &["volume", "attach", VOLUME, "--node", self.name(index)])?;
        self.wait_served(index)
    }

    /// Waits until the volume is served on that node.
    ///
    /// # Errors
    /// When it is not.
    pub fn wait_served(&self, index: usize) -> Result<()> {
        let name = self.name(index).to_owned();
        let served = |volume: &Value| {
            volume["state"] == "serving" && volume["attached"]["node"] == name.as_str()
        };
        self.wait(index, &["volume", "show", VOLUME], COME_UP_MAX, "a served volume", served)?;
        Ok(())
    }

    /// The nodes that have a replica of the volume, as another one says.
    ///
    /// # Errors
    /// When it does not say.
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
    /// When that takes too long.
    pub fn wait_applied(&self, index: usize, within: Duration) -> Result<()> {
        let applied = |volume: &Value| {
            let done = |replica: &Value| replica["applied_lsn"] == volume["commit_lsn"];
            volume["replicas"].as_array().is_some_and(|all| all.iter().all(done))
        };
        self.wait(index, &["volume", "show", VOLUME], within, "all applied", applied)?;
        Ok(())
    }

    /// Waits until every replica is a member again and level with the engine.
    ///
    /// # Errors
    /// When that takes too long.
    pub fn wait_healthy(&self, index: usize) -> Result<()> {
        let whole = |volume: &Value| {
            let level = |replica: &Value| {
                replica["voter"] == true && replica["state"] == "streaming" && replica["lag"] == 0
            };
            let all = volume["replicas"].as_array();
            volume["state"] == "serving" && all.is_some_and(|all| all.iter().all(level))
        };
        self.wait(index, &["volume", "show", VOLUME], COME_UP_MAX, "all replicas level", whole)?;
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
    /// When it says nothing that can be understood.
    pub fn verify(&self, index: usize) -> Result<(i32, Value)> {
        let said = self.try_cli(index, &["replica", "verify", VOLUME, "-o", "json"])?;
        let report = serde_json::from_str(&said.out)
            .map_err(|error| Error::Tool(format!("{error}: {}\n{}", said.out, said.err)))?;
        Ok((said.code, report))
    }

    /// Insists that all replicas are level, present and the same; the blocks compared.
    ///
    /// # Errors
    /// With the report, when they are not.
    pub fn identical(&self, index: usize) -> Result<u64> {
        self.wait_healthy(index)?;
        let (code, report) = self.verify(index)?;
        let replicas = report["replicas"].as_array().map_or(0, Vec::len);
        if code != 0 || report["verdict"] != "identical" || replicas != self.nodes.len().min(3) {
            return Err(Error::Server(format!("exit code {code}\n{report:#}\n{}", self.logs())));
        }
        Ok(report["blocks_compared"].as_u64().unwrap_or(0))
    }
}
