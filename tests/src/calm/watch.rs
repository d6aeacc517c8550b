//! Finds the reactions that need a fault: demotions, rebuilds, failovers, warnings and conditions.

use super::items;
use crate::cluster::{COME_UP_MAX, Cluster};
use crate::{Error, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The words that mark a log line as a complaint.
const COMPLAINTS: [&str; 3] = [" WARN ", " ERROR ", "panicked at"];

/// The state of a healthy cluster, which must last for as long as no fault is injected.
#[derive(Debug)]
pub struct Watch {
    roles: BTreeMap<String, String>,
    /// The number of lines that each node had logged.
    logged: Vec<usize>,
}

impl Watch {
    /// Waits until every node reports a healthy cluster that serves all volumes, and notes its state.
    ///
    /// # Errors
    /// The wait times out.
    pub fn begin(cluster: &Cluster) -> Result<Watch> {
        let is_healthy = |status: &Value| {
            conditions(status).next().is_none()
                && volumes(status)
                    .all(|it| it["state"] == "serving" && it["health"]["state"] == "healthy")
        };
        let mut status = Value::Null;
        for node in 0..cluster.len() {
            status =
                cluster.wait(node, &["status"], COME_UP_MAX, "a healthy cluster", is_healthy)?;
        }
        let logged = (0..cluster.len()).map(|node| cluster.log(node).lines().count()).collect();
        Ok(Watch { roles: roles(&status), logged })
    }

    /// Checks the status that node `asked` reports, and the logs of all nodes.
    ///
    /// # Errors
    /// The cluster has reacted to something. The error lists every reaction.
    pub fn check(&self, cluster: &Cluster, asked: usize) -> Result<()> {
        let status = cluster.json(asked, &["status"])?;
        let mut found: Vec<String> =
            conditions(&status).map(|it| format!("condition: {it}")).collect();
        let now = roles(&status);
        for (subject, before) in &self.roles {
            let after = now.get(subject).map_or("nothing", String::as_str);
            if after != before.as_str() {
                found.push(format!("change: {subject} had {before}, and now has {after}"));
            }
        }
        for (node, logged) in self.logged.iter().enumerate() {
            for line in cluster.log(node).lines().skip(*logged) {
                if COMPLAINTS.iter().any(|word| line.contains(*word)) {
                    found.push(format!("warning: {}: {line}", cluster.name(node)));
                }
            }
        }
        if found.is_empty() {
            return Ok(());
        }
        Err(Error::Server(format!("I20: no fault explains this:\n{}", found.join("\n"))))
    }
}

/// The conditions, except for notes on a busy CPU, which nodes that share a machine do have.
fn conditions(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["conditions"])
        .iter()
        .filter(|it| it["severity"] != "info" || it["cause"] != "cpu")
}

/// The volumes, except for the views of snapshots, which come and go with backups.
fn volumes(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["volumes"])
        .iter()
        .filter(|it| it["name"].as_str().is_some_and(|name| !name.contains('@')))
}

/// Describes each node and volume by what an election, a failover, a demotion or a rebuild changes.
fn roles(status: &Value) -> BTreeMap<String, String> {
    let mut roles = BTreeMap::new();
    for node in items(&status["nodes"]) {
        roles.insert(format!("node {}", node["name"]), format!("the role {}", node["role"]));
    }
    for volume in volumes(status) {
        let voters = items(&volume["replicas"]).iter().filter(|it| it["voter"] == true);
        let voters: BTreeSet<&str> = voters.filter_map(|it| it["id"].as_str()).collect();
        let (epoch, generation) = (&volume["epoch"], &volume["generation"]);
        roles.insert(
            format!("volume {}", volume["name"]),
            format!("epoch {epoch}, generation {generation} and the voters {voters:?}"),
        );
    }
    roles
}
