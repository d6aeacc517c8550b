//! Three replicas with default settings on simulated machines, beside one such machine's disk.

mod databases;
mod disks;
mod pages;

use super::{Options, Scenario, Table, passes};
use crate::fio::{Fio, Job, Length};
use crate::nodes::{Nodes, defaults};
use disks::Disks;
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::{Error, Result};
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "machine",
    about: "Compare default nodes on simulated machines with one of their disks; needs root",
    options: "rows=reads,snapshot,writes,pages,pgbench-in-memory,mariadb,pgbench machine latency_us \
              seconds=10 area=4GiB pgbench_scale=70 sysbench_rows no_install node_args",
    run,
};

const SIDES: [&str; 2] = ["One disk", "Holdfast"];
/// After a snapshot, the volume gets one random write for this many of its blocks.
const BLOCKS_PER_WRITE: u64 = 8;
/// The multiple of `--seconds` in which a load fills the caches and the nodes' logs.
const WARM_UP_LENGTHS: u32 = 6;
/// The multiple of `--seconds` that a round of such a load takes.
const ROUND_LENGTHS: u32 = 2;

type Part = fn(&Options, &Disks, &mut Table) -> Result<()>;
/// The values of `--rows` that run on new [`Disks`] each.
const ON_SHARED_CAPS: [(&str, Part); 4] = [
    ("pages", pages::run),
    ("pgbench-in-memory", databases::pgbench_in_memory),
    ("mariadb", databases::mariadb),
    ("pgbench", databases::pgbench_on_disk),
];

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let setup = Setup { machine: Some(options.machine), ..defaults() }.with(&options.node_args);
    if options.rows.iter().any(|row| ON_SHARED_CAPS.iter().all(|(name, _)| row != name)) {
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a directory"))?;
        blocks(options, &Nodes::start(dir.path(), setup.clone(), None)?, table)?;
    }
    for (row, part) in ON_SHARED_CAPS.into_iter().filter(|(row, _)| options.wants(row)) {
        match options.machine.hardware().cap {
            Some(cap) => part(options, &Disks::start(options, dir, setup.clone(), cap)?, table)?,
            None => table.notes.push(format!("`{row}` needs a machine with a capped disk.")),
        }
    }
    Ok(())
}

fn blocks(options: &Options, nodes: &Nodes, table: &mut Table) -> Result<()> {
    let cap = options.machine.hardware().cap;
    let iops_max = cap.map_or(f64::NAN, |it| f64::from(it.iops));
    let megabytes_max = cap.map_or(f64::NAN, |it| f64::from(it.bytes_per_s) / 1e6);
    nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
    nodes.fill(VOLUME)?;
    let target = nodes.target(VOLUME, 0)?;
    let read = |job| Fio::run(job, &target, Length::Seconds(options.seconds));
    let scan = || read(Job::large("read")).map(|it| [megabytes_max, it.megabytes_per_s()]);
    for _ in options.rounds_of("reads") {
        let iops = read(Job::small("randread", 32))?.iops();
        table.compare("4k-randread-qd32, IOPS", &SIDES, &[iops_max, iops]);
        table.compare("1m-read-qd8, MB/s", &SIDES, &scan()?);
    }
    if options.wants("writes") {
        // Each round is one apply pass of the same continuous load.
        let (figures, ()) = passes::in_steady_state(nodes, 256, || {
            for _ in 0..options.rounds {
                let iops = passes::iops(nodes, 0, || Ok(()))?;
                table.compare("Sustained 4k-randwrite-qd256, IOPS", &SIDES, &[iops_max, iops]);
            }
            Ok(())
        })?;
        table.record("Longest write, ms", SIDES[1], figures.longest_ms());
    }
    if options.wants("snapshot") {
        nodes.snapshot(VOLUME)?;
        let writes = options.area.as_u64() / 4096 / BLOCKS_PER_WRITE;
        Fio::run(Job::small("randwrite", 32), &target, Length::Requests(writes))?;
        nodes.settle()?;
        for _ in 0..options.rounds {
            table.compare("1m-read-qd8 after a snapshot, MB/s", &SIDES, &scan()?);
        }
    }
    Ok(())
}
