//! Quality of service: a light client beside a heavy one, the effect of weights, and the accuracy of
//! limits. What is compared takes turns within a round.

use crate::client::{Client, ClientReport};
use crate::heal::{Round, summary};
use clap::{Args, ValueEnum};
use holdfast_tests::Result;
use holdfast_tests::cluster::{Cluster, Setup, VOLUME};
use std::path::Path;
use std::time::Duration;

const LIGHT: &str = "--rw=randwrite --bs=4k --iodepth=1";
const HEAVY: &str = "--rw=randwrite --bs=4k --iodepth=128";
/// The neighbours, each with the node of its engine. The light client's is node 0.
const NEIGHBOURS: [(&str, usize); 2] = [("near", 0), ("far", 1)];
/// A neighbour starts this long before the client that is measured.
const HEAD_START: Duration = Duration::from_millis(400);
/// The longest wait for logs of the default size on a slow disk.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// The options of `holdfast-bench qos`.
#[derive(Clone, Debug, Args)]
pub struct QosOptions {
    /// The groups of figures to measure
    #[arg(long, value_delimiter = ',', default_value = "neighbour,weights,limits")]
    rows: Vec<Rows>,
    /// Rounds; figures are their medians
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// The length of each load
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Arguments for every node
    #[arg(last = true)]
    node_args: Vec<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Rows {
    Neighbour,
    Weights,
    Limits,
}

struct QosBench {
    cluster: Cluster,
    seconds: f64,
}

/// Measures on three nodes below `dir`, and prints each group of figures.
///
/// # Errors
/// When the cluster does not come up, or a client fails.
pub fn run(dir: &Path, options: &QosOptions) -> Result<()> {
    let setup = Setup::with_defaults().with(&options.node_args);
    let bench = QosBench {
        cluster: Cluster::with_volume(dir, setup, 256 << 20)?,
        seconds: options.seconds,
    };
    for (name, node) in NEIGHBOURS {
        bench.cluster.cli(node, &["volume", "create", name, "--size", "256MiB"])?;
        bench.cluster.cli(node, &["volume", "attach", name])?;
    }
    bench.wait_for_logs()?;
    for rows in &options.rows {
        let round = |_| match rows {
            Rows::Neighbour => bench.neighbour(),
            Rows::Weights => bench.weights(),
            Rows::Limits => bench.limits(),
        };
        print!("{}", summary(&(0..options.rounds).map(round).collect::<Result<Vec<_>>>()?));
    }
    Ok(())
}

impl QosBench {
    fn neighbour(&self) -> Result<Round> {
        let alone = self.start((VOLUME, 0), LIGHT, self.seconds)?.wait()?;
        let [near, far] = NEIGHBOURS.map(|neighbour| self.beside(LIGHT, neighbour));
        let ((near, near_heavy), (far, _)) = (near?, far?);
        let heavy_alone = self.start(NEIGHBOURS[0], HEAVY, self.seconds)?.wait()?;
        self.wait_for_logs()?;
        let p99 = |report: &ClientReport| report.p99_ms("write");
        Ok(vec![
            ("QD1 p99 alone, ms", p99(&alone)),
            ("QD1 p99 beside QD128, to alone", p99(&near) / p99(&alone)),
            ("the same, QD128 on another node", p99(&far) / p99(&alone)),
            ("QD1 rate beside QD128, to alone", near.iops() / alone.iops()),
            ("QD128 alone, IOPS", heavy_alone.iops()),
            ("QD128 rate beside QD1, to alone", near_heavy.iops() / heavy_alone.iops()),
        ])
    }

    fn weights(&self) -> Result<Round> {
        self.set_qos("--weight 300")?;
        let own = self.start((VOLUME, 0), HEAVY, self.seconds)?;
        let other = self.start(NEIGHBOURS[1], HEAVY, self.seconds)?.wait()?;
        let ratio = own.wait()?.iops() / other.iops();
        self.set_qos("--weight 100")?;
        Ok(vec![("rate at weight 300, to weight 100", ratio)])
    }

    fn limits(&self) -> Result<Round> {
        let limited = |limit: &str, load: &str| {
            self.set_qos(limit)?;
            let load = format!("{load} --ramp_time=500ms");
            let report = self.start((VOLUME, 0), &load, self.seconds)?.wait()?;
            self.set_qos("--max-iops none --max-bandwidth none").map(|()| report)
        };
        let light = limited("--max-iops 500", LIGHT)?;
        let mix = limited("--max-iops 5000", "--rw=randrw --bs=4k --iodepth=32")?;
        let large = limited("--max-bandwidth 50MiB", "--rw=write --bs=1M --iodepth=4")?;
        Ok(vec![
            ("4k writes at QD1, to 500 IOPS", light.iops() / 500.0),
            // A client makes up for at most 50 ms of a stall.
            ("the longest of those writes, ms", light.longest_ms("write")),
            ("4k mix at QD32, to 5,000 IOPS", mix.iops() / 5000.0),
            ("1M writes at QD4, to 50 MiB/s", large.iops() / 50.0),
        ])
    }

    /// Runs a load beside a neighbour at depth 128. Returns the results of both.
    fn beside(&self, load: &str, neighbour: (&str, usize)) -> Result<(ClientReport, ClientReport)> {
        // The ramp leaves out the head start, and the startup of the other client.
        let heavy =
            self.start(neighbour, &format!("{HEAVY} --ramp_time=700ms"), self.seconds + 60.0)?;
        std::thread::sleep(HEAD_START);
        let own = self.start((VOLUME, 0), load, self.seconds)?.wait()?;
        Ok((own, heavy.stop()?))
    }

    fn start(&self, (volume, node): (&str, usize), load: &str, seconds: f64) -> Result<Client> {
        let socket = self.cluster.dir(node).join("nbd.sock");
        Client::start(&format!("nbd+unix:///{volume}?socket={}", socket.display()), load, seconds)
    }

    fn set_qos(&self, flags: &str) -> Result<()> {
        let words: Vec<&str> =
            ["volume", "qos", VOLUME].into_iter().chain(flags.split(' ')).collect();
        self.cluster.cli(0, &words).map(drop)
    }

    /// Waits until every log is prepared and applied, so that the next round starts on quiet disks.
    fn wait_for_logs(&self) -> Result<()> {
        let is_applied = |it: &serde_json::Value| it["applied_lsn"] == it["commit_lsn"];
        let are_applied =
            |all: &serde_json::Value| all.as_array().into_iter().flatten().all(is_applied);
        self.cluster.wait(0, &["volume", "list"], WAIT_MAX, "applied logs", are_applied)?;
        let is_prepared = |all: &serde_json::Value| !all.to_string().contains("new log");
        self.cluster.wait(0, &["disk", "list"], WAIT_MAX, "prepared logs", is_prepared).map(drop)
    }
}
