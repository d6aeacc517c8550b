//! Holdfast as a user gets it: node processes with their defaults.

use super::{Layout, Subject, Volume};
use crate::sampling::Process;
use holdfast_tests::Result;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

/// The node that the clients are beside.
pub(super) const HERE: usize = 0;
/// Most that is waited for all that was logged to be applied.
const SETTLE_WITHIN: Duration = Duration::from_secs(120);
/// Where a single node listens: beyond the addresses of three.
const BEYOND_THREE: usize = 3;
/// Where those behind devices listen.
const BEYOND_FOUR: usize = 4;

/// What a node takes by itself on a disk of 250 GiB. Said, so that figures of several disks can be
/// compared.
const LOG: [&str; 4] = ["--wal-segment-mib", "16", "--wal-segments", "256"];
/// A log that is there at once: for what no log matters to.
pub(crate) const SMALL_LOG: [&str; 4] = ["--wal-segment-mib", "4", "--wal-segments", "16"];
/// Most that is waited for all logs to be laid out.
const LAID_OUT_WITHIN: Duration = Duration::from_secs(900);

/// Nodes that are up, by directory: ways to a volume are compared on the same volumes.
static SHARED: Mutex<BTreeMap<PathBuf, Weak<Nodes>>> = Mutex::new(BTreeMap::new());

/// Nodes, and volumes that are attached to the first.
#[derive(Debug)]
pub struct Nodes {
    pub(super) cluster: Cluster,
    pub(super) names: Vec<String>,
    volumes: Vec<Volume>,
}

/// Three nodes as they come, but that they end with this process, whatever ends it: nothing
/// is to go on beside what is measured next. To be started by a thread that stays.
pub(crate) fn setup() -> Setup {
    Setup::with_defaults().with(["--parent".to_owned(), std::process::id().to_string()])
}

impl Nodes {
    /// Three nodes, and volumes with three replicas.
    ///
    /// # Errors
    /// With their logs, when they do not serve.
    pub fn three(layout: &Layout) -> Result<Nodes> {
        Nodes::start(layout, setup())
    }

    /// The same, whose volumes are iSCSI targets as well.
    ///
    /// # Errors
    /// With their logs, when they do not serve.
    pub fn three_with_iscsi(layout: &Layout) -> Result<Nodes> {
        Nodes::start(layout, setup().with(["--iscsi", "127.0.0.1:0"]))
    }

    /// Three more, beside any others.
    pub(super) fn three_for_devices(layout: &Layout) -> Result<Nodes> {
        Nodes::start(layout, Setup { first_address: BEYOND_FOUR, ..setup() })
    }

    /// Those that are up in the layout's directory, or new ones by `start`.
    pub(super) fn shared(
        layout: &Layout,
        start: fn(&Layout) -> Result<Nodes>,
    ) -> Result<Arc<Nodes>> {
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(nodes) = shared.get(&layout.dir).and_then(Weak::upgrade) {
            return Ok(nodes);
        }
        let nodes = Arc::new(start(layout)?);
        shared.insert(layout.dir.clone(), Arc::downgrade(&nodes));
        Ok(nodes)
    }

    /// Where each volume is served over TCP: its NBD URI and its iSCSI URL.
    ///
    /// # Errors
    /// When a node does not say.
    pub(crate) fn addresses(&self) -> Result<Vec<(String, String)>> {
        let address = |name: &String| {
            let is_told = |volume: &Value| volume["attached"]["iscsi"].is_string();
            let show = ["volume", "show", name];
            let volume = self.cluster.wait(HERE, &show, COME_UP_MAX, "its URL", is_told)?;
            let told =
                |what: &str| volume["attached"][what].as_str().unwrap_or_default().to_owned();
            Ok((told("uri"), told("iscsi")))
        };
        self.names.iter().map(address).collect()
    }

    /// One node, and volumes with one replica.
    ///
    /// # Errors
    /// With its log, when it does not serve.
    pub fn one(layout: &Layout) -> Result<Nodes> {
        Nodes::start(layout, Setup { nodes: 1, first_address: BEYOND_THREE, ..setup() })
    }

    fn start(layout: &Layout, setup: Setup) -> Result<Nodes> {
        let is_log = |arg: &String| arg.starts_with("--wal-");
        let log: &[&str] = if layout.holdfast_args.iter().any(is_log) { &[] } else { &LOG };
        let setup = setup.with(log).with(&layout.holdfast_args);
        let cluster = Cluster::prepare(&layout.dir, setup)?;
        for index in 0..cluster.len() {
            cluster.start(index)?;
        }
        cluster.wait_formed()?;
        let are_laid_out = |status: &Value| {
            let is_done = |disk: &Value| !disk["backend"].to_string().contains("new log");
            status["disks"].as_array().is_some_and(|disks| disks.iter().all(is_done))
        };
        cluster.wait(HERE, &["status"], LAID_OUT_WITHIN, "the logs laid out", are_laid_out)?;
        let (replicas, size) = (cluster.len().to_string(), layout.volume_bytes.to_string());
        let socket = cluster.dir(HERE).join("nbd.sock");
        let (mut names, mut volumes) = (Vec::new(), Vec::new());
        for number in layout.numbers() {
            let name = format!("volume{number}");
            let create = ["volume", "create", &name, "--size", &size, "--replicas", &replicas];
            cluster.cli(HERE, &create)?;
            cluster.cli(HERE, &["volume", "attach", &name, "--node", cluster.name(HERE)])?;
            let serves = |volume: &Value| volume["state"] == "serving";
            cluster.wait(HERE, &["volume", "show", &name], COME_UP_MAX, "a volume", serves)?;
            volumes.push(Volume::nbd(&name, &socket));
            names.push(name);
        }
        Ok(Nodes { cluster, names, volumes })
    }
}

impl Subject for Nodes {
    fn volumes(&self) -> &[Volume] {
        &self.volumes
    }

    fn processes(&self) -> Result<Vec<Process>> {
        let ids = self.cluster.pids()?.into_iter().enumerate();
        Ok(ids.map(|(index, id)| Process::new(self.cluster.name(index), id)).collect())
    }

    /// All replicas of all volumes have applied what they logged.
    fn settle(&self) -> Result<()> {
        for name in &self.names {
            let applied = |volume: &Value| {
                let done = |replica: &Value| replica["applied_lsn"] == volume["commit_lsn"];
                volume["replicas"].as_array().is_some_and(|all| all.iter().all(done))
            };
            let show = ["volume", "show", name];
            self.cluster.wait(HERE, &show, SETTLE_WITHIN, "all applied", applied)?;
        }
        Ok(())
    }
}
