//! Sustained writes of database pages, and a light writer beside an apply pass.

use super::disks::Disks;
use super::{ROUND_LENGTHS, SIDES, WARM_UP_LENGTHS};
use crate::busy::CpuTicks;
use crate::fio::{Figures, Fio, FioTarget, Job, Length};
use crate::report::RATIO;
use crate::scenario::{Options, Table, passes};
use holdfast_tests::Result;
use holdfast_tests::cluster::VOLUME;
use std::time::Instant;

const DEPTH: u32 = 16;
/// The writes that the pass beside the light writer applies, for each of its seconds. The cloud
/// disk needs longer than the light writer for them.
const BACKLOG_PER_SECOND: f64 = 4000.0;
/// The bare disk has no background work, so a short load shows its steady state.
const BARE_S_MAX: f64 = 2.0;

pub(super) fn run(options: &Options, disks: &Disks, table: &mut Table) -> Result<()> {
    disks.nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
    disks.nodes.fill(VOLUME)?;
    (0..options.rounds).try_for_each(|_| light_writer(options, disks, table))?;
    [16, 32].into_iter().try_for_each(|block_kib| sustained(options, disks, block_kib, table))
}

fn on_bare_disk(options: &Options, disks: &Disks, job: Job) -> Result<Figures> {
    let target = FioTarget::direct(disks.bare.device.path(), options.area.as_u64());
    Fio::run(job, &[target], Length::Seconds(options.seconds.min(BARE_S_MAX)))
}

/// The rounds are parts of one load. Each lies between the ends of two passes, where a steady log
/// holds the same amount. The log's growth shows the work that a round has deferred nevertheless.
fn sustained(options: &Options, disks: &Disks, block_kib: u64, table: &mut Table) -> Result<()> {
    let (nodes, job) = (&disks.nodes, Job { block_kib, ..Job::small("randwrite", DEPTH) });
    // An idle disk allows a short burst.
    let bare_iops =
        on_bare_disk(options, disks, Job { extra: &["--ramp_time=100ms"], ..job })?.iops();
    let name = format!("{block_kib}k-randwrite-qd{DEPTH}");
    let log_mib =
        || nodes.metric(0, "holdfast_disk_log_used_bytes").map(|it| it / f64::from(1 << 20));
    nodes.under_load(VOLUME, 0, job, || {
        passes::end_of_pass_after(nodes, WARM_UP_LENGTHS * options.length())?;
        for _ in 0..options.rounds {
            let (writes, traffic) = (nodes.writes(VOLUME)?, disks.traffic()?);
            let (began, cpus, mib_before) = (Instant::now(), CpuTicks::now(), log_mib()?);
            passes::end_of_pass_after(nodes, ROUND_LENGTHS * options.length())?;
            let writes = nodes.writes(VOLUME)? - writes;
            let bytes = disks.busiest_since(traffic)?.bytes;
            let iops = writes as f64 / began.elapsed().as_secs_f64();
            let per_byte = bytes / (writes * (block_kib << 10)) as f64;
            let growth_mib = log_mib()? - mib_before;
            eprintln!(
                "{name}: {iops:.0} IOPS, {per_byte:.2} bytes per byte, log {growth_mib:+.0} MiB"
            );
            table.set_busy(cpus.end_load());
            table.compare(&format!("{name}, IOPS"), &SIDES, &[bare_iops, iops]);
            table.record(&format!("{name}, bytes per byte"), SIDES[1], per_byte);
            table.record(&format!("{name}, growth of the log, MiB"), SIDES[1], growth_mib);
        }
        Ok(())
    })?;
    nodes.settle()
}

/// Measures a writer at depth 1, alone and while a pass hurries to apply a snapshot.
fn light_writer(options: &Options, disks: &Disks, table: &mut Table) -> Result<()> {
    let (nodes, light) = (&disks.nodes, Job::small("randwrite", 1));
    let (target, light) = (nodes.target(VOLUME, 0)?, Job { extra: &["--rate_iops=200"], ..light });
    let load = || Fio::run(light, &target, Length::Seconds(options.seconds));
    let (bare, alone) = (on_bare_disk(options, disks, light)?, load()?);
    let backlog = Length::Requests((BACKLOG_PER_SECOND * options.seconds) as u64);
    Fio::run(Job::small("randwrite", 32), &target, backlog)?;
    nodes.snapshot(VOLUME)?;
    let (before, began, beside_pass) = (disks.traffic()?, Instant::now(), load()?);
    // This shows that the pass has lasted as long as the writer.
    let disk_iops = disks.busiest_since(before)?.requests / began.elapsed().as_secs_f64();
    table.set_busy(alone.busy_percent.max(beside_pass.busy_percent));
    let medians_us = [&bare, &alone].map(|it| it.latency_us("write", 50.0));
    table.compare("Light writer, p50 µs", &SIDES, &medians_us);
    let [alone_us, beside_us] = [alone, beside_pass].map(|it| it.latency_us("write", 99.0));
    table.record("Light writer, p99 µs", SIDES[1], alone_us);
    table.record("Light writer during a pass, p99 µs", SIDES[1], beside_us);
    table.record("Light writer during a pass, p99 µs", RATIO, beside_us / alone_us);
    table.record("Light writer during a pass, disk's requests per second", SIDES[1], disk_iops);
    nodes.delete_snapshots()?;
    nodes.settle()
}
