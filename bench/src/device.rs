//! What applications get from a block device. Each row compares the device with a baseline. The two
//! take turns to go first, and a ratio is the median of the rounds' ratios.

use crate::figures::fio::{self, JobLength};
use crate::heal::{Round, summary};
use crate::job;
use crate::outcome::Job;
use crate::postgres::{Database, LocalDatabase};
use crate::rig::{Rig, both};
use crate::subject::FioTarget;
use clap::{Args, ValueEnum, value_parser};
use holdfast_tests::Result;
use holdfast_tests::device::Device;
use std::path::Path;
use std::time::Duration;

/// The rig's own volume, which no row uses.
const UNUSED_VOLUME_MIB: u64 = 16;
/// The size of the volume that is read.
const READ_BYTES: u64 = 128 << 20;
/// The numbers of pgbench's clients.
const CLIENTS: [u32; 2] = [1, 8];

/// A measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Row {
    /// 4k random reads at depth 1, against libnbd
    Reads,
    /// pgbench with 1 client and with 8, against the local disk; needs PostgreSQL
    Pgbench,
}

/// What to measure.
#[derive(Clone, Debug, Args)]
pub struct DeviceOptions {
    /// Only these rows
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Rounds; figures are their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds of each side in each round
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// pgbench's scale factor; each unit is about 15 MiB
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    pgbench_scale: u32,
    /// Further arguments for every node, after `--`. The default log has 256 MiB
    #[arg(last = true)]
    holdfast_args: Vec<String>,
}

/// Measures the rows with all data in `dir`, and passes each row's report to `print`.
///
/// # Errors
/// The cluster does not start, or a command or a load fails.
pub fn run(dir: &Path, options: &DeviceOptions, print: &mut dyn FnMut(String)) -> Result<()> {
    let length = Duration::from_secs(options.seconds.into());
    let rig = Rig::start(&dir.join("nodes"), 0, UNUSED_VOLUME_MIB, length, &options.holdfast_args)?;
    let is_wanted = |row| options.rows.is_empty() || options.rows.contains(&row);
    if is_wanted(Row::Reads) {
        let rounds = summary(&reads(&rig, options.rounds)?);
        print(format!("4k random reads at depth 1 (target: at least 0.7)\n{rounds}"));
    }
    if is_wanted(Row::Pgbench) {
        let local = LocalDatabase::start(&dir.join("local"), options.pgbench_scale)?;
        let database = Database::start(&rig, options.pgbench_scale)?;
        for clients in CLIENTS {
            let rounds = compare(options.rounds, "transactions/s, local disk", |is_device| {
                let server = if is_device { &database.server } else { &local.server };
                server.checkpoint()?;
                rig.settle()?;
                server.pgbench(clients, length, || Ok(()))
            })?;
            print(format!("pgbench -c {clients} (target: at least 0.7)\n{}", summary(&rounds)));
        }
    }
    Ok(())
}

fn reads(rig: &Rig, rounds: u32) -> Result<Vec<Round>> {
    // Device names are global to the machine.
    let volume = format!("reads-{}", std::process::id());
    rig.cluster.cli(0, &["volume", "create", &volume, "--size", &READ_BYTES.to_string()])?;
    let device = Device::attach(&rig.cluster, 0, &volume, &[])?;
    let libnbd = [FioTarget::nbd(&volume, &rig.cluster.dir(0).join("nbd.sock"))];
    let direct = [FioTarget::direct(&device.path())];
    fio::run(&job::fill(1), &libnbd, READ_BYTES, JobLength::Once)?;
    rig.settle()?;
    let job = Job { rw: "randread".to_owned(), block_bytes: 4096, depth: 1, ..job::fill(1) };
    let length = JobLength::seconds(rig.length.as_secs_f64());
    compare(rounds, "IOPS, libnbd", |is_device| {
        Ok(fio::run(&job, if is_device { &direct } else { &libnbd }, READ_BYTES, length)?.iops)
    })
}

fn compare(
    rounds: u32,
    baseline: &'static str,
    mut rate: impl FnMut(bool) -> Result<f64>,
) -> Result<Vec<Round>> {
    let round = |round| {
        let [base, device] = both(round, &mut rate)?;
        Ok(vec![(baseline, base), ("  device", device), ("ratio", device / base)])
    };
    (0..rounds).map(round).collect()
}
