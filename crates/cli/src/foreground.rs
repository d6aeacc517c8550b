//! Runs a node in this process until a signal.

use crate::{
    args::{
        ClientArgs, DiskArgs, FaultArg, Medium, NodeRoleArg, NodeSettings, QuickStartArgs,
        StoreArgs, TimingArgs,
    },
    banner::{self, ServedVolume},
    failure::Failure,
    layout::Layout,
    secrets,
    stop::StopSignals,
    wal_sizing,
};
use holdfast_io::{
    net::Address,
    reclaim::{self, Unprotected},
    signature::{DeviceInstance, Fingerprint},
};
use holdfast_local::{
    Config, DiskConfig, IscsiConfig, NvmeConfig, PlacementConfig, ScrubConfig, SecurityConfig,
    StoreConfig, TimingConfig, VolumeConfig, WalLayout,
};
use holdfast_meta::{LevelPolicy, MANUAL_LEVEL_TAG, Tag};
use holdfast_node::Ready;
use holdfast_types::text::printable;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const MIB: u64 = 1 << 20;
/// The longest wait after a signal for a node that is still starting. Formatting and recovery may
/// take longer, but are safe to interrupt at any point.
const STARTING_STOP_MAX: Duration = Duration::from_secs(3);
/// The exit code after a second signal, by shell convention: 128 + SIGINT.
const KILLED: i32 = 130;

/// Why this node is not protected against memory pressure.
static UNPROTECTED: OnceLock<Unprotected> = OnceLock::new();

/// Protects this node against memory pressure. It runs before the first thread starts, and so before
/// the log exists.
pub(crate) fn protect() {
    if let Err(why) = reclaim::protect_node() {
        UNPROTECTED.get_or_init(|| why);
    }
}

/// The quick start of a single node, with its volume.
pub(crate) async fn single(mut args: QuickStartArgs) -> Result<ExitCode, Failure> {
    Layout::check(&args.dir.data_dir, 1)?;
    banner::begin(1, &args.dir.data_dir);
    let fitting = wal_sizing::segment_mib(&args.store, args.size);
    args.store.wal_segment_mib = args.store.wal_segment_mib.or(fitting);
    let security = secrets::of_single(&args.clients)?;
    run(Config { security, ..single_config(args) }, announce_volume).await
}

/// `holdfast node`
pub(crate) async fn node(settings: NodeSettings) -> Result<ExitCode, Failure> {
    if let Layout::Nodes(nodes) = Layout::of(&settings.data_dir) {
        let dir = settings.data_dir.display();
        return Err(format!(
            "{dir} holds the data of {nodes} nodes; name one of them, such as --data-dir {dir}/node1, or choose another directory"
        )
        .into());
    }
    // A quick start is meant to run without privileges, so its nodes do not ask for any.
    let announce = if settings.parent.is_some() { announce_node } else { announce_service };
    if settings.role == NodeRoleArg::Restricted {
        return restricted(node_config(settings)?, announce).await;
    }
    run(node_config(settings)?, announce).await
}

/// Serves until a signal arrives. A restricted node has nothing to flush or to hand over.
async fn restricted(config: Config, announce: fn(&Ready)) -> Result<ExitCode, Failure> {
    if !config.security.wrapping_keys.is_empty() {
        tracing::warn!(
            "a restricted node ignores --wrapping-key; delete the key from this machine"
        );
    }
    let mut signals = StopSignals::new()?;
    tokio::select! {
        ended = Box::pin(holdfast_node::run_restricted(config, announce)) => {
            ended.map_err(|error| printable(&error.to_string()).into_owned())?;
        }
        () = signals.next() => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves until a signal arrives. A second signal exits at once, which loses no acknowledged write.
async fn run(config: Config, announce: fn(&Ready)) -> Result<ExitCode, Failure> {
    let mut signals = StopSignals::new()?;
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let serving = Arc::new(AtomicBool::new(false));
    let starting = serving.clone();
    tokio::spawn(async move {
        signals.next().await;
        // The node may have failed by itself and be gone already.
        let _ = stop.send(());
        let formatting = async {
            tokio::time::sleep(STARTING_STOP_MAX).await;
            if starting.load(Ordering::Relaxed) {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = formatting => crate::exit(0),
            () = signals.next() => crate::exit(KILLED),
        }
    });
    let stopped = async move {
        let _ = stopped.await;
    };
    let announce = |ready: &Ready| {
        serving.store(true, Ordering::Relaxed);
        announce(ready);
    };
    match holdfast_node::run(config, announce, stopped).await {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => Err(printable(&error.to_string()).into_owned().into()),
    }
}

fn single_config(args: QuickStartArgs) -> Config {
    let nbd_default = SocketAddr::new(args.address, Config::NBD_PORT_DEFAULT);
    let iscsi_default = SocketAddr::new(args.address, Config::ISCSI_PORT_DEFAULT);
    let nvme_default = SocketAddr::new(args.address, Config::NVME_PORT_DEFAULT);
    let disk: Vec<PathBuf> = args.single.disk.into_iter().collect();
    Config {
        name: None,
        is_compute: false,
        zone: String::new(),
        listen: None,
        advertise: None,
        seeds: Vec::new(),
        optional_seeds: Vec::new(),
        bootstrap: holdfast_meta::BootstrapMode::Together,
        level_policy: args.level.feature_level.into(),
        nbd: args.single.nbd.map_or(Some(nbd_default), |nbd| nbd.0),
        nbd_advertise: None,
        nbd_socket: args.single.nbd_socket,
        iscsi: IscsiConfig {
            listen: args.single.iscsi.map_or(Some(iscsi_default), |iscsi| iscsi.0),
            optional: args.single.iscsi.is_none(),
            advertise: None,
            removable: args.clients.iscsi_medium == Medium::Removable,
            secrets: args.clients.iscsi_secrets.clone(),
        },
        nvme: NvmeConfig {
            listen: args.single.nvme.map_or(Some(nvme_default), |nvme| nvme.0),
            optional: args.single.nvme.is_none(),
            advertise: None,
            hosts: args.clients.nvme_hosts.clone(),
        },
        client_bytes: client_bytes(&args.clients),
        socket_group: args.clients.socket_group,
        api: None,
        security: SecurityConfig::default(),
        api_advertise: None,
        disks: disks(&args.dir.data_dir, &disk, &args.store),
        data_dir: args.dir.data_dir,
        store: store(args.store, args.single.overwrite.into_iter().collect(), args.fault),
        placement: PlacementConfig::default(),
        timing: timing(&args.timing),
        voters: Some(1),
        volume: Some(VolumeConfig {
            name: args.volume,
            size_bytes: args.size,
            logical_block_bytes: args.block_size,
        }),
    }
}

/// Checks the settings against each other, and converts them.
pub(crate) fn node_config(settings: NodeSettings) -> Result<Config, Failure> {
    let usage = |message: &str| Err(Failure::usage(message));
    let network = settings.network;
    if settings.timing.election_min_ms >= settings.timing.election_max_ms {
        return usage("--election-min-ms must be less than --election-max-ms");
    }
    if settings.timing.heartbeat_ms >= settings.timing.election_min_ms {
        return usage("--heartbeat-ms must be less than --election-min-ms");
    }
    if settings.placement.nearly_full > settings.placement.full {
        return usage("--nearly-full must not be more than --full");
    }
    if network.advertise.is_none() && network.listen.ip().is_unspecified() {
        return usage(&format!(
            "--listen {} is a wildcard address; set --advertise to the address that other nodes should use",
            network.listen
        ));
    }
    let is_compute = matches!(settings.role, NodeRoleArg::Compute | NodeRoleArg::Restricted);
    let is_tie_breaker = settings.role == NodeRoleArg::TieBreaker;
    if is_tie_breaker && !settings.disks.disk.is_empty() {
        return usage("a tie-breaker has no disks; drain and remove them first, or remove --role");
    }
    if is_compute && !settings.disks.disk.is_empty() {
        return usage("a compute node has no disks; drain and remove them first, or remove --role");
    }
    if is_compute && network.seed.is_empty() {
        return usage("a compute node cannot form a cluster; name a storage node with --seed");
    }
    let level_policy = LevelPolicy::from(settings.level.feature_level);
    let mut placement = settings.placement.config();
    placement.is_tie_breaker = is_tie_breaker;
    if is_compute && level_policy == LevelPolicy::Manual {
        placement.tags.extend(MANUAL_LEVEL_TAG.parse::<Tag>());
    }
    Ok(Config {
        security: secrets::of_node(&settings.security, &settings.clients)?,
        name: settings.name,
        is_compute,
        zone: settings.zone.unwrap_or_default(),
        listen: Some(network.listen),
        advertise: network.advertise,
        seeds: network.seed,
        optional_seeds: network.optional_seed,
        bootstrap: network.form.into(),
        level_policy,
        nbd: network.nbd.0,
        nbd_advertise: network.nbd_advertise,
        nbd_socket: network.nbd_socket,
        iscsi: IscsiConfig {
            listen: network.iscsi.0,
            optional: false,
            advertise: network.iscsi_advertise,
            removable: settings.clients.iscsi_medium == Medium::Removable,
            secrets: settings.clients.iscsi_secrets.clone(),
        },
        nvme: NvmeConfig {
            listen: network.nvme.0,
            optional: false,
            advertise: network.nvme_advertise,
            hosts: settings.clients.nvme_hosts.clone(),
        },
        client_bytes: client_bytes(&settings.clients),
        socket_group: settings.clients.socket_group,
        api: network.api.0,
        api_advertise: network.api_advertise,
        disks: disks(&settings.data_dir, &settings.disks.disk, &settings.store),
        data_dir: settings.data_dir,
        store: store(settings.store, overwritten(settings.disks), settings.fault),
        placement,
        timing: timing(&settings.timing),
        voters: settings.voters,
        volume: None,
    })
}

/// The contents that the node may destroy.
fn overwritten(args: DiskArgs) -> Vec<Fingerprint> {
    let of_disk = |id: &holdfast_types::DiskId| {
        let (id, devices) = (id.to_bytes(), args.disk.iter().flat_map(|it| DeviceInstance::of(it)));
        devices.map(move |device| Fingerprint::of_id(id, device))
    };
    args.overwrite_disk.iter().flat_map(of_disk).chain(args.overwrite).collect()
}

fn client_bytes(args: &ClientArgs) -> Option<u64> {
    args.client_memory_mib.map(|mib| u64::from(mib) * MIB)
}

fn disks(data_dir: &Path, given: &[PathBuf], store: &StoreArgs) -> Vec<DiskConfig> {
    let default = [data_dir.join("disk")];
    let paths = if given.is_empty() { &default[..] } else { given };
    let disk = |path: &PathBuf| DiskConfig { path: path.clone(), capacity_bytes: store.capacity };
    paths.iter().map(disk).collect()
}

fn store(args: StoreArgs, overwrite: Vec<Fingerprint>, fault: FaultArg) -> StoreConfig {
    let log = args.log_shape().map(|(segment_mib, segments)| WalLayout {
        segment_bytes: segment_mib * MIB as u32,
        segments,
    });
    StoreConfig {
        shards: args.shards,
        disk_parts: args.disk_parts,
        disk_shards: args.disk_shards,
        backend: args.backend.into(),
        log,
        log_disk: args.log_disk(),
        unapplied_bytes_max: args.unapplied_mib.map(|mib| u64::from(mib) * MIB),
        map_cache_bytes: args.map_cache_mib.map(|mib| u64::from(mib) * MIB),
        overwrite,
        fault: fault.fault,
    }
}

fn timing(args: &TimingArgs) -> TimingConfig {
    TimingConfig {
        lease_ms: args.lease_ms.into(),
        shrink_after_ms: args.shrink_after_ms.into(),
        poll_us: args.poll_us.into(),
        replace_after_ms: args.replace_after.0,
        forget_after_ms: args.forget_after.0,
        scrub: ScrubConfig {
            every_ms: args.scrub_every.0,
            bytes_per_s: args.scrub_mib.map_or(u64::MAX, |mib| u64::from(mib) * MIB),
        },
        io_timeout_ms: args.io_timeout_ms.into(),
        heartbeat_ms: args.heartbeat_ms.into(),
        election_ms: (args.election_min_ms.into(), args.election_max_ms.into()),
    }
}

fn announce_volume(ready: &Ready) {
    let Some(volume) = &ready.volume else { return announce_node(ready) };
    let (mut tcp, mut unix) = (None, None);
    for address in &ready.nbd {
        match address {
            Address::Tcp(address) => tcp = Some(*address),
            Address::Unix(path) => unix = Some(path),
        }
    }
    let Some(unix) = unix else { unreachable!("the unix socket is always served") };
    ServedVolume {
        volume: &volume.name,
        size_bytes: volume.size_bytes,
        logical_block_bytes: volume.logical_block_bytes,
        created: volume.created,
        data_location: format!("in {}; disk I/O: {}", ready.data_dir.display(), ready.backend),
        tcp,
        tls: ready.tls,
        iscsi: volume.iscsi.clone(),
        nvme: volume.nvme.clone(),
        unix,
        api: ready.api.iter().find_map(|address| match address {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) => None,
        }),
        further: Vec::new(),
    }
    .announce();
}

fn announce_service(ready: &Ready) {
    if let Some(why) = UNPROTECTED.get() {
        tracing::warn!(
            "the node is not protected against memory pressure, which can stall the devices on this \
             machine: {why}; grant CAP_SYS_RESOURCE, as the systemd unit and the Helm chart do"
        );
    }
    announce_node(ready);
}

fn announce_node(ready: &Ready) {
    let mut words = vec![format!("ready node {} {}", ready.name, ready.node)];
    words.extend(ready.peer.iter().map(|peer| format!("peer://{peer}")));
    words.extend(ready.nbd.iter().map(|it| ready.tls.nbd_listener(it)));
    words.extend(ready.api.iter().map(|it| ready.tls.api_listener(it)));
    banner::print_soon("ready line", words.join(" ") + "\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use clap::Parser as _;

    fn cli(words: &[&str]) -> Cli {
        Cli::try_parse_from(["holdfast"].iter().chain(words)).unwrap()
    }

    fn single_of(words: &[&str]) -> Config {
        single_config(cli(words).quick_start)
    }

    fn node_of(words: &[&str]) -> Result<Config, String> {
        match cli(words).command {
            Some(Command::Node(node)) => {
                node_config(node.settings).map_err(|failure| failure.to_string())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn defaults_of_a_single_node() {
        let config = single_of(&["--nodes", "1"]);
        assert_eq!(config.nbd, Some("127.0.0.1:10809".parse().unwrap()));
        assert_eq!((config.listen, config.api, config.voters), (None, None, Some(1)));
        assert_eq!(config.volume.unwrap().name.as_str(), "demo");
        assert_eq!((config.store.unapplied_bytes_max, config.store.log), (None, None));
        assert_eq!(config.timing, TimingConfig::default());
        assert_eq!(config.disks[0].path, Path::new("./holdfast-data/disk"));
        let config = single_of(&["--nodes", "1", "--address", "127.9.9.9"]);
        assert_eq!(config.nbd, Some("127.9.9.9:10809".parse().unwrap()));
    }

    #[test]
    fn sizes_are_binary_and_addresses_can_be_off() {
        let words = ["--nodes", "1", "--size", "10GiB", "--nbd", "none", "--block-size", "4096"];
        let config = single_of(&words);
        let volume = config.volume.unwrap();
        assert_eq!(volume.size_bytes, Some(10 << 30));
        assert_eq!(volume.logical_block_bytes, Some(4096));
        assert_eq!(config.nbd, None);
    }

    #[test]
    fn defaults_of_a_node() {
        let config = node_of(&["node"]).unwrap();
        let port = |port| Some(SocketAddr::new("127.0.0.1".parse().unwrap(), port));
        assert_eq!(config.listen, port(Config::PEER_PORT_DEFAULT));
        assert_eq!(config.nbd, port(Config::NBD_PORT_DEFAULT));
        assert_eq!(config.api, port(Config::API_PORT_DEFAULT));
        assert_eq!(config.voters, None);
        assert_eq!(config.timing, TimingConfig::default());
        assert!(config.volume.is_none());
        let config = node_of(&["node", "--disk", "/a,/b", "--capacity", "1GiB"]).unwrap();
        let disks: Vec<_> = config.disks.iter().map(|disk| disk.path.to_str().unwrap()).collect();
        assert_eq!(disks, ["/a", "/b"]);
        assert_eq!(config.disks[1].capacity_bytes, Some(1 << 30));
    }

    #[test]
    fn settings_that_contradict_each_other_are_refused() {
        for (words, named) in [
            (&["node", "--listen", "0.0.0.0:1"][..], "--advertise"),
            (&["node", "--listen", "[::]:1"], "--advertise"),
            (&["node", "--election-min-ms", "1200"], "--election-max-ms"),
            (&["node", "--heartbeat-ms", "600"], "--election-min-ms"),
            (&["node", "--nearly-full", "95"], "--full"),
        ] {
            let refused = node_of(words).unwrap_err();
            assert!(refused.contains(named), "{refused}");
        }
        assert!(node_of(&["node", "--listen", "0.0.0.0:1", "--advertise", "n1:1"]).is_ok());
    }
}
