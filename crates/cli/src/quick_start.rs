//! `holdfast` without a subcommand: several nodes on this machine, each a process, with
//! a volume that has a replica on each of the first three.

mod demo;

use crate::{
    args::{
        CLIENT_MEMORY_MIB_MIN, ClientArgs, FaultArg, LevelArg, NodeSettings, QuickStartArgs,
        SingleArgs, StoreArgs, TimingArgs,
    },
    banner,
    failure::Failure,
    free_space,
    layout::{Layout, node_dir, node_name, open_nodes_dir},
    stop::StopSignals,
    supervisor::{NodeCommand, Supervisor},
    wal_sizing,
};
use clap::{ArgMatches, Args, Command, parser::ValueSource};
use holdfast_io::net::{Address, Listener};
use holdfast_local::Config;
use holdfast_node::client_bytes_default;
use std::{
    ffi::OsString,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    process::ExitCode,
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The longest wait for the ports of nodes whose parent has just been killed.
const PORTS_FREE_MAX: Duration = Duration::from_secs(3);
const PORTS_FREE_POLL: Duration = Duration::from_millis(50);

/// Runs the nodes until a signal arrives.
pub(crate) async fn run(args: &QuickStartArgs, matches: &ArgMatches) -> Result<ExitCode, Failure> {
    refuse_single(args, matches)?;
    let signals = StopSignals::new()?;
    let dir = &args.dir.data_dir;
    Layout::check(dir, args.nodes)?;
    banner::begin(args.nodes, dir);
    let ports = Ports { address: args.address, nodes: args.nodes };
    // The ports are checked before anything is written, because a port in use is the most common
    // error. Nodes that have just been killed with their parent may still hold theirs.
    let _held = open_nodes_dir(dir, args.nodes, async |again| {
        if !again {
            free_space::check(dir, args.nodes, log_bytes(args))?;
        }
        ports.check(if again { PORTS_FREE_MAX } else { Duration::ZERO }).await
    })
    .await?;
    let commands = (0..args.nodes).map(|index| command(args, matches, ports, index)).collect();
    let supervisor = Supervisor::start(commands)?;
    supervisor.run(signals, demo::run(args, ports)).await
}

fn log_bytes(args: &QuickStartArgs) -> u64 {
    let mut store = args.store.clone();
    store.wal_segment_mib = store.wal_segment_mib.or(wal_sizing::segment_mib(&store, args.size));
    let (segment_mib, segments) = store.log_shape().unwrap_or_default();
    (u64::from(segment_mib) * u64::from(segments)) << 20
}

fn refuse_single(args: &QuickStartArgs, matches: &ArgMatches) -> Result<(), Failure> {
    for arg in SingleArgs::augment_args(Command::new("single")).get_arguments() {
        let (Some(long), Some(env)) = (arg.get_long(), arg.get_env()) else { continue };
        let given = match matches.value_source(arg.get_id().as_str()) {
            Some(ValueSource::CommandLine) => format!("--{long}"),
            Some(ValueSource::EnvVariable) => {
                format!("--{long}, set by the variable {},", env.display())
            }
            _ => continue,
        };
        return Err(format!(
            "{given} applies only to a single node, but {} nodes would start; remove it, pass --nodes 1, or start each node with `holdfast node`",
            args.nodes
        )
        .into());
    }
    Ok(())
}

/// The nodes' addresses. The first node has the default ports, and the others count up from them.
#[derive(Clone, Copy, Debug)]
struct Ports {
    address: IpAddr,
    nodes: u8,
}

impl Ports {
    /// The address of node `index` for the listener whose default port is `first_port`.
    fn at(self, first_port: u16, index: u8) -> SocketAddr {
        SocketAddr::new(self.address, first_port + u16::from(index))
    }

    fn nbd(self, index: u8) -> SocketAddr {
        self.at(Config::NBD_PORT_DEFAULT, index)
    }

    fn peer(self, index: u8) -> SocketAddr {
        self.at(Config::PEER_PORT_DEFAULT, index)
    }

    fn api(self, index: u8) -> SocketAddr {
        self.at(Config::API_PORT_DEFAULT, index)
    }

    /// Returns the address at which a listener is reached locally: a wildcard becomes loopback.
    fn reach(self, address: SocketAddr) -> SocketAddr {
        let ip = match address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        SocketAddr::new(ip, address.port())
    }

    /// Fails if a port stays in use for longer than `within`.
    async fn check(self, within: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + within;
        for index in 0..self.nodes {
            for address in [self.nbd(index), self.peer(index), self.api(index)] {
                // The listener is only a probe, and is closed at once.
                while let Err(error) = Listener::bind(&Address::Tcp(address)).await {
                    let is_transient = error.kind() == io::ErrorKind::AddrInUse;
                    if !is_transient || Instant::now() >= deadline {
                        return Err(format!("{error} (--address)").into());
                    }
                    sleep(PORTS_FREE_POLL).await;
                }
            }
        }
        Ok(())
    }
}

/// Returns the address if it can be bound.
fn if_bindable(address: SocketAddr, protocol: &str) -> Option<SocketAddr> {
    let bound = TcpListener::bind(address).inspect_err(|error| {
        tracing::warn!("{protocol} is disabled on one node: cannot listen on {address}: {error}");
    });
    bound.is_ok().then_some(address)
}

/// Returns the command that starts node `index`.
fn command(args: &QuickStartArgs, matches: &ArgMatches, ports: Ports, index: u8) -> NodeCommand {
    let name = node_name(index);
    let mut words: Vec<OsString> = vec!["node".into()];
    let mut option = |name: &str, value: OsString| words.extend([name.into(), value]);
    option("--data-dir", node_dir(&args.dir.data_dir, index).into());
    option("--name", name.clone().into());
    option("--listen", ports.peer(index).to_string().into());
    option("--advertise", ports.reach(ports.peer(index)).to_string().into());
    option("--nbd", ports.nbd(index).to_string().into());
    option("--nbd-advertise", ports.reach(ports.nbd(index)).to_string().into());
    // Another iSCSI target may hold the port, which must not keep the node from serving NBD.
    if let Some(address) = if_bindable(ports.at(Config::ISCSI_PORT_DEFAULT, index), "iSCSI") {
        option("--iscsi", address.to_string().into());
        option("--iscsi-advertise", ports.reach(address).to_string().into());
    }
    if let Some(address) = if_bindable(ports.at(Config::NVME_PORT_DEFAULT, index), "NVMe") {
        option("--nvme", address.to_string().into());
        option("--nvme-advertise", ports.reach(address).to_string().into());
    }
    option("--api", ports.api(index).to_string().into());
    option("--api-advertise", ports.reach(ports.api(index)).to_string().into());
    for seed in 0..args.nodes {
        option("--seed", ports.reach(ports.peer(seed)).to_string().into());
    }
    if args.clients.client_memory_mib.is_none() {
        // The default budget is sized for a whole machine, so the nodes divide it.
        let mib = (client_bytes_default() >> 20) / u64::from(args.nodes);
        option("--client-memory-mib", mib.max(CLIENT_MEMORY_MIB_MIN).to_string().into());
    }
    for (name, value) in forwarded_settings(matches) {
        option(&name, value);
    }
    if let Some(fitting) = wal_sizing::segment_mib(&args.store, args.size) {
        option("--wal-segment-mib", fitting.to_string().into());
    }
    NodeCommand { name, args: words, without_env: settings_env() }
}

/// Returns the settings that the user gave and that are passed to every node.
fn forwarded_settings(matches: &ArgMatches) -> Vec<(String, OsString)> {
    let command = LevelArg::augment_args(Command::new("each"));
    let command = ClientArgs::augment_args(StoreArgs::augment_args(command));
    let command = TimingArgs::augment_args(FaultArg::augment_args(command));
    let mut given = Vec::new();
    for arg in command.get_arguments() {
        let id = arg.get_id().as_str();
        let source = matches.value_source(id);
        let is_explicit =
            matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable));
        if let (true, Some(long), Some(values)) = (is_explicit, arg.get_long(), matches.get_raw(id))
        {
            given.extend(values.map(|value| (format!("--{long}"), value.to_owned())));
        }
    }
    given
}

/// Returns the variables that the nodes must not inherit, because each gets its own settings.
fn settings_env() -> Vec<OsString> {
    let command = NodeSettings::augment_args(Command::new("node"));
    let settings = command.get_arguments().filter_map(|arg| arg.get_env()).map(ToOwned::to_owned);
    settings.chain([crate::secrets::JOIN_TOKEN.into()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::{CommandFactory, FromArgMatches};

    fn quick_start(words: &[&str]) -> (QuickStartArgs, ArgMatches) {
        let words = ["holdfast"].iter().chain(words);
        let matches = Cli::command().try_get_matches_from(words).unwrap();
        (Cli::from_arg_matches(&matches).unwrap().quick_start, matches)
    }

    /// Every child's command line is one that the program understands.
    #[test]
    fn nodes_inherit_the_quick_start_settings() {
        let words = ["--wal-segments", "8", "--capacity", "2GiB", "--lease-ms", "700"];
        let (args, matches) = quick_start(&[&words[..], &["--feature-level", "manual"]].concat());
        let ports = Ports { address: args.address, nodes: args.nodes };
        let command = command(&args, &matches, ports, 1);
        assert_eq!(command.name, "node2");
        let words = [OsString::from("holdfast")].into_iter().chain(command.args);
        let cli = <Cli as clap::Parser>::try_parse_from(words).unwrap();
        let Some(crate::args::Command::Node(node)) = cli.command else { panic!("{cli:?}") };
        let settings = node.settings;
        assert_eq!(settings.store.wal_segments, Some(8));
        assert_eq!(settings.store.capacity, Some(2 << 30));
        assert_eq!(settings.timing.lease_ms, 700);
        assert_eq!(holdfast_meta::LevelPolicy::Manual, settings.level.feature_level.into());
        let budget = client_bytes_default() >> 20;
        assert!(u64::from(settings.clients.client_memory_mib.unwrap()) <= budget.max(64));
        assert_eq!(settings.network.listen, "127.0.0.1:10820".parse().unwrap());
        assert_eq!(settings.network.nbd.0, Some("127.0.0.1:10810".parse().unwrap()));
        assert_eq!(settings.network.api.0, Some("127.0.0.1:10830".parse().unwrap()));
        assert_eq!(
            settings.network.seed,
            ["127.0.0.1:10819", "127.0.0.1:10820", "127.0.0.1:10821"]
        );
        assert!(command.without_env.iter().any(|name| name == "HOLDFAST_CONFIG"));
    }

    #[test]
    fn a_wildcard_address_is_advertised_as_loopback() {
        let ports = Ports { address: "0.0.0.0".parse().unwrap(), nodes: 3 };
        assert_eq!(ports.reach(ports.nbd(0)), "127.0.0.1:10809".parse().unwrap());
        let ports = Ports { address: "::".parse().unwrap(), nodes: 3 };
        assert_eq!(ports.reach(ports.api(2)), "[::1]:10831".parse().unwrap());
    }

    #[test]
    fn single_node_settings_are_refused_with_several_nodes() {
        for words in [["--disk", "/x"], ["--nbd", "none"], ["--nbd-socket", "/x"]] {
            let (args, matches) = quick_start(&words);
            let refused = refuse_single(&args, &matches).unwrap_err().to_string();
            assert!(refused.contains(words[0]) && refused.contains("--nodes 1"), "{refused}");
        }
    }
}
