//! What idle volumes and nodes cost, and how they affect management operations.

use super::{Options, RESULT, Table, with_nodes};
use crate::nodes::Nodes;
use crate::sampling::{Sample, usage, wait};
use crate::scenario::{in_parallel, timed};
use holdfast_tests::Result;
use holdfast_tests::cluster::Cluster;
use std::ops::Range;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

/// The number of threads that create volumes. Each mostly waits for the metadata group.
const THREADS: u32 = 4;
/// The pause before a measurement, which lets the nodes' periodic tasks finish the last attach.
const REST: Duration = Duration::from_secs(5);
/// The volumes that are created, attached and read in each round.
const SAMPLES: u32 = 50;
/// Each operation, and how often it runs for each volume. CPU time is counted in ticks of 10 ms, so
/// the cheap operation needs more runs.
const OPERATIONS: [(&str, u32); 3] = [("create", 1), ("attach", 1), ("show", 10)];

/// Records the highest CPU and memory usage of any node, by the number of attached volumes.
pub(super) fn volumes(nodes: &Nodes, options: &Options, table: &mut Table) -> Result<()> {
    let mut created = 0;
    for &count in [0].iter().chain(&options.idle_volumes) {
        add(&nodes.cluster, std::mem::replace(&mut created, count)..count)?;
        let used = at_rest(nodes, options)?;
        let highest = |of: fn(&Sample) -> f64| used.iter().map(of).fold(0.0, f64::max);
        let percent = highest(|it| it.cpu_s) * 100.0 / options.seconds;
        table.record(&format!("{count} idle volumes, % of a core"), RESULT, percent);
        table.record(&format!("{count} idle volumes, MiB"), RESULT, highest(|it| it.peak_mib));
    }
    Ok(())
}

pub(super) fn control_plane(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    const SIDES: [&str; 2] = ["Small", "Large"];
    let costs = with_nodes(dir, 3, &[], |nodes| {
        let beside = |volumes: Range<u32>| {
            add(&nodes.cluster, volumes.clone())?;
            operation_costs(nodes, options, volumes.end..volumes.end + SAMPLES)
        };
        Ok([beside(0..100)?, beside(100..options.volumes)?])
    })?;
    for (at, (name, _)) in OPERATIONS.iter().enumerate() {
        table.compare(&format!("{name}, CPU ms"), &SIDES, &costs.map(|it| it[at].0 - it[at].1));
        table.compare(&format!("{name}, with idle CPU, ms"), &SIDES, &costs.map(|it| it[at].0));
    }
    let percent = |count: u8| {
        with_nodes(dir, count.into(), &[], |nodes| {
            add(&nodes.cluster, 0..count.into())?;
            Ok(idle_cores(nodes, options)? * 100.0 / f64::from(count))
        })
    };
    table.compare("Idle node, % of a core", &SIDES, &[percent(3)?, percent(options.nodes)?]);
    Ok(())
}

/// Returns the CPU milliseconds of all nodes for each operation, and the part that they would have
/// used at idle. These are means over the rounds, because periodic work comes in rare bursts.
fn operation_costs(nodes: &Nodes, options: &Options, new: Range<u32>) -> Result<[(f64, f64); 3]> {
    let (idle_cores, mut costs) = (idle_cores(nodes, options)?, [(0.0, 0.0); 3]);
    let on_all = |verb| new.clone().try_for_each(|volume| operate(&nodes.cluster, verb, volume));
    for _ in 0..options.rounds {
        for ((verb, runs), cost) in OPERATIONS.into_iter().zip(&mut costs) {
            let work = || timed(|| (0..runs).try_for_each(|_| on_all(verb)));
            let (((), ms), used) = usage(&nodes.processes()?, work)?;
            let count = f64::from(options.rounds * runs * SAMPLES);
            *cost = (cost.0 + used.cpu_s * 1e3 / count, cost.1 + ms * idle_cores / count);
        }
        ["detach", "delete"].into_iter().try_for_each(on_all)?;
        sleep(REST);
    }
    Ok(costs)
}

fn operate(cluster: &Cluster, verb: &str, volume: u32) -> Result<()> {
    let (name, node) = (format!("idle{volume}"), volume as usize % cluster.len());
    let flags: &[&str] = match verb {
        "create" => &["--size", "10GiB"],
        "attach" => &["--node", cluster.name(node)],
        _ => &[],
    };
    cluster.cli(node, &[&["volume", verb, &name], flags].concat()).map(drop)
}

/// Creates these volumes, attaches them to the nodes in turn, and waits until all are served.
fn add(cluster: &Cluster, volumes: Range<u32>) -> Result<()> {
    let add = |it| operate(cluster, "create", it).and_then(|()| operate(cluster, "attach", it));
    in_parallel(THREADS, |thread| {
        (volumes.start + thread..volumes.end).step_by(THREADS as usize).try_for_each(add)
    })?;
    wait("served volumes", || {
        let all = cluster.json(0, &["volume", "list"])?;
        Ok(all.as_array().into_iter().flatten().all(|volume| volume["state"] == "serving"))
    })
}

/// Returns each node's resource usage over an idle period.
fn at_rest(nodes: &Nodes, options: &Options) -> Result<Vec<Sample>> {
    sleep(if options.smoke { Duration::ZERO } else { REST });
    let processes = nodes.processes()?;
    let before = processes.iter().map(|it| it.begin()).collect::<Result<Vec<_>>>()?;
    sleep(options.length());
    processes.iter().zip(before).map(|(process, before)| process.since(before)).collect()
}

fn idle_cores(nodes: &Nodes, options: &Options) -> Result<f64> {
    Ok(at_rest(nodes, options)?.iter().map(|it| it.cpu_s).sum::<f64>() / options.seconds)
}
