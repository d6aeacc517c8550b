//! How cost grows with the number of volumes and nodes, and with a volume's size and contents.

mod fill;
mod idle;
mod large;
mod sparse;

use super::{Options, Scenario, Table};
use crate::fio::{Fio, Job, Length};
use crate::nodes::{Nodes, setup};
use holdfast_tests::cluster::Setup;
use holdfast_tests::{Error, Result};
use std::path::Path;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "scale",
    about: "Measure how cost grows with the number, size and contents of volumes",
    options: "seconds=10 area control_plane large_volume volumes nodes idle_volumes mapped_gib \
              out=target/bench/scale",
    run,
};

const RESULT: &str = "Result";
/// A small log is formatted quickly. Only `--large-volume` runs with the default log.
const LOG_MIB: u64 = 64;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    if options.control_plane {
        return idle::control_plane(options, dir, table);
    }
    if !options.large_volume.is_empty() {
        return large::operations(options, dir, table);
    }
    for part in [idle::volumes, large::first_reads, active_volumes] {
        with_nodes(dir, 3, &[], |nodes| part(nodes, options, table))?;
    }
    Ok(())
}

/// Runs `work` on a new cluster, whose files are deleted afterwards.
fn with_nodes<T>(
    dir: &Path,
    nodes: usize,
    args: &[&str],
    work: impl FnOnce(&Nodes) -> Result<T>,
) -> Result<T> {
    let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a data directory"))?;
    work(&Nodes::start(dir.path(), Setup { nodes, ..setup(LOG_MIB, &[]).with(args) }, None)?)
}

fn active_volumes(nodes: &Nodes, options: &Options, table: &mut Table) -> Result<()> {
    let mut volumes = Vec::new();
    for name in (0..8).map(|number| format!("active{number}")) {
        nodes.create(&name, options.area.as_u64(), 0, &[])?;
        volumes.extend(nodes.target(&name, 0)?);
    }
    Fio::run(Job::large("write"), &volumes, Length::Once)?;
    for rw in ["randread", "randwrite"] {
        for count in [1, 2, 4, 8] {
            nodes.settle()?;
            let length = Length::Seconds(options.seconds);
            let iops = Fio::run(Job::small(rw, 8), &volumes[..count], length)?.iops();
            table.record(&format!("4k-{rw}-qd8-{count}vol, IOPS"), RESULT, iops);
        }
    }
    Ok(())
}
