//! Routine maintenance, with the steps in the manual's order: replacing a lost node, replacing a
//! disk, and draining and restarting a node.
//!
//! Every node serves the volume, so the clients of a stopped node can use any other.

use crate::cluster::{Cluster, VOLUME};
use crate::{Error, Result};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The timeout for a rebuild or a drain.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(300);
const SHOW: [&str; 3] = ["volume", "show", VOLUME];

/// An operator's task on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MaintenanceTask {
    /// The node is killed permanently, and an empty node takes its name and address.
    ReplaceNode,
    /// The node's disk is replaced with an empty one.
    ExchangeDisk,
    /// The node is drained, restarted and uncordoned.
    Service,
}

impl MaintenanceTask {
    /// Starts the task by taking `node` out of service.
    pub(crate) fn begin(self, cluster: &Cluster, node: usize) -> Result<()> {
        match self {
            Self::ReplaceNode => cluster.kill(node),
            Self::ExchangeDisk => cluster.stop(node),
            Self::Service => {
                let asked = (node + 1) % cluster.len();
                cluster.cli(asked, &["node", "drain", cluster.name(node)])?;
                cluster.stop(node)
            }
        }
    }

    /// Completes the task after the node's process has exited, and waits until the cluster is
    /// healthy.
    pub(crate) fn finish(self, cluster: &Cluster, node: usize) -> Result<()> {
        let asked = (node + 1) % cluster.len();
        match self {
            Self::ReplaceNode => {
                let old = id_of(cluster, asked, node)?;
                cluster.keep_log(node)?;
                std::fs::remove_dir_all(cluster.dir(node)).map_err(Error::io("empty a node"))?;
                if cluster.disk(node).is_some() {
                    replace_disk(cluster, node)?;
                }
                cluster.start(node)?;
                wait_healthy(cluster, asked)?;
                remove(cluster, asked, &["node", "remove", "--force", &old])?;
            }
            Self::ExchangeDisk => {
                let old = disks_of(cluster, asked, node)?;
                replace_disk(cluster, node)?;
                cluster.start(node)?;
                // Wait for the new disk first. Until it is registered, the volume may still appear
                // healthy.
                let new = |disks: &Value| {
                    let here = |disk: &Value| {
                        disk["node"] == cluster.name(node)
                            && !old.iter().any(|old| disk["id"] == old.as_str())
                    };
                    disks.as_array().is_some_and(|disks| disks.iter().any(here))
                };
                cluster.wait(asked, &["disk", "list"], HEALTHY_TIMEOUT, "the new disk", new)?;
                let moved = |volume: &Value| {
                    let on_old =
                        |replica: &Value| old.iter().any(|old| replica["disk"] == old.as_str());
                    volume["replicas"].as_array().is_some_and(|all| !all.iter().any(on_old))
                };
                cluster.wait(asked, &SHOW, HEALTHY_TIMEOUT, "no replica on the old disk", moved)?;
                wait_healthy(cluster, asked)?;
                for disk in old {
                    remove(cluster, asked, &["disk", "remove", &disk])?;
                }
            }
            Self::Service => {
                cluster.start(node)?;
                cluster.cli(asked, &["node", "uncordon", cluster.name(node)])?;
                wait_healthy(cluster, asked)?;
            }
        }
        cluster.wait_formed()
    }
}

/// Makes all other nodes relay the volume, and returns the engine's node.
pub(super) fn relay_everywhere(cluster: &Cluster, asked: usize) -> Result<usize> {
    let volume = cluster.json(asked, &SHOW)?;
    let engine = (0..cluster.len()).find(|at| volume["attached"]["node"] == cluster.name(*at));
    let engine =
        engine.ok_or_else(|| Error::Server(format!("no node serves the volume: {volume}")))?;
    for node in (0..cluster.len()).filter(|node| *node != engine) {
        cluster.cli(asked, &["volume", "relay", VOLUME, cluster.name(node)])?;
    }
    Ok(engine)
}

/// Runs a command that removes a node or disk. If the cluster has other volumes, the command is
/// retried until their replicas have moved too.
fn remove(cluster: &Cluster, asked: usize, command: &[&str]) -> Result<()> {
    let began = Instant::now();
    loop {
        let is_alone = cluster.json(asked, &["volume", "list"])?[1].is_null();
        match cluster.cli(asked, command) {
            Err(_) if !is_alone && began.elapsed() < HEALTHY_TIMEOUT => {
                std::thread::sleep(cluster.poll)
            }
            outcome => return outcome.map(drop),
        }
    }
}

fn wait_healthy(cluster: &Cluster, asked: usize) -> Result<()> {
    let healthy = |volume: &Value| {
        volume["state"] == "serving"
            && volume["health"]["state"] == "healthy"
            && volume["replicas"].as_array().is_some_and(|all| all.len() == 3)
    };
    cluster.wait(asked, &SHOW, HEALTHY_TIMEOUT, "three healthy replicas", healthy).map(drop)
}

fn id_of(cluster: &Cluster, asked: usize, node: usize) -> Result<String> {
    let nodes = cluster.json(asked, &["node", "list"])?;
    let named = |known: &&Value| known["name"] == cluster.name(node);
    let id = nodes.as_array().and_then(|all| all.iter().find(named)?["id"].as_str());
    id.map(str::to_owned).ok_or_else(|| Error::Server(format!("no such node: {nodes}")))
}

fn disks_of(cluster: &Cluster, asked: usize, node: usize) -> Result<Vec<String>> {
    let disks = cluster.json(asked, &["disk", "list"])?;
    let here = |disk: &&Value| disk["node"] == cluster.name(node);
    let all = disks.as_array().into_iter().flatten().filter(here);
    Ok(all.filter_map(|disk| disk["id"].as_str()).map(str::to_owned).collect())
}

/// Gives a stopped node an empty disk, on the file system of its present one.
pub(crate) fn replace_disk(cluster: &Cluster, node: usize) -> Result<()> {
    let beside = cluster.disk(node).unwrap_or_else(|| cluster.dir(node).to_owned());
    let disk_path =
        |number: usize| beside.with_file_name(format!("{}-disk{number}", cluster.name(node)));
    let free =
        (1..).map(disk_path).find(|path| !path.exists() && !path.with_extension("lost").exists());
    let Some(path) = free else { unreachable!("the range is unbounded") };
    std::fs::create_dir(&path).map_err(Error::io("a disk"))?;
    // Move the old disk away, because a node opens a disk that it has taken over even if its
    // arguments no longer name it.
    if let Some(old) = cluster.disk(node).filter(|old| old.exists()) {
        std::fs::rename(&old, old.with_extension("lost")).map_err(Error::io("remove a disk"))?;
    }
    cluster.exchange_disk(node, path);
    Ok(())
}
