//! Nodes with default settings on drives so fast that the CPU is the only limit.

use super::{Options, Scenario, Table, both, passes, stripes};
use crate::fio::{Fio, FioTarget, Job, Length};
use crate::nodes::{Nodes, defaults};
use crate::subject::volume_name;
use holdfast_tests::Result;
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::device::Device;
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "fast",
    about: "Measure default nodes on write-through loop devices over tmpfs; needs root",
    options: "rows=fuse,reads,writes,snapshot,stripes seconds=5 area=1GiB logged=2GiB stripes \
              node_args",
    run,
};

const FUSE_VOLUME: &str = "128MiB";
const COLUMN: &str = "Result";
const SIDES: [&str; 2] = ["Baseline", COLUMN];

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let setup = defaults().with(&options.node_args);
    if options.rows.iter().any(|row| row != "stripes") {
        replicated(options, &Nodes::on_fast_drives(&dir.join("three"), setup.clone())?, table)?;
    }
    if options.wants("stripes") {
        let setup = Setup { nodes: 1, ..setup.striped(options.stripes.into()) };
        stripes::costs(options, &Nodes::on_fast_drives(&dir.join("one"), setup)?, &SIDES, table)?;
    }
    Ok(())
}

fn replicated(options: &Options, nodes: &Nodes, table: &mut Table) -> Result<()> {
    if options.wants("fuse") {
        fuse(options, nodes, table)?;
    }
    nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
    nodes.fill(VOLUME)?;
    let (target, length) = (nodes.target(VOLUME, 0)?, Length::Seconds(options.seconds));
    for _ in options.rounds_of("reads") {
        let scan = Fio::run(Job::large("read"), &target, length)?;
        table.record("1m-read-qd8, MB/s", COLUMN, scan.megabytes_per_s());
        let mix = Job { extra: &["--rwmixread=70"], ..Job::small("randrw", 32) };
        table.record("4k-randrw70-qd32, IOPS", COLUMN, Fio::run(mix, &target, length)?.iops());
        nodes.settle()?;
    }
    let bytes = if options.smoke { 0 } else { options.logged.as_u64() };
    for _ in options.rounds_of("writes") {
        let (_, iops) =
            passes::in_steady_state(nodes, 32, || passes::iops(nodes, bytes, || Ok(())))?;
        table.record("Sustained 4k-randwrite-qd32, IOPS", COLUMN, iops);
    }
    for _ in options.rounds_of("snapshot") {
        let snapshot = || nodes.snapshot(VOLUME).map(drop);
        let (_, iops) =
            passes::in_steady_state(nodes, 32, || passes::iops(nodes, bytes, snapshot))?;
        table.record("Sustained 4k-randwrite-qd32 after a snapshot, IOPS", COLUMN, iops);
        nodes.delete_snapshots()?;
        nodes.settle()?;
    }
    Ok(())
}

/// Compares a write and its flush on a FUSE device with the same over NBD.
fn fuse(options: &Options, nodes: &Nodes, table: &mut Table) -> Result<()> {
    let volume = volume_name(0);
    nodes.cluster.cli(0, &["volume", "create", &volume, "--size", FUSE_VOLUME])?;
    let device = Device::attach(&nodes.cluster, 0, &volume, &["--kind", "fuse"])?;
    nodes.fill(&volume)?;
    let [direct] = nodes.target(&volume, 0)?;
    let mut on_device = FioTarget::direct(&device.path(), direct.bytes);
    on_device.fio_args[0] = "--ioengine=psync".to_owned();
    // fio's NBD engine sends a flush only for `fsync`.
    let write = Job::small("randwrite", 1);
    let jobs = [Job { extra: &["--fsync=1"], ..write }, Job { extra: &["--fdatasync=1"], ..write }];
    let targets = [[direct], [on_device]];
    for round in 0..options.rounds {
        let rates = both(round, |side| {
            let side = usize::from(side);
            let figures = Fio::run(jobs[side], &targets[side], Length::Seconds(options.seconds))?;
            nodes.settle().map(|()| figures.iops())
        })?;
        table.compare("FUSE to NBD: write and flush, IOPS", &SIDES, &rates);
    }
    Ok(())
}
