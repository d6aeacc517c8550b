//! Kills a daemon at random instants, thousands of times, under a client that
//! checks every byte. One command; see `--help`.

use clap::{ArgGroup, Parser, ValueEnum};
use holdfast_tests::calm;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::daemon::{DaemonServer, Options};
use holdfast_tests::janitor::{self, Janitor};
use holdfast_tests::machine::Machine;
use holdfast_tests::operate::{self, Scenario, Totals};
use holdfast_tests::simulation::{Search, Simulator};
use holdfast_tests::verify::faults::{self, Fault};
use holdfast_tests::verify::{self, Load, Plan, Report};
use holdfast_types::mutant::{self, Mutant};
use rand::SeedableRng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Kill the daemon at random instants under a client that checks every byte.
///
/// Repeatedly kills and restarts a daemon, whose small log makes every round append, apply and
/// checkpoint. Each sector must hold its last acknowledged write or one that was in flight, and
/// must never revert. A violation exits with 1 and keeps the data directory.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("campaigns").conflicts_with_all(["cluster", "rounds", "backend", "fault", "disk", "block_size"]))]
#[command(group = ArgGroup::new("on_machines").args(["operate", "calm"]))]
#[command(group = ArgGroup::new("simulated").args(["operate", "chaos", "calm"]))]
struct Args {
    /// Rounds, each of which ends the daemon's process.
    #[arg(long, default_value_t = 100)]
    rounds: u64,
    /// Seed of the data, the operations and the instants.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Longest time from serving to the kill, milliseconds.
    #[arg(long, default_value_t = 1500)]
    round_max_ms: u64,
    /// Number of connections to the volume.
    #[arg(long, default_value_t = 4)]
    connections: usize,
    /// Operations in flight on each connection.
    #[arg(long, default_value_t = 8)]
    depth: usize,
    /// Milliseconds between an answer and the next request in its place, for long runs beside other work.
    #[arg(long, default_value_t = 0, conflicts_with = "campaigns")]
    rest_ms: u64,
    /// Size of the volume, MiB.
    #[arg(long, default_value_t = 64)]
    volume_mib: u64,
    /// Logical block size of the volume, bytes.
    #[arg(long, default_value_t = 512)]
    block_size: u32,
    /// What carries the daemon's disk I/O out (its --backend).
    #[arg(long)]
    backend: Option<String>,
    /// A fault below the daemon's store (its --fault): `withhold` loses at each
    /// kill what was not flushed, as a power cut does.
    #[arg(long)]
    fault: Option<String>,
    /// A raw block device or directory for the data. A device is overwritten.
    #[arg(long)]
    disk: Option<PathBuf>,
    /// Run three nodes. Each round kills, stops or loses a node, kills all nodes or moves the
    /// volume, and then compares the replicas.
    #[arg(long, conflicts_with_all = ["backend", "fault", "disk", "block_size"])]
    cluster: bool,
    /// Operate two clusters and a bucket: every operation of the API among faults, compared with a
    /// model. Campaigns on new clusters follow each other until the time is over. Needs root, for
    /// network namespaces and small file systems.
    #[arg(long, group = "campaigns")]
    operate: bool,
    /// The part of --operate that concerns replication: one cluster with one volume under full
    /// load, and the faults of nodes, disks and the network.
    #[arg(long, group = "campaigns")]
    chaos: bool,
    /// With --operate, --chaos or --calm: run on a simulated Linux, where a seed repeats exactly and
    /// waits take no time. Needs no root.
    #[arg(long, requires = "simulated", conflicts_with_all = ["machine", "daemon_args"])]
    simulate: bool,
    /// With --simulate: run each campaign twice, and fail if any system call differs.
    #[arg(long, requires = "simulate", conflicts_with = "calm")]
    replay: bool,
    /// With --simulate: the most runs that are spent on finding a smaller campaign with the same failure.
    #[arg(long, requires = "simulate", value_name = "RUNS", default_value_t = 8)]
    shrink: usize,
    /// With --operate: the previous release's program. Campaigns with odd numbers start on it, and
    /// upgrade.
    #[arg(long, value_name = "PROGRAM", requires = "operate", conflicts_with = "chaos")]
    previous: Option<PathBuf>,
    /// With --operate: run only this tenant, as a failure printed it.
    #[arg(long, requires = "operate", conflicts_with = "chaos")]
    tenant: Option<u64>,
    /// With --operate or --chaos: continue after a failure, and exit with 1 at the end.
    #[arg(long, requires = "campaigns")]
    keep_going: bool,
    /// Five nodes, of which one after the other is replaced by an empty one, gets an empty disk, or is
    /// drained and restarted, until the time is over.
    #[arg(long, value_enum, conflicts_with_all = ["cluster", "campaigns", "rounds", "backend", "fault", "disk", "block_size"])]
    upkeep: Option<Upkeep>,
    /// Inject no fault: three nodes with default settings serve dozens of mostly idle volumes, with
    /// schedules and scrubs. Any repair, warning, condition or leak is a failure. HOLDFAST_BIN
    /// should name a release build.
    #[arg(long, conflicts_with_all = ["cluster", "campaigns", "upkeep", "rounds", "backend", "fault", "disk", "block_size", "volume_mib", "connections", "depth", "rest_ms", "output"])]
    calm: bool,
    /// With --operate or --calm: run each node on a simulated machine. Needs root.
    #[arg(long, value_enum, requires = "on_machines")]
    machine: Option<Machine>,
    /// The duration of --operate, --chaos, --calm or --upkeep. The running campaign or task still finishes.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// With --upkeep: seconds from one node to the next, at least.
    #[arg(long, default_value_t = 0, requires = "upkeep")]
    every: u64,
    /// With --operate or --chaos: the first campaign's number, as a failed one printed it.
    #[arg(long, default_value_t = 1, requires = "campaigns")]
    campaign: u64,
    /// With --operate or --chaos: nodes of every campaign, instead of what the seed says.
    #[arg(long, requires = "campaigns")]
    nodes: Option<usize>,
    /// With --operate or --chaos: nodes join with a token and speak TLS, the volume is encrypted, and the
    /// nodes' keys are rotated among the faults.
    #[arg(long, requires = "campaigns")]
    secure: bool,
    /// With --operate or --chaos: do not create, clone, delete and verify snapshots.
    #[arg(long, requires = "campaigns")]
    no_snapshots: bool,
    /// With --operate: the events of the phases, instead of what the seed says.
    #[arg(long, requires = "operate", value_delimiter = ',')]
    events: Vec<operate::Event>,
    /// With --operate: the lasting faults, instead of what the seed says. The list may be empty.
    /// They add the event `lasting`, unless the campaign has it or `quiet-faults`.
    #[arg(long, requires = "operate", value_delimiter = ',', num_args = 0..)]
    sick: Option<Vec<operate::Sickness>>,
    /// With --operate: end with a line for each pair of factors that can meet under lasting faults.
    #[arg(long, requires = "operate")]
    pairs: bool,
    /// Send no discards.
    #[arg(long)]
    no_discard: bool,
    /// Fewer operations than this a round, on average, are a failure.
    #[arg(long, default_value_t = 50)]
    operations_per_round: u64,
    /// Further arguments for the daemon, after `--`.
    #[arg(last = true)]
    daemon_args: Vec<String>,
    /// How to print the report.
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Clean up after the run with this process id and directory, if it is interrupted.
    #[arg(long, hide = true, num_args = 2, value_names = ["PID", "DIR"])]
    janitor: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Text,
    Json,
}

/// What is done to one node after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Upkeep {
    /// Killed for good, and replaced by an empty one.
    ReplaceNode,
    /// Its disk is exchanged for an empty one.
    ExchangeDisk,
    /// Drained, restarted and used again.
    Service,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), String> {
    if let [run, dir] = &args.janitor[..] {
        let run = run.parse().map_err(|error| format!("--janitor: {error}"))?;
        return janitor::watch(run, Path::new(dir)).map_err(|error| error.to_string());
    }
    if let Some(program) = args.previous.as_ref().filter(|it| !it.is_file()) {
        return Err(format!("--previous: {} is not a file", program.display()));
    }
    args.check_campaigns()?;
    if args.simulate {
        return search(args).map_err(|error| error.to_string());
    }
    let dir = tempfile::Builder::new()
        .prefix("holdfast-verify-")
        .tempdir()
        .map_err(|error| format!("make a directory: {error}"))?;
    let _janitor = Janitor::start(dir.path()).map_err(|error| error.to_string())?;
    let load = Load {
        seed: args.seed,
        connections: args.connections,
        depth: args.depth,
        discard: !args.no_discard,
        rest: Duration::from_millis(args.rest_ms),
        ..Load::default()
    };
    if args.calm {
        return run_calm(args, dir);
    }
    if args.operate || args.chaos {
        return run_campaigns(args, dir);
    }
    if let Some(upkeep) = args.upkeep {
        return run_upkeep(args, upkeep, load, dir);
    }
    if args.cluster {
        return run_cluster(args, load, dir);
    }
    let mut options = Options::new(dir.path().join("data"))
        .with_small_log()
        // Short leases speed up restarts, because a node waits for its earlier grants to expire.
        .with(["--lease-ms", "100"])
        .with(["--size", &format!("{}MiB", args.volume_mib)])
        .with(["--block-size", &args.block_size.to_string()]);
    if let Some(backend) = &args.backend {
        options = options.with(["--backend", backend]);
    }
    if let Some(fault) = &args.fault {
        options = options.with(["--fault", fault]);
    }
    if let Some(disk) = &args.disk {
        options = options.with(["--disk".as_ref(), disk.as_os_str()]);
    }
    options = options.with(&args.daemon_args);
    let plan = Plan {
        rounds: args.rounds,
        operations_min: args.operations_min(),
        load,
        round_max: Duration::from_millis(args.round_max_ms),
        progress_every: if args.output == Output::Text { 50 } else { 0 },
    };
    let mut server = DaemonServer::new(options);
    let outcome = verify::run_blocking(&mut server, plan)
        .map_err(|error| error.to_string())
        .and_then(|report| args.conclude(&report));
    outcome.map_err(|message| {
        let kept = dir.keep();
        let log = server.log();
        format!("{message}\nlog of the last process:\n{log}\ndata kept in {}", kept.display())
    })
}

fn search(args: &Args) -> holdfast_tests::Result<()> {
    let simulator = Simulator::new("/proc/self/exe".as_ref())?;
    if args.calm {
        let run = simulator.run_calm(args.seed, args.minutes)?;
        print!("{}", run.output);
        let failure = || {
            holdfast_tests::Error::Tool(format!(
                "the simulated /tmp is in {}",
                run.files.keep().display()
            ))
        };
        return run.has_passed.then_some(()).ok_or_else(failure);
    }
    let search = Search {
        simulator,
        duration: Duration::from_secs(60 * args.minutes),
        keep_going: args.keep_going,
        replays: args.replay,
        shrink_attempts: args.shrink,
    };
    let mut pairs = operate::Pairs::default();
    let outcome = search.run((args.campaign..).map(|it| args.scenario(it)), &mut pairs);
    pairs.lines().filter(|_| args.pairs).for_each(|line| println!("{line}"));
    outcome
}

fn run_calm(args: &Args, dir: TempDir) -> Result<(), String> {
    let duration = Duration::from_secs(60 * args.minutes);
    if duration < calm::DURATION_MIN {
        return Err(format!(
            "--calm needs --minutes {} or more",
            calm::DURATION_MIN.as_secs() / 60
        ));
    }
    let setup = Setup { machine: args.machine, ..Setup::with_defaults() }.with(&args.daemon_args);
    let outcome = calm::run(dir.path(), args.seed, duration, setup);
    let summary = outcome
        .map_err(|error| format!("{error}\ndata and logs kept in {}", dir.keep().display()))?;
    println!("{summary}");
    Ok(())
}

fn run_cluster(args: &Args, load: Load, dir: TempDir) -> Result<(), String> {
    let setup = Setup::three().with(&args.daemon_args);
    let outcome = Cluster::with_volume(dir.path(), setup, args.volume_mib << 20);
    let outcome = outcome.map(Arc::new).map_err(|error| error.to_string()).and_then(|cluster| {
        let mut rng = ChaCha8Rng::seed_from_u64(args.seed);
        let mut next = || Fault::ALL.choose(&mut rng).copied();
        let sequence: Vec<Fault> = (0..args.rounds).filter_map(|_| next()).collect();
        let run_result = faults::run_blocking(&cluster, load, &sequence);
        let (report, _) = run_result.map_err(|error| format!("{error}\n{}", cluster.logs()))?;
        args.conclude(&report).map_err(|message| format!("{message}\n{}", cluster.logs()))
    });
    outcome.map_err(|message| format!("{message}\ndata kept in {}", dir.keep().display()))
}

fn run_upkeep(args: &Args, upkeep: Upkeep, load: Load, dir: TempDir) -> Result<(), String> {
    let fault = match upkeep {
        Upkeep::ReplaceNode => Fault::ReplaceNode,
        Upkeep::ExchangeDisk => Fault::ExchangeDisk,
        Upkeep::Service => Fault::Service,
    };
    let (every, duration) =
        (Duration::from_secs(args.every), Duration::from_secs(60 * args.minutes));
    let setup = Setup::five_that_heal_soon().with(&args.daemon_args);
    let outcome = Cluster::with_volume(dir.path(), setup, args.volume_mib << 20);
    let outcome = outcome.map(Arc::new).map_err(|error| error.to_string()).and_then(|cluster| {
        let run_result = faults::repeat_blocking(&cluster, load, fault, every, duration);
        let (report, seen) = run_result.map_err(|error| format!("{error}\n{}", cluster.logs()))?;
        println!("{} nodes worked on", seen.len());
        cluster.wait_status_healthy(0).map_err(|error| error.to_string())?;
        args.conclude(&report).map_err(|message| format!("{message}\n{}", cluster.logs()))
    });
    outcome.map_err(|message| format!("{message}\ndata kept in {}", dir.keep().display()))
}

fn run_campaigns(args: &Args, mut dir: TempDir) -> Result<(), String> {
    // Any campaign may be reached, so the first hundred stand for all.
    let upcoming = if args.minutes == 0 { 1 } else { 100 };
    let upcoming: Vec<_> = (args.campaign..).take(upcoming).map(|it| args.scenario(it)).collect();
    operate::preconditions::check(&upcoming).map_err(|error| error.to_string())?;
    let until = Instant::now() + Duration::from_secs(60 * args.minutes);
    let (mut totals, mut failed) = (Totals::default(), Vec::new());
    let mut number = args.campaign;
    loop {
        let campaign_dir = dir.path().join(format!("campaign{number}"));
        std::fs::create_dir(&campaign_dir).map_err(|error| error.to_string())?;
        match operate::run(&campaign_dir, &args.scenario(number), &mut totals) {
            Ok(outcome) => {
                println!("{outcome}\n");
                std::fs::remove_dir_all(&campaign_dir).map_err(|error| error.to_string())?;
            }
            Err(error) => {
                eprintln!("{error}\ndata and logs kept in {}\n", campaign_dir.display());
                dir.disable_cleanup(true);
                failed.push(number);
            }
        }
        if args.operate {
            println!("{totals}\n");
        }
        if Instant::now() > until || !(failed.is_empty() || args.keep_going) {
            break;
        }
        number += 1;
    }
    if args.pairs {
        totals.pairs.lines().for_each(|line| println!("{line}"));
    }
    if !failed.is_empty() {
        return Err(format!("campaigns {failed:?} of seed {} failed", args.seed));
    }
    println!("campaigns {} to {number} of seed {} passed", args.campaign, args.seed);
    Ok(())
}

impl Args {
    /// Refuses the options with which a campaign would leave out what was asked for.
    fn check_campaigns(&self) -> Result<(), String> {
        use operate::Event::{FileSystems, Images, Interruptions, Lasting, QuietFaults};
        let is_simulated = self.simulate || holdfast_tests::simulation::is_simulated();
        let has = |event| self.events.contains(&event);
        let mut sick = self.sick.iter().flatten();
        let mutant = std::env::var(mutant::VARIABLE).ok();
        let refusal = if self.nodes.is_some_and(|it| it < 3) {
            "--nodes must be at least 3"
        } else if self.tenant.is_some_and(|it| !Scenario::draw(0, 0).tenants.contains(&it)) {
            "--tenant must be from 1 to 4"
        } else if has(QuietFaults) && !has(Lasting) && sick.any(|it| !it.can_be_quiet(is_simulated))
        {
            "quiet-faults holds no fault of a bucket, no full disk, and other faults of disks only \
             with --simulate; use --events lasting"
        } else if has(Interruptions)
            && !has(Lasting)
            && self.sick.iter().flatten().any(|it| !it.can_be_short(is_simulated))
        {
            "interruptions has no fault of keys or of a log reader, no full disk, and other faults \
             of disks only with --simulate; use --events lasting"
        } else if self.simulate
            && (has(FileSystems) || has(Images))
            && self.events.iter().all(|it| matches!(it, FileSystems | Images))
            && self.sick.is_none()
        {
            "the events file-systems and images need real processes; leave --simulate out"
        } else if mutant.is_some_and(|name| !Mutant::ALL.iter().any(|it| format!("{it:?}") == name))
        {
            "NODE_MUTANT names no mutant; crates/types/src/mutant.rs lists them"
        } else {
            return Ok(());
        };
        Err(refusal.to_owned())
    }

    fn scenario(&self, number: u64) -> Scenario {
        let draw = if self.operate { Scenario::draw } else { Scenario::chaos };
        let mut scenario = draw(self.seed, number);
        scenario.campaign.nodes = self.nodes.unwrap_or(scenario.campaign.nodes);
        scenario.campaign.secure |= self.secure;
        scenario.campaign.snapshots = !self.no_snapshots;
        scenario.previous = self.previous.clone().filter(|_| number % 2 == 1);
        scenario.tenants = self.tenant.map_or(scenario.tenants, |only| vec![only]);
        if !self.events.is_empty() {
            scenario.campaign.phases = self.events.len() as u64;
            scenario.events.clone_from(&self.events);
        }
        if self.operate {
            let has_phase = scenario.events.contains(&operate::Event::Lasting);
            let sick = self.sick.clone().or_else(|| has_phase.then(|| scenario.sicknesses.clone()));
            scenario = scenario.holding(sick.unwrap_or_default());
        }
        scenario.machine = self.machine;
        scenario.keep_going = self.keep_going;
        scenario
    }

    /// Prints the report, and returns an error if the run has failed.
    fn conclude(&self, report: &Report) -> Result<(), String> {
        match self.output {
            Output::Text => println!("{report}"),
            Output::Json => println!("{}", report.json()),
        }
        report.verdict(self.operations_min())
    }

    fn operations_min(&self) -> u64 {
        self.rounds * self.operations_per_round
    }
}
