//! Three replicas with default settings on simulated machines, beside one such machine's disk.

mod pages;

use super::{Options, Scenario, Table, passes};
use crate::fio::{Fio, Job, Length};
use crate::nodes::{Nodes, defaults};
use crate::postgres::{Database, LocalDatabase, Postgres};
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::machine::{Cap, SharedCapDrive};
use holdfast_tests::small_disk::Mounted;
use holdfast_tests::{Error, Result, command, tools};
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "machine",
    about: "Compare default nodes on simulated machines with one of their disks; needs root",
    options: "rows=reads,snapshot,writes,pages,pgbench machine seconds=10 area=4GiB pgbench_scale=70 \
              node_args",
    run,
};

const SIDES: [&str; 2] = ["One disk", "Holdfast"];
/// After a snapshot, the volume gets one random write for this many of its blocks.
const BLOCKS_PER_WRITE: u64 = 8;
const CLIENTS: u32 = 16;
/// The multiple of `--seconds` in which pgbench fills the caches and the nodes' logs.
const WARM_UP_LENGTHS: u32 = 6;
/// The multiple of `--seconds` that a round of pgbench takes.
const ROUND_LENGTHS: u32 = 2;
/// A quarter of the data in each unit of pgbench's scale.
const MEMORY_PER_SCALE_BYTES: u64 = (15 << 20) / 4;
/// The server's processes need this much, however small the database is.
const MEMORY_BYTES_MIN: u64 = 192 << 20;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let setup = Setup { machine: Some(options.machine), ..defaults() }.with(&options.node_args);
    if options.rows.iter().any(|row| row != "pgbench" && row != "pages") {
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a directory"))?;
        blocks(options, &Nodes::start(dir.path(), setup.clone(), None)?, table)?;
    }
    for row in ["pages", "pgbench"].into_iter().filter(|row| options.wants(row)) {
        match (row, options.machine.hardware().cap) {
            ("pages", Some(cap)) => pages::run(options, dir, setup.clone(), cap, table)?,
            (_, Some(cap)) => pgbench(options, dir, setup.clone(), cap, table)?,
            (_, None) => table.notes.push(format!("`{row}` needs a machine with a capped disk.")),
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

/// The load mixes reads and writes, so the disks of both sides cap their sum.
fn pgbench(options: &Options, dir: &Path, setup: Setup, cap: Cap, table: &mut Table) -> Result<()> {
    let drive = |name| SharedCapDrive::new(dir, name, options.machine.hardware().drive_bytes, cap);
    let (alone, drives) = (drive("alone")?, [drive("a")?, drive("b")?, drive("c")?]);
    let nodes = Nodes::on_drives(dir, setup, drives.iter().map(|it| it.device.path()))?;
    // A lazy initialisation would use the disk during the measurement. Few inodes keep it short.
    let eager = "nodiscard,lazy_itable_init=0,lazy_journal_init=0";
    tools::succeed(&mut command!(
        "mkfs.ext4",
        "-q",
        "-T",
        "largefile",
        "-E",
        eager,
        alone.device.path()
    ))?;
    let _mounted = Mounted::new(alone.device.path(), &dir.join("local"))?;
    let groups = [Cgroup::new()?, Cgroup::new()?];
    let local = LocalDatabase::start(&dir.join("local/postgres"), options.pgbench_scale)?;
    let database = Database::start(&nodes, options.pgbench_scale)?;
    let servers = [&local.server, &database.server];
    let bytes = (u64::from(options.pgbench_scale) * MEMORY_PER_SCALE_BYTES).max(MEMORY_BYTES_MIN);
    servers.iter().zip(&groups).try_for_each(|(server, group)| server.confine(group, bytes))?;
    // The sides do not alternate, because the nodes would empty their logs in each pause.
    let rates = |server: &Postgres| -> Result<Vec<f64>> {
        let run = |lengths: u32| server.pgbench(CLIENTS, lengths * options.length(), || Ok(()));
        run(WARM_UP_LENGTHS)?;
        (0..options.rounds).map(|_| run(ROUND_LENGTHS)).collect()
    };
    let baseline = rates(&local.server)?;
    local.server.checkpoint()?;
    for (one_disk, holdfast) in baseline.into_iter().zip(rates(&database.server)?) {
        table.compare("pgbench, 16 clients, TPS", &SIDES, &[one_disk, holdfast]);
    }
    Ok(())
}
