//! The options of a measurement. Each scenario selects some of them, and sets their defaults.

use crate::scenario::Scenario;
use crate::subject::{Kind, RunningPeer};
use bytesize::ByteSize;
use clap::builder::PossibleValuesParser;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches as _, value_parser};
use holdfast_tests::machine::Machine;
use holdfast_tests::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
#[group(skip)]
pub(crate) struct Options {
    /// The number of rounds, whose medians are reported
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: u32,
    /// The length of each load
    #[arg(long, default_value_t = 2.0)]
    pub(crate) seconds: f64,
    /// The size of the working set, which is filled first
    #[arg(long, alias = "volume", default_value = "256MiB")]
    pub(crate) area: ByteSize,
    /// The parts of the scenario to run
    #[arg(long, alias = "loads", value_delimiter = ',')]
    pub(crate) rows: Vec<String>,
    /// The servers to compare
    #[arg(long, value_delimiter = ',')]
    pub(crate) peers: Vec<Kind>,
    /// Also compare a server that already runs, and overwrite the first --area bytes of its volume.
    /// For example: 'other=--ioengine=nbd --uri=nbd://127.0.0.1/scratch'. May be repeated
    #[arg(long, value_name = "NAME=FIO_ARGUMENTS")]
    pub(crate) running: Vec<RunningPeer>,
    /// A shell command that replaces the snapshot of a running peer's volume. It runs before each
    /// job that follows a snapshot, with the peer's name as $1
    #[arg(long, value_name = "COMMAND", requires = "running")]
    pub(crate) snapshot_command: Option<String>,
    /// Run only these fio jobs, given by name or by a prefix such as `4k-randread`
    #[arg(long, value_delimiter = ',')]
    pub(crate) jobs: Vec<String>,
    /// The least that a write job writes, so that its rate includes apply passes
    #[arg(long, default_value = "8GiB")]
    pub(crate) logged: ByteSize,
    /// The time after which a write job ends even if it has not reached --logged
    #[arg(long, default_value_t = 90.0)]
    pub(crate) seconds_max: f64,
    /// Skip the runs that count system calls
    #[arg(long)]
    pub(crate) no_syscalls: bool,
    /// Do not install missing programs
    #[arg(long)]
    pub(crate) no_install: bool,
    /// Fail if the disk is too small for --area, instead of reducing it
    #[arg(long)]
    pub(crate) exact: bool,
    /// The seconds between snapshots, the first of which precedes the load; 0 takes none
    #[arg(long, alias = "pgbench-every", default_value_t = 60)]
    pub(crate) snapshot_every: u32,
    /// The number of periodic snapshots to keep. Each may take as much space as the volume
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=1024))]
    pub(crate) keep: u32,
    /// The number of snapshots in the rows reads, restart and unshared-writes
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=1024))]
    pub(crate) snapshots: u32,
    /// The number of snapshots in the row delete
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=1024))]
    pub(crate) deletions: u32,
    /// The length of each pgbench run, in snapshot intervals
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..=1000))]
    pub(crate) pgbench_intervals: u32,
    /// pgbench's scale factor; each unit is about 15 MiB
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pub(crate) pgbench_scale: u32,
    /// The rows of sysbench's table; a million take about 240 MiB
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(1000..))]
    pub(crate) sysbench_rows: u32,
    /// The number of times that a node is killed
    #[arg(long, default_value_t = 3)]
    pub(crate) losses: u32,
    /// Measure only the cost of management operations, and idle CPU by cluster size
    #[arg(long, conflicts_with = "large_volume")]
    pub(crate) control_plane: bool,
    /// Measure only a sparse volume of 16 TiB, with each of these GiB mapped
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(1..=8192))]
    pub(crate) large_volume: Vec<u64>,
    /// The number of attached volumes to compare with 100
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(150..))]
    pub(crate) volumes: u32,
    /// The number of nodes to compare with 3
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u8).range(3..))]
    pub(crate) nodes: u8,
    /// The numbers of idle volumes
    #[arg(long, value_delimiter = ',', default_value = "1,10,100,1000")]
    pub(crate) idle_volumes: Vec<u32>,
    /// The GiB that are mapped in a volume of 1 TiB
    #[arg(long, value_delimiter = ',', default_value = "1,10,100")]
    #[arg(value_parser = value_parser!(u64).range(..=102))]
    pub(crate) mapped_gib: Vec<u64>,
    /// The number of stripes, and of connections
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u8).range(2..=32))]
    pub(crate) stripes: u8,
    /// Measure your own cluster through the node on this machine with this data directory. Two
    /// volumes are created and deleted again
    #[arg(long, value_name = "DIR")]
    pub(crate) node: Option<PathBuf>,
    /// The simulated machine of each node
    #[arg(long, value_enum, default_value_t = Machine::Cloud)]
    pub(crate) machine: Machine,
    /// The latency of the disks in the rows pages, pgbench-in-memory, mariadb and pgbench
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(..=1_000_000))]
    pub(crate) latency_us: u32,
    /// Run default nodes on write-through loop devices over tmpfs, instead of in --dir
    #[arg(long)]
    pub(crate) fast_drives: bool,
    /// Use tiny sizes and one short round, which only shows that the measurement works
    #[arg(long)]
    pub(crate) smoke: bool,
    /// A directory on the disk to measure
    #[arg(long, default_value = "target/bench")]
    pub(crate) dir: PathBuf,
    /// The directory for outcome.json, report.md and the plot
    #[arg(long, default_value = "target/bench")]
    pub(crate) out: PathBuf,
    /// Further arguments for every Holdfast node. With `--capacity SIZE`, most scenarios use the
    /// default log of such a disk instead of choosing one
    #[arg(last = true)]
    pub(crate) node_args: Vec<String>,
    // The remaining flags are released spellings of --area, --seconds and --peers.
    #[arg(long, hide = true)]
    gib: Option<u32>,
    #[arg(long, hide = true)]
    volume_mib: Option<u32>,
    #[arg(long, hide = true)]
    ms: Option<f64>,
    #[arg(long, hide = true)]
    also_single: bool,
}

/// Returns `None` if the scenario lacks the option, and an empty string if it keeps its default.
fn default_in(scenario: &Scenario, id: &str) -> Option<&'static str> {
    let all = scenario.options.split(' ').chain(["rounds", "seconds", "smoke", "dir", "out"]);
    all.map(|it| it.split_once('=').unwrap_or((it, ""))).find(|it| it.0 == id).map(|it| it.1)
}

impl Options {
    pub(crate) fn command(scenario: &Scenario) -> Command {
        let command = Self::augment_args(Command::new(scenario.name)).about(scenario.about);
        command.mut_args(|arg| match default_in(scenario, arg.get_id().as_str()) {
            None => arg.hide(true),
            Some("") => arg,
            Some(all) if arg.get_id() == "rows" => {
                arg.default_value(all).value_parser(PossibleValuesParser::new(all.split(',')))
            }
            Some(default) => arg.default_value(default),
        })
    }

    pub(crate) fn parse(scenario: &Scenario, matches: &ArgMatches) -> Result<Self> {
        let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let mut given = matches.ids().map(|id| id.as_str()).filter(is_given);
        if let Some(id) = given.find(|id| default_in(scenario, id).is_none()) {
            let (name, flag) = (scenario.name, id.replace('_', "-"));
            return Err(Error::Tool(format!("{name} has no option {flag}; see its --help")));
        }
        let mut options = Self::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
        let mib = options.gib.map(|gib| u64::from(gib) << 10).or(options.volume_mib.map(u64::from));
        options.area = mib.map_or(options.area, ByteSize::mib);
        options.seconds = options.ms.map_or(options.seconds, |ms| ms / 1e3);
        if ![options.seconds, options.seconds_max].iter().all(|it| (0.01..=1e6).contains(it)) {
            return Err(Error::Tool("a load must last from 0.01 to 1,000,000 seconds".to_owned()));
        }
        // `heal --rounds 0` measures only the losses.
        if options.rounds == 0 && default_in(scenario, "losses").is_none() {
            return Err(Error::Tool("--rounds must be at least 1".to_owned()));
        }
        options.peers.extend(options.also_single.then_some(Kind::HoldfastX1));
        let mut seen = std::collections::HashSet::new();
        options.peers.retain(|kind| seen.insert(*kind));
        let mut names = std::collections::HashSet::new();
        if let Some(peer) = options.running.iter().find(|peer| !names.insert(&peer.name)) {
            return Err(Error::Tool(format!(
                "two running peers are named {}; rename one",
                peer.name
            )));
        }
        options.idle_volumes.sort_unstable();
        options.mapped_gib.sort_unstable();
        if options.smoke {
            options.peers.retain(|kind| *kind != Kind::Ceph || is_given(&"peers"));
            options.shrink();
        }
        Ok(options)
    }

    fn shrink(&mut self) {
        (self.rounds, self.seconds, self.area) = (1, 0.5, ByteSize::mib(32));
        (self.snapshots, self.deletions, self.pgbench_scale, self.keep) = (3, 3, 1, 1);
        (self.snapshot_every, self.losses) = (self.snapshot_every.min(1), self.losses.min(1));
        (self.idle_volumes, self.mapped_gib, self.no_install) = (vec![1], vec![1], true);
        self.sysbench_rows = 10_000;
        self.large_volume.iter_mut().zip(1..).for_each(|(gib, small)| *gib = small);
        self.node_args = ["--wal-segment-mib", "2", "--wal-segments", "16"].map(Into::into).into();
    }

    pub(crate) fn length(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    /// The rounds to run for a part of the scenario, which are none if `--rows` excludes it.
    pub(crate) fn rounds_of(&self, row: &str) -> std::ops::Range<u32> {
        0..if self.wants(row) { self.rounds } else { 0 }
    }

    pub(crate) fn wants(&self, row: &str) -> bool {
        self.rows.iter().any(|wanted| wanted == row)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::scenario::SCENARIOS;

    pub(crate) fn parse(line: &str) -> Result<Options> {
        let scenario = SCENARIOS.iter().find(|it| line.starts_with(it.name)).unwrap();
        let matches = Options::command(scenario).try_get_matches_from(line.split(' '));
        Options::parse(scenario, &matches.map_err(|error| Error::Tool(error.to_string()))?)
    }

    #[test]
    fn released_command_lines_keep_their_meaning() {
        for line in [
            "compare --peers holdfast-x3,floor-crc,libnbd,device,ceph --area 1GiB --logged 0 \
             --no-syscalls --jobs 1m --also-single --seconds-max 9 --no-install -- --shards 1",
            "ratios --peers tgt-bridge,tgt-alike-bridge,iscsi-x1-bridge,nbd-bridge --area 1GiB",
            "sustain --peers holdfast-x3 --loads uniform --area 1GiB --seconds 45",
            "scale --control-plane --volumes 200 --nodes 4 --volume 1GiB",
            "heal --gib 1 --rounds 3 --losses 0",
            "snapshots --volume-mib 1024 --pgbench-every 60 --pgbench-intervals 1",
            "backups --volume-mib 1024 --seconds 8 --pgbench-scale 10",
        ] {
            assert_eq!(parse(line).unwrap().area, ByteSize::gib(1), "{line}");
        }
        assert_eq!(parse("qos --rounds 7 -- --wal-segments 96").unwrap().rounds_of("limits"), 0..7);
        assert_eq!(parse("device --pgbench-scale 8").unwrap().seconds, 3.0);
        assert_eq!(parse("shards --ms 500").unwrap().seconds, 0.5);
    }

    #[test]
    fn invalid_values_and_options_of_other_scenarios_are_refused() {
        for line in ["qos --keep 1", "qos --rows reads", "qos --seconds nan", "qos --rounds 0"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
