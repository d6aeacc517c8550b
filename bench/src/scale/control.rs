//! The control plane's CPU time: per operation as volumes are added, and at idle as nodes are added.

use super::Sizes;
use super::idle::{self, REST, VOLUME_SIZE};
use crate::outcome::{Fact, ScaleOutcome};
use crate::sampling::Process;
use holdfast_tests::Result;
use holdfast_tests::cluster::Cluster;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

/// The limit for an operation's cost beside many volumes, relative to its cost beside few.
const OPERATION_RATIO_BELOW: f64 = 1.5;
/// The limit for a node's idle CPU in the large cluster, relative to the small one.
const IDLE_RATIO_BELOW: f64 = 2.0;
/// The volumes that are created, attached and read for one measurement.
const SAMPLES: u32 = 50;
/// How often the samples are created and deleted. With many volumes, periodic work comes in rare
/// bursts, which would distort a single round.
const ROUNDS: u32 = 5;
/// Each operation, and how often it runs for each volume. CPU time is counted in ticks of 10 ms, so
/// the cheap one needs more runs.
const OPERATIONS: [(&str, u32); 3] = [("create", 1), ("attach", 1), ("get", 10)];

/// The CPU time of all nodes together for one operation, in milliseconds.
#[derive(Clone, Copy, Default)]
struct OperationCost {
    total_ms: f64,
    /// Without the time that the nodes would have used at idle meanwhile.
    net_ms: f64,
}

pub(super) fn measure(
    dir: &Path,
    sizes: &Sizes,
    say: &mut dyn FnMut(String),
    outcome: &mut ScaleOutcome,
) -> Result<()> {
    let mut fact = |title: String, value, unit: &str, below| {
        outcome.facts.push(Fact { title, value, unit: unit.to_owned(), below });
    };

    let [few, many] = sizes.volumes;
    let cluster = idle::start(&dir.join("volumes"), 3)?;
    say(format!("operations beside {few} volumes"));
    idle::make(&cluster, 0, few)?;
    let beside_few = operation_costs(&cluster, few, sizes.idle)?;
    say(format!("operations beside {many} volumes"));
    idle::make(&cluster, few, many)?;
    let beside_many = operation_costs(&cluster, many, sizes.idle)?;
    drop(cluster);
    for (((name, _), small), large) in OPERATIONS.into_iter().zip(beside_few).zip(beside_many) {
        for (volumes, cost) in [(few, small), (many, large)] {
            fact(format!("{name} beside {volumes} volumes"), cost.net_ms, "ms of CPU", None);
        }
        let title = format!("{name}, {many} volumes against {few}");
        fact(title.clone(), large.net_ms / small.net_ms, "ratio", Some(OPERATION_RATIO_BELOW));
        fact(format!("{title}, with idle CPU"), large.total_ms / small.total_ms, "ratio", None);
    }

    let mut percents = Vec::new();
    for nodes in sizes.nodes {
        say(format!("{nodes} idle nodes"));
        // The files of the previous cluster only take space.
        let _ = fs::remove_dir_all(dir);
        let cluster = idle::start(&dir.join("nodes"), nodes)?;
        idle::make(&cluster, 0, nodes as u32)?;
        let percent = idle_cores(&cluster, sizes.idle)? * 100.0 / nodes as f64;
        fact(format!("idle CPU per node, {nodes} nodes"), percent, "% of a core", None);
        percents.push(percent);
    }
    let [small, large] = sizes.nodes;
    let title = format!("idle CPU per node, {large} nodes against {small}");
    fact(title, percents[1] / percents[0], "ratio", Some(IDLE_RATIO_BELOW));
    Ok(())
}

/// Runs each of [`OPERATIONS`] on new volumes, whose numbers start at `first`.
fn operation_costs(cluster: &Cluster, first: u32, idle: Duration) -> Result<[OperationCost; 3]> {
    let idle_cores = idle_cores(cluster, idle)?;
    let mut costs = [OperationCost::default(); 3];
    for _ in 0..ROUNDS {
        for ((operation, runs), cost) in OPERATIONS.into_iter().zip(&mut costs) {
            let (before, began) = (cpu(cluster)?, Instant::now());
            (0..runs).try_for_each(|_| run_on_samples(cluster, first, operation))?;
            let each_ms =
                |time: Duration| time.as_secs_f64() * 1e3 / f64::from(ROUNDS * runs * SAMPLES);
            let total_ms = each_ms(cpu(cluster)? - before);
            cost.total_ms += total_ms;
            cost.net_ms += total_ms - each_ms(began.elapsed()) * idle_cores;
        }
        run_on_samples(cluster, first, "detach")?;
        run_on_samples(cluster, first, "delete")?;
        thread::sleep(REST);
    }
    Ok(costs)
}

fn run_on_samples(cluster: &Cluster, first: u32, operation: &str) -> Result<()> {
    for volume in first..first + SAMPLES {
        let (name, at) = (idle::name(volume), volume as usize % cluster.len());
        let args: &[&str] = match operation {
            "create" => &["volume", "create", &name, "--size", VOLUME_SIZE],
            "attach" => &["volume", "attach", &name, "--node", cluster.name(at)],
            "get" => &["volume", "show", &name],
            other => &["volume", other, &name],
        };
        cluster.cli(at, args)?;
    }
    Ok(())
}

/// The cores that all nodes together use while nobody sends a request.
fn idle_cores(cluster: &Cluster, period: Duration) -> Result<f64> {
    thread::sleep(REST);
    let (before, began) = (cpu(cluster)?, Instant::now());
    thread::sleep(period);
    Ok((cpu(cluster)? - before).div_duration_f64(began.elapsed()))
}

fn cpu(cluster: &Cluster) -> Result<Duration> {
    cluster.pids()?.into_iter().map(|id| Ok(Process::new("node", id).sample()?.cpu)).sum()
}
