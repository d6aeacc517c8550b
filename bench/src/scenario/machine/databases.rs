//! Databases on a volume, beside the same on one bare disk.
//!
//! The sides do not alternate, because the nodes would empty their logs in each pause.

use super::disks::Disks;
use super::{ROUND_LENGTHS, SIDES, WARM_UP_LENGTHS};
use crate::busy::CpuTicks;
use crate::install::MARIADB;
use crate::mariadb::MariaDb;
use crate::postgres::{Database, LocalDatabase, Postgres};
use crate::scenario::{Options, Table};
use crate::subject::volume_name;
use holdfast_tests::cgroup::Cgroup;
use holdfast_tests::device::Device;
use holdfast_tests::{Error, Result};
use std::path::Path;
use std::time::Duration;

/// A quarter of the data in each unit of pgbench's scale.
const MEMORY_PER_SCALE_BYTES: u64 = (15 << 20) / 4;
/// The server's processes need this much, however small the database is.
const MEMORY_BYTES_MIN: u64 = 192 << 20;
const MARIADB_VOLUME: &str = "8GiB";

/// The label of a row, and its number of clients.
type Load = (&'static str, u32);

/// One round of a load on one side.
struct Run {
    row: &'static str,
    tps: f64,
    busy_percent: f64,
}

pub(super) fn pgbench_in_memory(options: &Options, disks: &Disks, table: &mut Table) -> Result<()> {
    let loads = [("pgbench in memory, 1 client, TPS", 1), ("pgbench in memory, 8 clients, TPS", 8)];
    pgbench(options, disks, &loads, None, table)
}

pub(super) fn pgbench_on_disk(options: &Options, disks: &Disks, table: &mut Table) -> Result<()> {
    let bytes = (u64::from(options.pgbench_scale) * MEMORY_PER_SCALE_BYTES).max(MEMORY_BYTES_MIN);
    pgbench(options, disks, &[("pgbench, 16 clients, TPS", 16)], Some(bytes), table)
}

fn pgbench(
    options: &Options,
    disks: &Disks,
    loads: &[Load],
    memory_bytes: Option<u64>,
    table: &mut Table,
) -> Result<()> {
    let (_mounted, dir) = disks.mount_bare()?;
    let groups = [Cgroup::new()?, Cgroup::new()?];
    let local = LocalDatabase::start(&dir, options.pgbench_scale)?;
    let database = Database::start(&disks.nodes, options.pgbench_scale)?;
    let side = |server: &Postgres, group| {
        memory_bytes.map_or_else(|| server.checkpoint(), |bytes| server.confine(group, bytes))?;
        rounds(options, loads, |clients, length| server.pgbench(clients, length, || Ok(())))
    };
    let baseline = side(&local.server, &groups[0])?;
    drop(local);
    record(&baseline, &side(&database.server, &groups[1])?, table);
    Ok(())
}

/// The volume keeps pages whole, so only the bare disk needs the doublewrite buffer.
pub(super) fn mariadb(options: &Options, disks: &Disks, table: &mut Table) -> Result<()> {
    MARIADB.ensure(!options.no_install)?;
    let side = |dir: &Path, has_doublewrite| {
        let server = MariaDb::start(dir, options.sysbench_rows, has_doublewrite)?;
        let loads = [("MariaDB, 16 clients, TPS", 16)];
        rounds(options, &loads, |clients, length| server.sysbench(clients, length))
    };
    let (_mounted, dir) = disks.mount_bare()?;
    let baseline = side(&dir, true)?;
    let (cluster, volume) = (&disks.nodes.cluster, volume_name(0));
    cluster.cli(0, &["volume", "create", &volume, "--size", MARIADB_VOLUME])?;
    let mount = tempfile::tempdir().map_err(Error::io("make a mount point"))?;
    let flags = ["--atomic-pages", "--mount", &mount.path().display().to_string()];
    let _device = Device::attach(cluster, 0, &volume, &flags)?;
    record(&baseline, &side(&mount.path().join("database"), false)?, table);
    Ok(())
}

/// Warms a server up with the heaviest load, and runs its rounds without a pause.
fn rounds(
    options: &Options,
    loads: &[Load],
    tps: impl Fn(u32, Duration) -> Result<f64>,
) -> Result<Vec<Run>> {
    let clients_max = loads.iter().map(|(_, clients)| *clients).max().unwrap_or(1);
    tps(clients_max, WARM_UP_LENGTHS * options.length())?;
    let run = |&(row, clients): &Load| {
        let (cpus, tps) = (CpuTicks::now(), tps(clients, ROUND_LENGTHS * options.length())?);
        let busy_percent = cpus.end_load();
        eprintln!("{row}: {tps:.0}, with the CPUs {busy_percent:.0}% busy");
        Ok(Run { row, tps, busy_percent })
    };
    (0..options.rounds).flat_map(|_| loads).map(run).collect()
}

fn record(baseline: &[Run], holdfast: &[Run], table: &mut Table) {
    for (bare, ours) in baseline.iter().zip(holdfast) {
        table.set_busy(bare.busy_percent.max(ours.busy_percent));
        table.compare(ours.row, &SIDES, &[bare.tps, ours.tps]);
    }
}
