//! What snapshots and clones cost, compared with the same load without them.

use super::{Options, Scenario, Table, both, timed};
use crate::fio::{Fio, Job, Length};
use crate::nodes::Nodes;
use crate::postgres::Database;
use crate::sampling::{usage, wait};
use holdfast_api::types::{CreateVolume, VolumeSource};
use holdfast_tests::Result;
use holdfast_tests::cluster::VOLUME;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "snapshots",
    about: "Measure what snapshots and clones cost; the row pgbench needs root",
    options: "rows=create,first-writes,delete,clone,pgbench,reads,restart,unshared-writes \
              seconds=5 area=1GiB volume_mib snapshots deletions snapshot_every=10 keep=10 \
              pgbench_intervals pgbench_scale node_args",
    run,
};

const SIDES: [&str; 2] = ["Without", "With"];
const WRITES: Job = Job::small("randwrite", 32);

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let nodes = &Nodes::filled(dir, 0, options)?;
    options.rounds_of("create").try_for_each(|round| create(nodes, options, round, table))?;
    for round in options.rounds_of("first-writes") {
        let sides = both(round, |with| {
            with.then(|| nodes.snapshot(VOLUME)).transpose()?;
            let figures = writes(nodes, options)?;
            nodes.delete_snapshots().and_then(|()| nodes.settle()).map(|()| figures)
        })?;
        table.compare("First writes, IOPS", &SIDES, &sides.map(|it| it.0));
        table.compare("First writes, bytes per byte", &SIDES, &sides.map(|it| it.1));
    }
    options.rounds_of("delete").try_for_each(|round| delete(nodes, options, round, table))?;
    options.rounds_of("clone").try_for_each(|round| clone(nodes, round, table))?;
    if options.wants("pgbench") {
        pgbench(nodes, options, table)?;
    }
    if ["reads", "restart", "unshared-writes"].iter().any(|row| options.wants(row)) {
        // The snapshots go on a second cluster, so that runs with and without them can alternate.
        many([nodes, &Nodes::filled(dir, 1, options)?], options, table)?;
    }
    Ok(())
}

/// Returns the IOPS of random writes, and each replica's write amplification.
fn writes(nodes: &Nodes, options: &Options) -> Result<(f64, f64)> {
    let (fio, used) = usage(&nodes.processes()?, || {
        let fio = Fio::run(WRITES, &nodes.target(VOLUME, 0)?, Length::Seconds(options.seconds))?;
        nodes.settle().map(|()| fio)
    })?;
    Ok((fio.iops(), used.written_bytes / nodes.cluster.len() as f64 / fio.written_bytes()))
}

fn create(nodes: &Nodes, options: &Options, round: u32, table: &mut Table) -> Result<()> {
    const CREATES: u32 = 3;
    let (pause, mut times) = (options.length() / (CREATES + 1), Vec::new());
    let longest = both(round, |with| {
        let (fio, ()) = nodes.under_load(VOLUME, 0, WRITES, || {
            for _ in 0..CREATES {
                sleep(pause);
                times.extend(with.then(|| timed(|| nodes.snapshot(VOLUME))).transpose()?);
            }
            sleep(pause);
            Ok(())
        })?;
        nodes.delete_snapshots().and_then(|()| nodes.settle()).map(|()| fio.longest_ms())
    })?;
    table.compare("Longest write during creations, ms", &SIDES, &longest);
    times.iter().for_each(|(_, ms)| table.record("Creation under load, ms", SIDES[1], *ms));
    Ok(())
}

fn delete(nodes: &Nodes, options: &Options, round: u32, table: &mut Table) -> Result<()> {
    /// The load is light, because a saturated queue would hide the latency that a deletion adds.
    const LOAD: Job = Job::small("randrw", 4);
    /// The blocks that are written between two snapshots.
    const CHANGES: u32 = 64;
    for _ in 0..options.deletions {
        nodes.snapshot(VOLUME)?;
        nodes.scatter(VOLUME, 0, CHANGES)?;
    }
    // Rewriting the volume unshares its slots, so that neither measurement includes copy-on-write.
    nodes.fill(VOLUME)?;
    let sides = both(round, |deletes| {
        let (fio, ((), ms)) = nodes.under_load(VOLUME, 0, LOAD, || match deletes {
            true => timed(|| nodes.delete_snapshots()),
            false => Ok((sleep(options.length()), f64::NAN)),
        })?;
        nodes.settle().map(|()| (fio.latency_us("mixed", 99.0), ms))
    })?;
    table.compare("p99 during deletions, µs", &SIDES, &sides.map(|it| it.0));
    table.record("Deletions until reclaimed, ms", SIDES[1], sides[1].1);
    Ok(())
}

fn clone(nodes: &Nodes, round: u32, table: &mut Table) -> Result<()> {
    // Deleting a volume takes a moment, so no name is used twice.
    let large = format!("large-{round}");
    nodes.create(&large, 16 << 40, 0, &[])?;
    nodes.scatter(&large, 0, 1024)?;
    for (volume, row) in [(VOLUME, "Clone, ms"), (&large, "Clone of a sparse 16 TiB, ms")] {
        let id = nodes.snapshot(volume)?;
        nodes.settle()?;
        let (name, source) = (format!("clone-{id}"), Some(VolumeSource::Snapshot(id)));
        let create = CreateVolume { name, source, ..CreateVolume::default() };
        table.record(row, SIDES[1], timed(|| nodes.call(nodes.api.create_volume(&create)))?.1);
        nodes.call(nodes.api.delete_volume(&create.name))?;
    }
    nodes.delete_snapshots()?;
    nodes.remove(&large).and_then(|()| nodes.settle())
}

fn pgbench(nodes: &Nodes, options: &Options, table: &mut Table) -> Result<()> {
    /// Before each run, pgbench warms up for this long, and the snapshots to keep are taken.
    const WARM_UP: Duration = Duration::from_secs(2);
    let database = Database::start(nodes, options.pgbench_scale)?;
    let every = Duration::from_secs(options.snapshot_every.into());
    for round in 0..options.rounds {
        let rates = both(round, |with| {
            let run = |every: Duration, intervals| {
                let times = (0..intervals).filter(|_| with).map(|interval| every * interval);
                let snapshots = || nodes.snapshot_at(&database.volume, times, options.keep);
                database.pgbench(every * intervals, snapshots)
            };
            run(WARM_UP / options.keep, options.keep)?;
            database.checkpoint()?;
            let tps = run(every, options.pgbench_intervals)?;
            nodes.delete_snapshots().map(|()| tps)
        })?;
        table.compare("pgbench, TPS", &SIDES, &rates);
    }
    database.remove()
}

/// Sends both clusters the same writes. The second cluster also takes a snapshot after every few
/// writes.
fn many(clusters: [&Nodes; 2], options: &Options, table: &mut Table) -> Result<()> {
    const CHANGES: u32 = 4;
    const RESTARTED: usize = 2;
    let side = |with: bool| clusters[usize::from(with)];
    side(false).fill(VOLUME)?;
    for _ in 0..options.snapshots {
        both(0, |with| side(with).scatter(VOLUME, 0, CHANGES))?;
        side(true).snapshot(VOLUME)?;
    }
    both(0, |with| side(with).settle())?;
    for round in options.rounds_of("reads") {
        let (job, length) = (Job::small("randread", 32), Length::Seconds(options.seconds));
        let sides = both(round, |with| Fio::run(job, &side(with).target(VOLUME, 0)?, length))?;
        table.compare("4k-randread-qd32, IOPS", &SIDES, &sides.map(|it| it.iops()));
    }
    for round in options.rounds_of("restart") {
        let sides = both(round, |with| {
            let cluster = &side(with).cluster;
            cluster.stop(RESTARTED)?;
            let ((), ms) = timed(|| {
                cluster.start(RESTARTED)?;
                wait("a ready node", || Ok(cluster.log(RESTARTED).contains("ready node")))
            })?;
            cluster.wait_healthy(0)?;
            side(with).settle()?;
            Ok((ms, side(with).peak_mib(RESTARTED)?))
        })?;
        table.compare("Restart, ms", &SIDES, &sides.map(|it| it.0));
        table.compare("Peak memory, MiB", &SIDES, &sides.map(|it| it.1));
    }
    for round in options.rounds_of("unshared-writes") {
        both(0, |with| if round == 0 { side(with).fill(VOLUME) } else { Ok(()) })?;
        let sides = both(round, |with| writes(side(with), options))?;
        table.compare("Unshared writes, IOPS", &SIDES, &sides.map(|it| it.0));
        table.compare("Unshared writes, bytes per byte", &SIDES, &sides.map(|it| it.1));
    }
    Ok(())
}
