//! Measures rebuilds: their rate against a raw copy, their effect on a client's latency, and the
//! time from a node's loss until the volume is healthy. Each round measures both sides of a
//! comparison.

use crate::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use holdfast_tests::{Error, Result, tools};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The only non-default settings. The default replacement delay of ten minutes would only add
/// waiting.
const SETTINGS: [&str; 4] = ["--replace-after", "10s", "--rebalance", "asked"];
/// The timeout for each state change.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// A pause that lets deleted data's space return to the file system.
const SETTLE: Duration = Duration::from_secs(3);
/// Requests of 1 MiB that the raw copy has in flight.
const RAW_DEPTH: u64 = 4;
/// Seconds of a client's load without a rebuild.
const LOAD_S: f64 = 3.0;
/// The light client: 4 KiB reads and writes at random, as many of each, one at a time.
const CLIENT: &str = "--rw=randrw --bs=4k";

/// One round's figures, by name.
pub type Round = Vec<(&'static str, f64)>;

/// Four nodes, and a volume that is full of random bytes.
#[derive(Debug)]
pub struct RebuildBench {
    cluster: Cluster,
    mib: u64,
}

impl RebuildBench {
    /// Starts the cluster in `dir`, and fills a volume of `gib` GiB.
    ///
    /// # Errors
    /// When the cluster does not come up, or `dd` or `nbdcopy` fail.
    pub fn start(dir: &Path, gib: u64) -> Result<Self> {
        let setup = Setup { nodes: 4, ..Setup::with_defaults().with(SETTINGS) };
        let healing =
            Self { cluster: Cluster::with_volume(dir, setup, gib << 30)?, mib: gib << 10 };
        healing
            .run(&format!("dd if=/dev/urandom of=bytes bs=1M count={} conv=fsync", healing.mib))?;
        healing.run(&format!("nbdcopy bytes {}", healing.uri()))?;
        Ok(healing)
    }

    /// Measures a raw copy and a rebuild, and then a client alone and during a rebuild.
    ///
    /// # Errors
    /// When a tool fails.
    pub fn rebuild(&self) -> Result<Round> {
        self.drop_replica()?;
        let raw = self.raw_copy()?;
        let began = self.add_replica()?;
        self.wait("three replicas", |volume| is_healthy(volume, 3))?;
        let rebuilt = self.mib as f64 / began.elapsed().as_secs_f64();
        // The volume has two voting replicas in both client measurements.
        self.drop_replica()?;
        let alone = Client::start(&self.uri(), CLIENT, LOAD_S)?.wait()?;
        self.cluster.wait_applied(0, WAIT_MAX)?;
        let began = self.add_replica()?;
        let client = Client::start(&self.uri(), CLIENT, WAIT_MAX.as_secs_f64())?;
        self.wait("three replicas", |volume| is_healthy(volume, 3))?;
        let yielding = self.mib as f64 / began.elapsed().as_secs_f64();
        let beside = client.stop()?;
        let rate = beside.iops() / alone.iops();
        let [alone, beside] = [alone, beside].map(|it| [it.p99_ms("read"), it.p99_ms("write")]);
        Ok(vec![
            ("raw copy, MiB/s", raw),
            ("rebuild, MiB/s", rebuilt),
            ("rebuild to raw copy", rebuilt / raw),
            ("rebuild beside a client, MiB/s", yielding),
            ("rebuild beside a client, to alone", yielding / rebuilt),
            ("client's rate, beside to alone", rate),
            ("p99 of reads alone, ms", alone[0]),
            ("p99 of reads beside a rebuild, ms", beside[0]),
            ("p99 of reads, beside to alone", beside[0] / alone[0]),
            ("p99 of writes alone, ms", alone[1]),
            ("p99 of writes beside a rebuild, ms", beside[1]),
            ("p99 of writes, beside to alone", beside[1] / alone[1]),
        ])
    }

    /// Kills a node that has a replica, times the repair, and restarts the node.
    ///
    /// # Errors
    /// The volume does not become healthy.
    pub fn loss(&self) -> Result<Round> {
        let lost = self.cluster.holders(0)?.into_iter().find(|node| *node != 0);
        let lost = lost.ok_or_else(|| Error::Server("no replica on another node".to_owned()))?;
        let began = Instant::now();
        self.cluster.kill(lost)?;
        let until = |what, done: fn(&Value) -> bool| {
            self.wait(what, done).map(|_| (what, began.elapsed().as_secs_f64()))
        };
        let round = vec![
            until("detected, s", |volume| volume["health"]["state"] != "healthy")?,
            until("set shrunk, s", |volume| count(volume, |one| one["voter"] == true) == 2)?,
            until("rebuild begun, s", |volume| count(volume, |_| true) == 4)?,
            until("whole again, s", |volume| volume["health"]["state"] == "healthy")?,
        ];
        self.wait("three replicas", |volume| is_healthy(volume, 3))?;
        self.cluster.start(lost)?;
        self.cluster.wait_formed()?;
        sleep(SETTLE);
        Ok(round)
    }

    fn drop_replica(&self) -> Result<()> {
        self.cluster.cli(0, &["volume", "replicas", VOLUME, "2"])?;
        self.wait("two replicas", |volume| is_healthy(volume, 2))?;
        self.cluster.wait_applied(0, WAIT_MAX)?;
        self.settle()
    }

    /// Waits until disk usage is stable, because reclaiming space slows all other I/O.
    fn settle(&self) -> Result<()> {
        let mut before = String::new();
        loop {
            // du fails if a file is deleted while it runs.
            let taken = self.run("du -s -B16M .").unwrap_or_default();
            if taken == before {
                return self.run("sync -f .").map(drop);
            }
            before = taken;
            sleep(SETTLE);
        }
    }

    /// Requests a third replica, and returns the time at which the volume first listed it.
    fn add_replica(&self) -> Result<Instant> {
        self.cluster.cli(0, &["volume", "replicas", VOLUME, "3"])?;
        self.wait("a new replica", |volume| count(volume, |_| true) == 3)?;
        Ok(Instant::now())
    }

    /// Copies the data to new files, flushes them, and returns the rate in MiB/s.
    fn raw_copy(&self) -> Result<f64> {
        let (began, each) = (Instant::now(), self.mib / RAW_DEPTH);
        let copy = |part: u64| {
            let how = "bs=1M iflag=direct oflag=direct conv=fsync";
            self.run(&format!("dd if=bytes of=copy{part} skip={} count={each} {how}", part * each))
        };
        std::thread::scope(|scope| {
            let parts: Vec<_> =
                (0..RAW_DEPTH).map(|part| scope.spawn(move || copy(part))).collect();
            parts.into_iter().try_for_each(|part| {
                part.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(drop)
            })
        })?;
        let speed = self.mib as f64 / began.elapsed().as_secs_f64();
        (0..RAW_DEPTH).try_for_each(|part| self.run(&format!("rm copy{part}")).map(drop))?;
        self.run("sync -f .")?;
        sleep(SETTLE);
        Ok(speed)
    }

    fn uri(&self) -> String {
        format!("nbd+unix:///{VOLUME}?socket={}/nbd.sock", self.cluster.dir(0).display())
    }

    /// Runs a whitespace-separated command line in the cluster's directory.
    fn run(&self, line: &str) -> Result<String> {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap_or_default());
        tools::succeed(command.args(words).current_dir(self.cluster.root()))
    }

    fn wait(&self, what: &str, done: impl Fn(&Value) -> bool) -> Result<Value> {
        self.cluster.wait(0, &["volume", "show", VOLUME], WAIT_MAX, what, done)
    }
}

fn count(volume: &Value, is: fn(&Value) -> bool) -> usize {
    volume["replicas"].as_array().into_iter().flatten().filter(|replica| is(replica)).count()
}

fn is_healthy(volume: &Value, replicas: usize) -> bool {
    volume["health"]["state"] == "healthy" && count(volume, |_| true) == replicas
}

/// Formats one line for each figure, with its median and its value in each round.
#[must_use]
pub fn summary(rounds: &[Round]) -> String {
    let line = |(at, (name, _)): (usize, &(&str, f64))| {
        let mut all: Vec<f64> = rounds.iter().map(|round| round[at].1).collect();
        let each = format!("{all:.2?}");
        all.sort_by(f64::total_cmp);
        let median = all[(all.len() - 1) / 2].midpoint(all[all.len() / 2]);
        format!("{name:<36} {median:>8.2}  {each}\n")
    };
    rounds.first().into_iter().flatten().enumerate().map(line).collect()
}
