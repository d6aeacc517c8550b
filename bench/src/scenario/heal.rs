//! Measures rebuilds: their rate against a raw copy, their effect on a client's latency, and the
//! time from a node's loss until the volume is healthy.

use super::{Options, Scenario, Table, in_parallel, timed};
use crate::fio::{Fio, Job, Length};
use crate::nodes::{LOG_MIB, Nodes, count, setup};
use crate::sampling::wait;
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::{Error, Result, command, tools};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "heal",
    about: "Measure rebuilds, their effect on a client, and the time to restore redundancy",
    options: "rounds=5 seconds=3 area=2GiB gib losses node_args",
    run,
};

const SIDES: [&str; 2] = ["Baseline", "Rebuild"];
/// Node flags that shorten the replacement delay from ten minutes, and disable automatic
/// rebalancing.
const SETTINGS: [&str; 4] = ["--replace-after", "10s", "--rebalance", "asked"];
/// A pause that lets deleted data's space return to the file system.
const RECLAIM: Duration = Duration::from_secs(3);
/// The requests of 1 MiB that the raw copy has in flight.
const RAW_DEPTH: u32 = 4;
const CLIENT: Job = Job::small("randrw", 1);

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let setup = Setup { nodes: 4, ..setup(LOG_MIB, &options.node_args).with(SETTINGS) };
    let (nodes, mib) = (&Nodes::start(dir, setup, None)?, options.area.as_u64() >> 20);
    nodes.create(VOLUME, mib << 20, 0, &[])?;
    shell(dir, &format!("dd if=/dev/urandom of=bytes bs=1M count={mib} conv=fsync"))?;
    tools::succeed(&mut command!("nbdcopy", dir.join("bytes"), nodes.uri(VOLUME, 0)))?;
    for _ in 0..options.rounds {
        let raw_ms = raw_copy(dir, mib)?;
        drop_replica(nodes, dir)?;
        let idle_ms = rebuild(nodes)?;
        // The volume has two voting replicas in both client measurements.
        drop_replica(nodes, dir)?;
        let alone = Fio::run(CLIENT, &nodes.target(VOLUME, 0)?, Length::Seconds(options.seconds))?;
        nodes.settle()?;
        let (beside, busy_ms) = nodes.under_load(VOLUME, 0, CLIENT, || rebuild(nodes))?;
        let rates = [raw_ms, idle_ms, busy_ms].map(|ms| mib as f64 * 1e3 / ms);
        table.compare("Idle, against dd, MiB/s", &SIDES, &rates[..2]);
        table.compare("Beside a client, against idle, MiB/s", &SIDES, &rates[1..]);
        table.compare("Client, IOPS", &SIDES, &[alone.iops(), beside.iops()]);
        for kind in ["read", "write"] {
            let p99 = [&alone, &beside].map(|it| it.latency_us(kind, 99.0));
            table.compare(&format!("Client, {kind} p99 µs"), &SIDES, &p99);
        }
        nodes.settle()?;
    }
    (0..options.losses).try_for_each(|_| loss(nodes, table))
}

/// Kills a node that has a replica, times the repair, and restarts the node.
fn loss(nodes: &Nodes, table: &mut Table) -> Result<()> {
    let lost = nodes.cluster.holders(0)?.into_iter().find(|node| *node != 0);
    let lost = lost.ok_or_else(|| Error::Server("no replica on another node".to_owned()))?;
    let began = Instant::now();
    nodes.cluster.kill(lost)?;
    let mut until = |row, done: fn(&Value) -> bool| {
        // The API may fail while the metadata group elects a leader.
        wait(row, || Ok(nodes.show(VOLUME).is_ok_and(|volume| done(&volume))))
            .map(|()| table.record(row, SIDES[1], began.elapsed().as_secs_f64()))
    };
    until("Loss detected, s", |it| it["health"]["state"] != "healthy")?;
    until("Replica removed, s", |it| count(it, |replica| replica["voter"] == true) == 2)?;
    until("Rebuild started, s", |it| {
        count(it, |_| true) == 4 || it["health"]["state"] == "healthy"
    })?;
    until("Volume healthy, s", |it| it["health"]["state"] == "healthy")?;
    wait_healthy(nodes, 3)?;
    nodes.cluster.start(lost)?;
    nodes.cluster.wait_formed().map(|()| std::thread::sleep(RECLAIM))
}

/// Adds a third replica, and returns the milliseconds from its creation until it is in sync.
pub(super) fn rebuild(nodes: &Nodes) -> Result<f64> {
    nodes.cluster.cli(0, &["volume", "replicas", VOLUME, "3"])?;
    wait("a new replica", || Ok(count(&nodes.show(VOLUME)?, |_| true) == 3))?;
    Ok(timed(|| wait_healthy(nodes, 3))?.1)
}

/// Reduces the volume to two replicas. It then waits until disk usage is stable, because reclaiming
/// space slows all other I/O.
fn drop_replica(nodes: &Nodes, dir: &Path) -> Result<()> {
    nodes.cluster.cli(0, &["volume", "replicas", VOLUME, "2"])?;
    wait_healthy(nodes, 2)?;
    nodes.settle()?;
    // du fails if a file is deleted while it runs.
    let used = || shell(dir, "du -s -B16M .").ok();
    wait("stable disk usage", || {
        let before = used();
        std::thread::sleep(RECLAIM);
        Ok(before == used())
    })?;
    shell(dir, "sync -f .").map(drop)
}

/// Copies the data to new files, and returns the milliseconds until they are flushed.
fn raw_copy(dir: &Path, mib: u64) -> Result<f64> {
    let copy = |part: u32| {
        let each = mib / u64::from(RAW_DEPTH);
        let (skip, how) = (u64::from(part) * each, "bs=1M iflag=direct oflag=direct conv=fsync");
        shell(dir, &format!("dd if=bytes of=copy{part} skip={skip} count={each} {how}")).map(drop)
    };
    let ((), ms) = timed(|| in_parallel(RAW_DEPTH, copy))?;
    shell(dir, "rm copy?").map(|_| ms)
}

fn shell(dir: &Path, line: &str) -> Result<String> {
    tools::succeed(command!("sh", "-c", line).current_dir(dir))
}

pub(super) fn wait_healthy(nodes: &Nodes, replicas: usize) -> Result<()> {
    wait("a healthy volume", || {
        let volume = nodes.show(VOLUME)?;
        Ok(volume["health"]["state"] == "healthy" && count(&volume, |_| true) == replicas)
    })
}
