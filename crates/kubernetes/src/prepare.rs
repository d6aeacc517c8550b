//! Determines what a node in a pod cannot be told beforehand: its zone, its devices, its seeds,
//! whether it forms the cluster (see [`crate::founder`]), and its join token.

use crate::{
    Error, NodePool, TokenStore,
    founder::{Candidate, Decision, Peers, decide, decide_for_compute},
    machines::{
        STORAGE_LABEL,
        roster::{Admission, Applicant, Roster},
    },
    node_dir::{NodeData, default_disk, devices, revoke_erasure, unless_missing},
    persist,
    scheduling::{has_condition, node_of, running_on},
    seeds,
};
use holdfast_io::crashsafe::atomic_write;
use holdfast_values::address;
use ipnet::IpNet;
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{ConfigMap, Node, Pod, Secret},
};
use kube::{
    Api, Client, ResourceExt as _,
    api::{ListParams, PostParams},
};
use serde_json::{Value, json};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// The file that records a storage node's pool, in the directory of [`Prepare::lot`].
const POOL_FILE: &str = "pool";
/// The directory of catalogue exports, which a storage node has once it is in a cluster.
const CATALOGUE_DIR: &str = "catalogue";
/// The key store, which the data directory of a member has only if its cluster is secure.
const KEYS_FILE: &str = "keys";
/// The retry interval is short, because this machine's volumes are unavailable until the node
/// starts.
const RETRY: Duration = Duration::from_millis(250);

/// The interval at which a waiting pod renews its report, in seconds.
const BEAT_S: u64 = 2;

/// Keys and values of the node's configuration file.
type Settings = Vec<(&'static str, Value)>;

/// The inputs from which a node in a pod determines its zone, devices and seeds at startup.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub struct Prepare {
    /// This pod's address.
    #[arg(long, value_parser = address::ip)]
    pub ip: IpAddr,
    /// The port on which every node listens for other nodes.
    #[arg(long, value_name = "PORT", default_value_t = 10819)]
    pub peer_port: u16,
    /// The port of every node's management API.
    #[arg(long, value_name = "PORT", default_value_t = 10829)]
    pub api_port: u16,
    /// Serve NVMe/TCP on this port of the pod's address [default: none]
    #[arg(long, value_name = "PORT")]
    pub nvme_port: Option<u16>,
    /// Label selector for the node pods in this namespace.
    #[arg(long, value_name = "KEY=VALUE,…")]
    pub selector: String,
    /// The ConfigMap that records which node forms the cluster.
    #[arg(long, value_name = "NAME")]
    pub config_map: String,
    /// A file next to the node's data that identifies the node that forms the cluster.
    // The lot is the node's random id for choosing the founder. It must persist as long as the
    // node's data.
    #[arg(long, value_name = "FILE")]
    pub lot: PathBuf,
    /// Raw devices for replicas, such as '/dev/disk/by-id/nvme-*'; can be repeated [default: a
    /// directory]
    #[arg(long, value_name = "PATTERN")]
    pub devices: Vec<String>,
    /// A pool as in the chart's `node.pools`, with its `name`; can be repeated.
    // At most one of the pools applies to this node.
    #[arg(long = "pool", value_name = "JSON", value_parser = |json: &str| serde_json::from_str::<NodePool>(json))]
    pub pools: Vec<NodePool>,
    /// Advertise this pod's address in this subnet to other nodes [default: the address of --ip]
    #[arg(long, value_name = "CIDR", value_parser = address::network)]
    pub replication_subnet: Option<IpNet>,
    /// Prepare a compute node, which finds the storage nodes through this headless Service.
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["devices", "pools"])]
    pub compute: Option<String>,
    /// The node's data directory, which shows whether it already belongs to a cluster.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The DaemonSet of the nodes. A new cluster forms only when all its pods exist.
    #[arg(long = "nodes", value_name = "NAME")]
    pub daemon_set: Option<String>,
    /// Make a new cluster secure. An existing cluster is not changed.
    #[arg(long, requires = "secret")]
    pub secure: bool,
    /// The Secret in which `holdfast kubernetes tokens` keeps the join token.
    #[arg(long, value_name = "NAME", requires = "join_token_file")]
    pub secret: Option<String>,
    /// The file to which the join token is copied.
    #[arg(long, value_name = "FILE", requires = "secret")]
    pub join_token_file: Option<PathBuf>,
}

/// Returns the text of the configuration file for the Kubernetes node `name`. `inspect` reads a data
/// directory without changing it. Kubernetes requests are retried indefinitely.
///
/// # Errors
/// No device matches, the lot file cannot be read or written, or there is no Kubernetes
/// configuration.
pub async fn prepare(
    name: &str,
    asked: &Prepare,
    inspect: fn(&Path) -> Result<NodeData, String>,
) -> Result<String, Error> {
    let kube = holdfast_kubeclient::connect().await?;
    loop {
        if let Some(settings) = settings(name, asked, inspect, &kube).await? {
            // Strings and arrays of strings have the same syntax in TOML and JSON.
            return Ok(settings.iter().map(|(key, value)| format!("{key} = {value}\n")).collect());
        }
    }
}

fn failed(file: &Path, error: io::Error) -> Error {
    Error::Other(format!("{}: {error}", file.display()))
}

/// Returns `None` after it has disposed of a removed node's data.
async fn settings(
    name: &str,
    asked: &Prepare,
    inspect: fn(&Path) -> Result<NodeData, String>,
    kube: &Client,
) -> Result<Option<Settings>, Error> {
    let lot = lot(&asked.lot, name).map_err(|error| failed(&asked.lot, error))?;
    let peer = SocketAddr::new(asked.replication_address()?, asked.peer_port);
    let data = match &asked.data_dir {
        Some(dir) => {
            revoke_erasure(dir).map_err(|error| failed(dir, error))?;
            inspect(dir).map_err(Error::Other)?
        }
        None => NodeData::default(),
    };
    let has = |file: &str| asked.data_dir.as_ref().is_some_and(|dir| dir.join(file).exists());
    let is_member = has(CATALOGUE_DIR);
    let secure = if is_member { has(KEYS_FILE) } else { asked.secure };
    if is_member && asked.compute.is_some() {
        return Err(Error::Other(format!(
            "this machine has the data of a storage node; label it {STORAGE_LABEL}=true, or rename \
             the directory `node` in its node.dir if that node was removed"
        )));
    }
    let machine = async || Ok(Api::<Node>::all(kube.clone()).get(name).await?);
    let node = persist(RETRY, machine).await;
    let pool_file = asked.lot.with_file_name(POOL_FILE);
    let previous = unless_missing(fs::read_to_string(&pool_file));
    let previous = previous.map_err(|error| failed(&pool_file, error))?.filter(|_| is_member);
    // A machine without its devices takes part in the decision, so that the others can go on.
    let own = if is_member { &data } else { &NodeData::default() };
    let (pool, disks) = asked.disks(&node, previous.as_deref(), own);
    let me = Candidate { name, lot: &lot, is_member, secure, can_start: disks.is_ok() };
    let (began, ticket) = (Instant::now(), uuid::Uuid::new_v4().to_string());
    let learn = async || {
        let beat = began.elapsed().as_secs() / BEAT_S;
        let has_devices = disks.as_ref().is_ok_and(|paths| !paths.is_empty());
        let pod = Applicant { ticket: ticket.clone(), beat, has_devices, ..Applicant::default() };
        let membership = asked.membership(kube, me, &data, pod).await?;
        let Some(membership) = membership else { return Ok(None) };
        // The founder has an address before it writes its lot, so this later list includes it.
        let pods = asked.pods(kube).await?;
        let optional = seeds::optional(&pods, name, asked.ip, is_member);
        Ok(Some((membership, asked.seeds(&pods)?, optional)))
    };
    let Some((membership, seeds, optional)) = persist(RETRY, learn).await else { return Ok(None) };
    let disks = disks?;
    // A new node also replaces its predecessor's record.
    if (!is_member || !pool.name.is_empty()) && previous.as_ref() != Some(&pool.name) {
        atomic_write(&pool_file, pool.name.as_bytes())
            .map_err(|error| failed(&pool_file, error))?;
    }
    let seeds = seeds.into_iter().map(|seed| if seed.ip() == asked.ip { peer } else { seed });
    let service = asked.compute.iter().map(|host| format!("{host}:{}", asked.peer_port));
    let seeds: Vec<String> = seeds.map(|seed| seed.to_string()).chain(service).collect();
    tracing::info!(?membership, ?seeds, ?disks, pool = pool.name, "prepared");
    // `kubectl port-forward` connects to the pod's loopback address, so the API listens there too.
    let any: IpAddr = if asked.ip.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let mut settings = vec![
        ("name", json!(name)),
        ("api", json!(SocketAddr::new(any, asked.api_port))),
        ("api_advertise", json!(SocketAddr::new(asked.ip, asked.api_port))),
        ("seed", json!(seeds)),
    ];
    let optional =
        Vec::from_iter(optional.into_iter().map(|ip| SocketAddr::new(ip, asked.peer_port)));
    settings.extend((!optional.is_empty()).then(|| ("optional_seed", json!(optional))));
    // Seeds are pod addresses, so a node with a replication network listens on both.
    let listen = match peer.ip() {
        ip if ip == asked.ip => ip,
        IpAddr::V4(_) => any,
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    settings.push(("listen", json!(SocketAddr::new(listen, asked.peer_port))));
    settings.extend((listen != asked.ip).then(|| ("advertise", json!(peer))));
    settings.extend(asked.compute.as_ref().map(|_| ("role", json!("compute"))));
    settings.extend(asked.nvme_port.map(|port| ("nvme", json!(SocketAddr::new(asked.ip, port)))));
    settings.extend(membership);
    settings.extend((!pool.tags.is_empty()).then(|| ("tag", json!(pool.tags))));
    settings.extend(pool.zone(node.labels()).map(|zone| ("zone", json!(zone))));
    settings.extend((!disks.is_empty()).then(|| ("disk", json!(disks))));
    Ok(Some(settings))
}

impl Prepare {
    /// Chooses the node's pool and disks, which are empty for the default. A node keeps each of its
    /// disks until that is removed, whatever the labels and the chart's values say.
    fn disks(
        &self,
        machine: &Node,
        previous: Option<&str>,
        data: &NodeData,
    ) -> (NodePool, Result<Vec<String>, Error>) {
        let dir = self.data_dir.clone().unwrap_or_default();
        let patterns = |pool: &NodePool| pool.devices.as_ref().unwrap_or(&self.devices).clone();
        let disks_of = |pool: &NodePool| match &*patterns(pool) {
            [] => default_disk(&dir),
            patterns => devices(patterns).unwrap_or_default(),
        };
        let mut disks = data.visible_disks(&dir);
        let pool = NodePool::choose(&self.pools, machine.labels(), previous, &disks, disks_of);
        let mut wanted = patterns(&pool);
        let paths = devices(&wanted).and_then(|matched| {
            disks.extend(matched);
            wanted.extend(data.disks.keys().map(|path| path.display().to_string()));
            match disks {
                disks if disks.is_empty() && !wanted.is_empty() => Err(Error::NoDevice(wanted)),
                disks if disks == default_disk(&dir) => Ok(Vec::new()),
                disks => Ok(disks.into_values().collect()),
            }
        });
        (pool, paths)
    }

    fn replication_address(&self) -> Result<IpAddr, Error> {
        let Some(subnet) = self.replication_subnet else { return Ok(self.ip) };
        let interfaces =
            if_addrs::get_if_addrs().map_err(|error| Error::Other(error.to_string()))?;
        let all: Vec<IpAddr> = interfaces.iter().map(|it| it.ip()).collect();
        all.iter().copied().find(|ip| subnet.contains(ip)).ok_or_else(|| {
            Error::Other(format!(
                "this pod has no address in the replication subnet {subnet}, only {all:?}; attach \
                 that network with node.podAnnotations"
            ))
        })
    }

    async fn pods(&self, kube: &Client) -> Result<Vec<Pod>, Error> {
        let pods = Api::<Pod>::default_namespaced(kube.clone());
        Ok(pods.list(&ListParams::default().labels(&self.selector)).await?.items)
    }

    /// Returns the peer addresses of all node pods. It fails until this pod is listed too, so that
    /// of two pods that start together, at least one sees the other.
    fn seeds(&self, pods: &[Pod]) -> Result<Vec<SocketAddr>, Error> {
        let ips: Vec<IpAddr> = pods.iter().filter_map(seeds::address).collect();
        if self.compute.is_none() && !ips.contains(&self.ip) {
            return Err(Error::Other(format!(
                "no pod with {} has the address {} yet",
                self.selector, self.ip
            )));
        }
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, self.peer_port)).collect())
    }

    /// The settings with which the node forms or joins the cluster. See [`settings`] for `None`.
    async fn membership(
        &self,
        kube: &Client,
        me: Candidate<'_>,
        data: &NodeData,
        pod: Applicant,
    ) -> Result<Option<Settings>, Error> {
        let pods = self.pods(kube).await?;
        self.seeds(&pods)?;
        let peers = Peers {
            nodes: pods.iter().filter_map(node_of).collect(),
            expected: self.pods_expected(kube).await?.max(pods.len()),
            any_started: pods.iter().any(|pod| {
                running_on(pod).is_some_and(|node| node != me.name)
                    && has_condition(pod, "Initialized")
            }),
        };
        let maps = Api::<ConfigMap>::default_namespaced(kube.clone());
        let mut settings = vec![("form", json!("never"))];
        let mut map = match maps.get(&self.config_map).await {
            Err(kube::Error::Api(gone)) if gone.code == 404 && me.is_member => {
                return Ok(Some(settings));
            }
            map => map?,
        };
        let (is_founder, secure) = loop {
            let record = map.data.get_or_insert_default();
            let decision = match self.compute {
                Some(_) => decide_for_compute(record, &peers),
                None => decide(record, me, &peers),
            };
            match decision {
                Decision::Write(record) => {
                    map.data = Some(record);
                    map = maps.replace(&self.config_map, &PostParams::default(), &map).await?;
                }
                Decision::Wait(cause) => return Err(Error::Other(cause)),
                Decision::Form { secure } => break (true, secure),
                Decision::Join { secure } => break (false, secure),
            }
        };
        let has_members = Roster(map.data.clone().unwrap_or_default()).has_members();
        if !self.ask_for_admission(&maps, map, me, data, pod).await? {
            return Ok(None);
        }
        if is_founder && (me.is_member || !has_members) {
            let secure = secure.then_some(("secure", json!(true)));
            return Ok(Some([("form", json!("alone"))].into_iter().chain(secure).collect()));
        }
        let store = self.secret.clone().zip(self.join_token_file.clone());
        if let Some((secret, join_file)) = store.filter(|_| !me.is_member) {
            let tokens = TokenStore { secret, join_file };
            let secret =
                Api::<Secret>::default_namespaced(kube.clone()).get(&tokens.secret).await?;
            // A compute pod mounts the Secret, so the kubelet keeps its file current.
            let has_token = match self.compute {
                Some(_) => crate::tokens::has_join_token(&secret),
                None => tokens.copy_join_token(&secret)?,
            };
            if has_token {
                settings.push(("join_token_file", json!(tokens.join_file.to_string_lossy())));
            } else if secure {
                return Err(Error::Other(format!(
                    "waiting for a running node to store a join token in the Secret {}",
                    tokens.secret
                )));
            }
        }
        Ok(Some(settings))
    }

    /// Reports to the controller, and fails while the node must not start. Returns false after it
    /// has disposed of a removed node's data.
    async fn ask_for_admission(
        &self,
        maps: &Api<ConfigMap>,
        mut map: ConfigMap,
        me: Candidate<'_>,
        data: &NodeData,
        pod: Applicant,
    ) -> Result<bool, Error> {
        let Some(dir) = &self.data_dir else { return Ok(true) };
        let mut roster = Roster(map.data.clone().unwrap_or_default());
        if self.compute.is_some() {
            let taken = |id| Error::Other(format!("the storage node {id} has this machine's name"));
            return roster.member(me.name).map_or(Ok(true), |id| Err(taken(id)));
        }
        let node = data.node.clone().filter(|id| me.is_member || roster.knows(id));
        let pod =
            Applicant { was_refused: node != data.node, node, place: data.place.clone(), ..pod };
        let admission = roster.admit(me.name, &pod);
        if map.data.as_ref() != Some(&roster.0) {
            map.data = Some(roster.0);
            maps.replace(&self.config_map, &PostParams::default(), &map).await?;
        }
        match admission {
            Admission::Start => Ok(true),
            Admission::Wait(cause) => Err(Error::Other(cause)),
            Admission::Clear(disposal) => {
                data.dispose(dir, disposal).map_err(|error| failed(dir, error))?;
                tracing::warn!(node = pod.node, ?disposal, "made room for a new node");
                Ok(false)
            }
        }
    }

    /// The number of pods that the DaemonSet wants. Its status shows 0 until its controller has
    /// seen it, so 0 becomes `usize::MAX`, which keeps a cluster from forming too early.
    async fn pods_expected(&self, kube: &Client) -> Result<usize, Error> {
        let Some(name) = &self.daemon_set else { return Ok(0) };
        let status = Api::<DaemonSet>::default_namespaced(kube.clone()).get(name).await?.status;
        let desired = status.and_then(|it| usize::try_from(it.desired_number_scheduled).ok());
        Ok(desired.filter(|count| *count > 0).unwrap_or(usize::MAX))
    }
}

/// Reads this node's lot, creating it if necessary. The lot is durable before it is published.
fn lot(file: &Path, name: &str) -> io::Result<String> {
    if !fs::exists(file)? {
        atomic_write(file, format!("{name} {}", uuid::Uuid::new_v4()).as_bytes())?;
    }
    fs::read_to_string(file)
}
