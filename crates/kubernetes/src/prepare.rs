//! What a node in a pod cannot be told beforehand: its zone, its devices, where the others are, and who forms the
//! cluster.
//!
//! Pods come one by one, so their lists of seeds differ. One node forms the cluster alone: the first to put its *lot*
//! into a ConfigMap. The lot lies with its data, so a machine that comes back empty under that name only joins.

use crate::{Error, persist};
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use kube::{
    Api, Client,
    api::{ListParams, PostParams},
};
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, SocketAddr},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

const ZONE: &str = "topology.kubernetes.io/zone";
/// The key in the ConfigMap.
const FOUNDER: &str = "founder";
/// Volumes of this machine wait meanwhile.
const RETRY: Duration = Duration::from_millis(250);

/// The inputs from which a node in a pod determines its zone, devices and seeds at startup.
#[derive(Clone, Debug)]
pub struct Prepare {
    /// What Kubernetes calls this machine.
    pub name: String,
    /// The pod's address.
    pub ip: IpAddr,
    /// Where every node listens for others.
    pub peer_port: u16,
    /// And where it has its API.
    pub api_port: u16,
    /// Labels of all nodes' pods in this namespace.
    pub selector: String,
    /// The ConfigMap that says who forms the cluster.
    pub config_map: String,
    /// A file that lasts as long as the node's data.
    pub lot: PathBuf,
    /// Patterns of raw devices; none: a directory.
    pub devices: Vec<String>,
}

/// The text of the node's configuration file. Waits for Kubernetes as long as that takes.
///
/// # Errors
/// No device fits, the lot cannot be kept, or there is no configuration of a cluster.
pub async fn prepare(asked: &Prepare) -> Result<String, Error> {
    let disks = devices(&asked.devices).map_err(Error::Other)?;
    let lot = lot(&asked.lot, &asked.name);
    let lot = lot.map_err(|error| Error::Other(format!("{}: {error}", asked.lot.display())))?;
    let kube = Client::try_default().await?;
    let learn = async || {
        let node = Api::<Node>::all(kube.clone()).get(&asked.name).await?;
        // The founder is listed before it is known to be that, so all who know find it.
        asked.seeds(&kube).await?;
        Ok((node, asked.founder(&kube, &lot).await?, asked.seeds(&kube).await?))
    };
    let (node, founder, seeds) = persist(RETRY, learn).await;
    tracing::info!(founder, ?seeds, ?disks, "prepared");
    let mut settings = vec![
        ("name", json!(asked.name)),
        ("listen", json!(SocketAddr::new(asked.ip, asked.peer_port))),
        ("api", json!(SocketAddr::new(asked.ip, asked.api_port))),
        ("seed", json!(seeds)),
        ("form", json!(if founder == lot { "alone" } else { "never" })),
    ];
    let zone = node.metadata.labels.unwrap_or_default().remove(ZONE);
    settings.extend(zone.filter(|zone| !zone.is_empty()).map(|zone| ("zone", json!(zone))));
    settings.extend((!disks.is_empty()).then(|| ("disk", json!(disks))));
    // Texts and lists of them are written in TOML as they are in JSON.
    Ok(settings.iter().map(|(key, value)| format!("{key} = {value}\n")).collect())
}

impl Prepare {
    /// All nodes, once this one is among them: of two that start together, one then knows the other.
    async fn seeds(&self, kube: &Client) -> Result<Vec<SocketAddr>, Error> {
        let pods = Api::<Pod>::default_namespaced(kube.clone());
        let pods = pods.list(&ListParams::default().labels(&self.selector)).await?;
        let ips: Vec<IpAddr> =
            pods.into_iter().filter_map(|pod| pod.status?.pod_ip?.parse().ok()).collect();
        if !ips.contains(&self.ip) {
            return Err(Error::Other(format!(
                "no pod with {} has the address {} yet",
                self.selector, self.ip
            )));
        }
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, self.peer_port)).collect())
    }

    /// The lot that was there first. Of two that find none, Kubernetes refuses the second.
    async fn founder(&self, kube: &Client, lot: &str) -> Result<String, Error> {
        let maps = Api::<ConfigMap>::default_namespaced(kube.clone());
        let mut map = maps.get(&self.config_map).await?;
        let data = map.data.get_or_insert_default();
        if let Some(founder) = data.get(FOUNDER) {
            return Ok(founder.clone());
        }
        data.insert(FOUNDER.to_owned(), lot.to_owned());
        maps.replace(&self.config_map, &PostParams::default(), &map).await?;
        Ok(lot.to_owned())
    }
}

/// Durable before anybody hears of it.
fn lot(file: &Path, name: &str) -> io::Result<String> {
    if !fs::exists(file)? {
        holdfast_io::crashsafe::atomic_write(
            file,
            format!("{name} {}", uuid::Uuid::new_v4()).as_bytes(),
        )?;
    }
    fs::read_to_string(file)
}

/// The block devices that fit a pattern, each by one of its names. The node refuses those that hold anything foreign.
fn devices(patterns: &[String]) -> Result<Vec<String>, String> {
    let mut found = BTreeMap::new();
    for pattern in patterns {
        let paths = glob::glob(pattern).map_err(|error| format!("{pattern}: {error}"))?;
        for path in paths.flatten() {
            let Ok(device) = path.canonicalize() else { continue };
            if device.metadata().is_ok_and(|it| it.file_type().is_block_device()) {
                found.entry(device).or_insert(path.display().to_string());
            }
        }
    }
    if found.is_empty() && !patterns.is_empty() {
        return Err(format!("no block device on this machine matches {}", patterns.join(" or ")));
    }
    Ok(found.into_values().collect())
}
