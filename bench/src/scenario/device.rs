//! What applications get from a block device.

use super::{Options, Scenario, Table, both};
use crate::fio::{Fio, FioTarget, Job, Length};
use crate::nodes::{Nodes, SMALL_LOG_MIB, setup};
use crate::postgres::{COSTS, Database, LocalDatabase, Postgres};
use crate::subject::volume_name;
use holdfast_tests::Result;
use holdfast_tests::device::Device;
use std::path::Path;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "device",
    about: "Compare a device with libnbd for reads, and with the local disk for pgbench; needs root",
    options: "rows=reads,pgbench seconds=3 area=128MiB pgbench_scale=10 node_args",
    run,
};

const SIDES: [&str; 2] = ["Baseline", "Device"];
/// An idle replica starts to apply its log after this long. The benchmark waits for that, so that
/// the apply pass does not slow the local disk's run.
const IDLE: Duration = Duration::from_secs(2);

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let nodes = Nodes::start(dir, setup(SMALL_LOG_MIB, &options.node_args), None)?;
    if options.wants("reads") {
        let (volume, bytes) = (volume_name(0), options.area.as_u64());
        nodes.cluster.cli(0, &["volume", "create", &volume, "--size", &bytes.to_string()])?;
        let device = Device::attach(&nodes.cluster, 0, &volume, &[])?;
        nodes.fill(&volume)?;
        let targets = [nodes.target(&volume, 0)?, [FioTarget::direct(&device.path(), bytes)]];
        let (job, length) = (Job::small("randread", 1), Length::Seconds(options.seconds));
        for round in 0..options.rounds {
            let sides = both(round, |side| Fio::run(job, &targets[usize::from(side)], length))?;
            table.compare("4k-randread-qd1, IOPS", &SIDES, &sides.map(|it| it.iops()));
        }
    }
    if options.wants("pgbench") {
        let local = LocalDatabase::start(&dir.join("local"), options.pgbench_scale)?;
        let database = Database::start(&nodes, options.pgbench_scale)?;
        let settle = |is_device: bool| {
            if is_device { &database.server } else { &local.server }.checkpoint()?;
            std::thread::sleep(if is_device && !options.smoke { IDLE } else { Duration::ZERO });
            nodes.settle()
        };
        both(0, settle)?;
        for (clients, row) in [(1, "pgbench, 1 client"), (8, "pgbench, 8 clients")] {
            for round in 0..options.rounds {
                let [baseline, device] = both(round, |is_device| {
                    let server = if is_device { &database.server } else { &local.server };
                    let run = PgbenchRun::measure(server, clients, options.length())?;
                    settle(is_device).map(|()| run)
                })?;
                table.compare(&format!("{row}, TPS"), &SIDES, &[baseline.tps, device.tps]);
                for (at, cost) in COSTS.iter().enumerate() {
                    let costs = [baseline.costs[at], device.costs[at]];
                    table.compare(&format!("{row}, {cost} per transaction"), &SIDES, &costs);
                }
            }
        }
    }
    Ok(())
}

struct PgbenchRun {
    tps: f64,
    /// The [`COSTS`] of the mean transaction.
    costs: [f64; COSTS.len()],
}

impl PgbenchRun {
    fn measure(server: &Postgres, clients: u32, length: Duration) -> Result<Self> {
        let before = server.costs()?;
        let tps = server.pgbench(clients, length, || Ok(()))?;
        let (after, transactions) = (server.costs()?, tps * length.as_secs().max(1) as f64);
        Ok(Self { tps, costs: std::array::from_fn(|at| (after[at] - before[at]) / transactions) })
    }
}
