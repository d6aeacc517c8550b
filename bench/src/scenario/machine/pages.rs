//! Writes of database pages, on disks whose reads and writes share one cap.

use super::{ROUND_LENGTHS, SIDES, WARM_UP_LENGTHS};
use crate::fio::{Fio, Job, Length};
use crate::nodes::Nodes;
use crate::scenario::{Options, Table};
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::machine::{Cap, SharedCapDrive};
use holdfast_tests::{Error, Result};
use std::{path::Path, time::Instant};

/// The size of each disk. Its default log has 512 MiB, which the warm-up fills several times.
const DRIVE_BYTES: u64 = 16 << 30;
const DEPTH: u32 = 16;
/// The writes that the pass beside the light writer applies, for each of its seconds.
const BACKLOG_PER_SECOND: f64 = 4000.0;

pub(super) fn run(
    options: &Options,
    dir: &Path,
    setup: Setup,
    cap: Cap,
    table: &mut Table,
) -> Result<()> {
    let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a directory"))?;
    let drive = |name| SharedCapDrive::new(dir.path(), name, DRIVE_BYTES, cap);
    let drives = [drive("a")?, drive("b")?, drive("c")?];
    let nodes = Nodes::on_drives(dir.path(), setup, drives.iter().map(|it| it.device.path()))?;
    nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
    nodes.fill(VOLUME)?;
    for block_kib in [16, 32] {
        let job = Job { block_kib, ..Job::small("randwrite", DEPTH) };
        let iops_max = f64::from(cap.iops.min(cap.bytes_per_s / (block_kib << 10) as u32));
        let writes = || nodes.call(nodes.api.volume(VOLUME)).map(|it| it.counters.writes);
        nodes.under_load(VOLUME, 0, job, || {
            std::thread::sleep(WARM_UP_LENGTHS * options.length());
            for _ in 0..options.rounds {
                let (before, moved, began) = (writes()?, moved_bytes(&drives[0])?, Instant::now());
                std::thread::sleep(ROUND_LENGTHS * options.length());
                let (count, moved) =
                    ((writes()? - before) as f64, moved_bytes(&drives[0])? - moved);
                let iops = count / began.elapsed().as_secs_f64();
                let name = format!("Sustained {block_kib}k-randwrite-qd{DEPTH}");
                table.compare(&format!("{name}, IOPS"), &SIDES, &[iops_max, iops]);
                let per_byte = moved as f64 / (count * (block_kib << 10) as f64);
                table.record(&format!("{name}, bytes moved per byte"), SIDES[1], per_byte);
            }
            Ok(())
        })?;
        nodes.settle()?;
    }
    (0..options.rounds).try_for_each(|_| light_writer(options, &nodes, table))
}

/// Measures a writer at depth 1, alone and while a pass hurries to apply a snapshot.
fn light_writer(options: &Options, nodes: &Nodes, table: &mut Table) -> Result<()> {
    let target = nodes.target(VOLUME, 0)?;
    let light = Job { extra: &["--rate_iops=200"], ..Job::small("randwrite", 1) };
    let p99_us = || {
        Fio::run(light, &target, Length::Seconds(options.seconds))
            .map(|it| it.latency_us("write", 99.0))
    };
    let alone = p99_us()?;
    let backlog = Length::Requests((BACKLOG_PER_SECOND * options.seconds) as u64);
    Fio::run(Job::small("randwrite", 32), &target, backlog)?;
    nodes.snapshot(VOLUME)?;
    let beside_pass = p99_us()?;
    table.record("Light writer, p99 µs", SIDES[1], alone);
    table.record("Light writer during a pass, p99 µs", SIDES[1], beside_pass);
    nodes.delete_snapshots()?;
    nodes.settle()
}

/// Returns the bytes that a drive has read and written (`Documentation/block/stat.rst`).
fn moved_bytes(drive: &SharedCapDrive) -> Result<u64> {
    let name = drive.device.path().file_name().unwrap_or_default();
    let stat = std::fs::read_to_string(Path::new("/sys/block").join(name).join("stat"));
    let stat = stat.map_err(Error::io("read the statistics of a drive"))?;
    let fields: Vec<u64> = stat.split_whitespace().filter_map(|it| it.parse().ok()).collect();
    Ok([2, 6].iter().filter_map(|at| fields.get(*at)).sum::<u64>() * 512)
}
