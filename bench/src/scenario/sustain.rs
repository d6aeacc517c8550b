//! The steady state: random writes to a filled volume that is much larger than the log.
//!
//! The rounds without snapshots come first. Alternating would undo the fragmentation that builds up
//! under snapshots, which is part of the steady state.

use super::{Options, Scenario, Table, timed};
use crate::fio::{Fio, Job, Length};
use crate::logs::log_bytes;
use crate::nodes::Nodes;
use crate::sampling::usage;
use crate::subject::{Subject, VOLUME_STEP_BYTES, volume_name};
use crate::work_dir::usable_bytes;
use holdfast_tests::{Error, Result};
use std::path::Path;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sustain",
    about: "Measure 4k random writes to a large, filled volume, without and with snapshots",
    options: "seconds=180 area=20GiB peers=holdfast-x3,floor rows=uniform,skewed snapshot_every \
              keep exact no_install out=target/bench/sustained node_args",
    run,
};

const WRITES: Job = Job::small("randwrite", 32);
const SKEWED: Job = Job { extra: &["--random_distribution=zoned:90/10:10/90"], ..WRITES };
/// A burst writes this fraction of the log, which stays below what starts an apply pass.
const LOG_PER_BURST: u64 = 8;
/// The most that is read sequentially after a load.
const SCAN_MIB: u64 = 2048;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let area_bytes = fitting_area(options, usable_bytes(dir)?)?;
    if area_bytes + VOLUME_STEP_BYTES <= options.area.0 {
        table.notes.push(format!("The disk had space for only {} MiB.", area_bytes >> 20));
    }
    for &kind in &options.peers {
        kind.needs().iter().try_for_each(|needs| needs.ensure(!options.no_install))?;
        let subject = Subject::start(kind, dir, 1, area_bytes, &options.node_args)?;
        let with = subject.nodes().filter(|_| options.snapshot_every > 0).map(Some);
        for snapshots in [None].into_iter().chain(with) {
            for load in &options.rows {
                let side = if snapshots.is_some() { "With" } else { "Without" };
                let mut column = format!("{side} snapshots");
                if options.peers.len() * options.rows.len() > 1 {
                    column += &format!(", {}, {load}", kind.id());
                }
                let (job, mut rates) = (if load == "skewed" { SKEWED } else { WRITES }, Vec::new());
                let mut record = |row: &str, value: f64| {
                    eprintln!("{column}: {row}: {value:.2}");
                    table.record(row, &column, value);
                };
                for _ in 0..options.rounds {
                    rates.extend(round(options, &subject, job, snapshots, &mut record)?);
                }
                table.timelines.push((column, rates));
            }
        }
    }
    Ok(())
}

/// Runs a burst, the load and a sequential read. Returns the load's rate in each second.
fn round(
    options: &Options,
    subject: &Subject,
    job: Job,
    snapshots: Option<&Nodes>,
    record: &mut dyn FnMut(&str, f64),
) -> Result<Vec<u64>> {
    let burst_writes = log_bytes(&options.node_args) / LOG_PER_BURST / (job.block_kib << 10);
    let (burst, _) = subject.measure(job, Length::Requests(burst_writes))?;
    let disk_requests = || subject.nodes().map_or(Ok(f64::NAN), Nodes::disk_requests);
    // Per-second rates need more than one second.
    let (requests_before, seconds) = (disk_requests()?, options.seconds.max(2.0));
    let snapshot_at = |times: std::ops::Range<u64>| {
        let Some(nodes) = snapshots else { return Ok(()) };
        let times = times.step_by(options.snapshot_every as usize).map(Duration::from_secs);
        nodes.snapshot_at(&volume_name(0), times, options.keep)
    };
    let ((load, apply_ms), used) = usage(&subject.processes()?, || {
        snapshot_at(0..1)?;
        let job = Job { by_second: true, ..job };
        let fio = Fio::start(job, &subject.volumes, Length::Seconds(seconds))?;
        snapshot_at(options.snapshot_every.into()..seconds.ceil() as u64)?;
        Ok((fio.wait()?, timed(|| subject.settle())?.1))
    })?;
    let (requests, copies) = (disk_requests()? - requests_before, subject.kind.copies() as f64);
    let (scan, _) = subject.measure(Job::large("read"), Length::Requests(SCAN_MIB))?;
    let applied_iops = load.requests() / (load.seconds() + apply_ms / 1e3);
    record("IOPS until applied", applied_iops);
    record("IOPS at the client", load.iops());
    record("IOPS in a burst", burst.iops());
    record("Until applied, to the burst", applied_iops / burst.iops());
    record("Bytes written per byte", used.written_bytes / copies / load.written_bytes());
    record("Disk requests per write", requests / copies / load.requests());
    record("Slowest second, IOPS", load.pace.lowest_iops as f64);
    record("Longest stall, ms", load.pace.longest_stall_ms as f64);
    record("Stalls over 100 ms", load.pace.stalls_over_100_ms as f64);
    record("Sequential read afterwards, MB/s", scan.megabytes_per_s());
    Ok(load.pace.iops_by_second)
}

/// The largest area with which every server fits, even if each snapshot keeps a whole copy.
fn fitting_area(options: &Options, usable: u64) -> Result<u64> {
    let copies = if options.snapshot_every > 0 { 1 + u64::from(options.keep) } else { 1 };
    let (log, peers) = (log_bytes(&options.node_args), &options.peers);
    let fits = |area: &u64| peers.iter().all(|it| it.space_bytes(area * copies, log) <= usable);
    let areas = (1..=options.area.0 / VOLUME_STEP_BYTES).rev().map(|it| it * VOLUME_STEP_BYTES);
    areas.take(if options.exact { 1 } else { usize::MAX }).find(fits).ok_or_else(|| {
        Error::Tool(format!(
            "the volume does not fit in {} MiB; choose another --dir",
            usable >> 20
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_area_is_reduced_to_fit_unless_it_must_be_exact() {
        let mut options = crate::options::tests::parse("sustain --peers raw --keep 1").unwrap();
        assert_eq!(fitting_area(&options, 8 << 30).unwrap(), 4 << 30);
        options.exact = true;
        assert!(fitting_area(&options, 8 << 30).is_err());
        assert_eq!(fitting_area(&options, 99 << 30).unwrap(), 20 << 30);
    }
}
