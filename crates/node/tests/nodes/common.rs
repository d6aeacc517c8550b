//! In-process nodes on private loopback addresses.

use holdfast_api::{client::Client, types::CreateVolume};
use holdfast_io::BackendChoice;
use holdfast_local::{
    Config, IscsiConfig, NodeError, NvmeConfig, PlacementConfig, StoreConfig, TimingConfig,
    VolumeConfig, WalLayout,
};
use holdfast_node::Ready;
use holdfast_testkit::{Wait, nbd};
use std::{
    net::Ipv4Addr,
    path::Path,
    sync::atomic::{AtomicU8, Ordering},
    time::Duration,
};
use tokio::{sync::oneshot, task::JoinHandle};

/// The timeout of every wait.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// Returns a new address in 127/8 that is specific to this process.
pub(crate) fn address() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let pid = std::process::id();
    let [_, _, high, low] = pid.to_be_bytes();
    Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The configuration of a small standalone node that listens only on Unix sockets.
pub(crate) fn config(dir: &Path) -> Config {
    Config {
        security: Default::default(),
        data_dir: dir.to_owned(),
        name: Some("node1".to_owned()),
        zone: String::new(),
        listen: None,
        advertise: None,
        seeds: Vec::new(),
        optional_seeds: Vec::new(),
        bootstrap: holdfast_meta::BootstrapMode::Together,
        is_compute: false,
        level_policy: holdfast_meta::LevelPolicy::Auto,
        nbd: None,
        nbd_advertise: None,
        nbd_socket: None,
        iscsi: IscsiConfig::default(),
        nvme: NvmeConfig::default(),
        api: None,
        api_advertise: None,
        socket_group: None,
        client_bytes: None,
        disks: Vec::new(),
        store: StoreConfig {
            shards: None,
            disk_parts: 1,
            disk_shards: Some(1),
            log_disk: None,
            backend: BackendChoice::Threads,
            log: Some(WalLayout { segment_bytes: 2 << 20, segments: 16 }),
            unapplied_bytes_max: Some(8 << 20),
            map_cache_bytes: None,
            overwrite: Vec::new(),
            fault: None,
        },
        placement: PlacementConfig::default(),
        timing: TimingConfig::default(),
        voters: Some(3),
        volume: None,
    }
}

/// Adds a quick start volume to `config`.
pub(crate) fn with_volume(mut config: Config, size_bytes: u64) -> Config {
    config.volume = Some(VolumeConfig {
        name: "demo".parse().unwrap(),
        size_bytes: Some(size_bytes),
        logical_block_bytes: None,
    });
    config
}

/// The configurations of a cluster's nodes, with data directories below `dir`.
pub(crate) fn cluster(dir: &Path, nodes: usize) -> Vec<Config> {
    let addresses: Vec<Ipv4Addr> = (0..nodes).map(|_| address()).collect();
    let seeds: Vec<String> = addresses.iter().map(|ip| format!("{ip}:7600")).collect();
    let node = |(index, ip): (usize, &Ipv4Addr)| {
        let mut config = config(&dir.join(format!("node{}", index + 1)));
        config.name = Some(format!("node{}", index + 1));
        config.listen = Some((*ip, 7600).into());
        config.nbd = Some((*ip, 10809).into());
        config.seeds = seeds.clone();
        config
    };
    addresses.iter().enumerate().map(node).collect()
}

pub(crate) struct Running {
    pub(crate) config: Config,
    pub(crate) client: Client,
    stop: oneshot::Sender<()>,
    ready: oneshot::Receiver<Ready>,
    ended: JoinHandle<Result<(), NodeError>>,
}

impl Running {
    /// Starts a node without waiting for it to be ready.
    pub(crate) fn start(config: Config) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let (came_up, ready) = oneshot::channel();
        let node = holdfast_node::run(
            config.clone(),
            |ready: &Ready| drop(came_up.send(ready.clone())),
            async {
                let _ = stopped.await;
            },
        );
        let ended = tokio::spawn(node);
        let client = Client::of_dir(&config.data_dir);
        Self { config, client, stop, ready, ended }
    }

    /// Starts a node and waits until it is ready.
    pub(crate) async fn up(config: Config) -> Self {
        let mut node = Self::start(config);
        node.ready().await;
        node
    }

    pub(crate) async fn ready(&mut self) -> Ready {
        match tokio::time::timeout(LONG, &mut self.ready)
            .await
            .expect("the node did not become ready in time")
        {
            Ok(ready) => ready,
            Err(_) => panic!("ended: {:?}", (&mut self.ended).await),
        }
    }

    /// Waits for the node to exit on its own, and returns its result.
    pub(crate) async fn ended(self) -> Result<(), NodeError> {
        tokio::time::timeout(LONG, self.ended)
            .await
            .expect("the node did not exit in time")
            .unwrap()
    }

    /// Shuts the node down gracefully, and returns its configuration for a restart.
    pub(crate) async fn stop(self) -> Config {
        drop(self.stop);
        tokio::time::timeout(LONG, self.ended)
            .await
            .expect("the node did not stop in time")
            .unwrap()
            .unwrap();
        self.config
    }

    /// Opens an export, and returns its size and flags too. The client blocks only the test's thread.
    pub(crate) fn nbd(&self, name: &str) -> (nbd::Client, u64, u16) {
        let mut client = nbd::Client::unix(&self.config.data_dir.join("nbd.sock"));
        let (size_bytes, flags) = client.export_name(name);
        (client, size_bytes, flags)
    }
}

/// Polls `done` until it returns a value.
pub(crate) async fn eventually<T>(what: &str, mut done: impl AsyncFnMut() -> Option<T>) -> T {
    Wait::new(LONG, 50).until_ok(what, async || done().await.ok_or("not yet")).await
}

pub(crate) fn create(name: &str, size_bytes: u64) -> CreateVolume {
    CreateVolume { name: name.to_owned(), size_bytes, ..CreateVolume::default() }
}

pub(crate) async fn stop_all(nodes: Vec<Running>) -> Vec<Config> {
    let mut configs = Vec::new();
    for node in nodes {
        configs.push(node.stop().await);
    }
    configs
}
