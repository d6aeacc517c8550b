//! Measures which operations take longer when a volume is larger, or when more of it is mapped.

use super::{Options, RESULT, Table, fill};
use crate::nodes::{Nodes, count, defaults};
use crate::sampling::wait;
use crate::scenario::timed;
use holdfast_api::types::{CreateVolume, DiffQuery};
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::{Error, Result};
use std::path::Path;
use std::time::{Duration, Instant};

const GIB: u64 = 1 << 30;
const LARGE_TIB: u64 = 16;
/// The default `--lease-ms`, which must pass after a node restarts.
const LEASE: Duration = Duration::from_secs(1);
/// A node whose initial log has filled begins to zero a larger one within this time of its start.
const LOG_GROWTH_DELAY: Duration = Duration::from_secs(5);
/// The number of blocks that are overwritten between two snapshots.
const CHANGES: u32 = 1000;
/// Disables the disk usage thresholds. The mapped data is larger than the file system, which would
/// otherwise move the replica or block a rebuild.
const NO_MOVES: [&str; 6] = ["--nearly-full", "100", "--full", "100", "--rebalance", "asked"];

type Record<'a> = &'a mut dyn FnMut(&str, f64);

/// Times the first read of empty volumes, and of one of 1 TiB as more of it is mapped.
pub(super) fn first_reads(nodes: &Nodes, options: &Options, table: &mut Table) -> Result<()> {
    let mut measure = |name: &str, case: String| {
        let record = &mut |row: &str, ms| table.record(&format!("{case}: {row}"), RESULT, ms);
        (0..options.rounds).try_for_each(|_| first_read(nodes, name, record))
    };
    for (name, size) in [("a", "1GiB"), ("b", "10GiB"), ("c", "100GiB"), (VOLUME, "1TiB")] {
        nodes.cluster.cli(0, &["volume", "create", name, "--size", size])?;
        measure(name, format!("Empty {size}"))?;
    }
    let mut mapped = 0;
    for &gib in &options.mapped_gib {
        let pieces = std::mem::replace(&mut mapped, gib)..gib;
        map(nodes, 3, &pieces.map(|piece| (piece * 10 * GIB, GIB)).collect::<Vec<_>>())?;
        measure(VOLUME, format!("{gib} GiB mapped"))?;
    }
    Ok(())
}

pub(super) fn operations(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    options.large_volume.iter().try_for_each(|gib| {
        let record = &mut |row: &str, value| table.record(row, &format!("{gib} GiB"), value);
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a data directory"))?;
        let nodes = Nodes::start(dir.path(), defaults().with(NO_MOVES), None)?;
        large(&nodes, gib * GIB, options.rounds, record)
    })
}

/// Measures a large volume with one replica. Its data lies at the end, which exposes operations
/// that scan the whole address range.
fn large(nodes: &Nodes, mapped_bytes: u64, rounds: u32, record: Record<'_>) -> Result<()> {
    let (cluster, size_bytes) = (&nodes.cluster, LARGE_TIB << 40);
    let (name, near) = (VOLUME.to_owned(), Some(cluster.name(0).to_owned()));
    let create = CreateVolume {
        name,
        size_bytes,
        near,
        settings: holdfast_api::types::VolumePatch { replicas: Some(1), ..Default::default() },
        ..<_>::default()
    };
    nodes.call(nodes.api.create_volume(&create))?;
    // The offline fill appends its records in the epoch that this attachment starts.
    nodes.attach(VOLUME, 0)?;
    nodes.settle()?;
    nodes.call(nodes.api.detach_volume(VOLUME))?;
    let offset = size_bytes - mapped_bytes;
    let ((), ms) = timed(|| map(nodes, 1, &[(offset, mapped_bytes)]))?;
    eprintln!("mapped {} GiB in {:.0} s", mapped_bytes / GIB, ms / 1e3);
    std::thread::sleep(LOG_GROWTH_DELAY);
    nodes.wait_for_logs()?;

    (0..rounds).try_for_each(|_| first_read(nodes, VOLUME, record))?;
    record("Memory after restart, MiB", nodes.peak_mib(0)?);
    cluster.attach(0)?;
    (0..rounds).try_for_each(|_| snapshots(nodes, offset, record))?;
    record("Memory after snapshots, MiB", nodes.peak_mib(0)?);
    record("Scrub, s per unwritten TiB", scrub_s_per_tib(nodes)?);
    // A restart is the only way to cancel a scrub.
    cluster.stop(0)?;
    cluster.start(0)?;
    cluster.wait_formed()?;
    cluster.wait_served(0)?;
    // The rebuild ends with the cluster, long before it could fill the file system.
    record("Start of a rebuild, ms", timed(|| start_rebuild(nodes))?.1);
    record("Memory in a rebuild, MiB", nodes.peak_mib(0)?);
    Ok(())
}

/// Times the first read of a detached volume, and the first one after its node was killed.
fn first_read(nodes: &Nodes, name: &str, record: Record<'_>) -> Result<()> {
    let cluster = &nodes.cluster;
    let ms_after = |start: &dyn Fn() -> Result<()>| {
        let read = || wait("a first read", || Ok(nodes.read(name, 0).is_ok()));
        let ((), ms) = timed(|| start().and_then(|()| read()))?;
        let in_sync =
            |volume| count(&volume, |it| it["state"] != "streaming" || it["lag"] != 0) == 0;
        wait("replicas in sync", || Ok(nodes.show(name).is_ok_and(in_sync))).map(|()| ms)
    };
    // Let earlier leases expire, so that the timing does not include waiting for them.
    std::thread::sleep(LEASE);
    let attach = ["volume", "attach", name, "--node", cluster.name(0)];
    record("Attach, ms", ms_after(&|| cluster.cli(0, &attach).map(drop))?);
    cluster.kill(0)?;
    record("Restart with lease, ms", ms_after(&|| cluster.start(0))?);
    cluster.cli(0, &["volume", "detach", name])?;
    wait("a detached volume", || Ok(nodes.show(name)?["state"] == "detached"))
}

/// Maps these byte offsets and lengths on the first `replicas` nodes, which restarts the cluster.
fn map(nodes: &Nodes, replicas: usize, areas: &[(u64, u64)]) -> Result<()> {
    let (cluster, volume) = (&nodes.cluster, nodes.show(VOLUME)?);
    let id = volume["id"].as_str().and_then(|id| id.parse().ok());
    let id = id.ok_or_else(|| Error::Tool(format!("the volume has no id: {volume}")))?;
    (0..cluster.len()).try_for_each(|node| cluster.stop(node))?;
    let ends = (0..replicas).map(|node| fill::fill(&cluster.dir(node).join("disk"), id, areas));
    let ends = ends.collect::<Result<Vec<_>>>()?;
    if ends.iter().any(|end| *end != ends[0]) {
        return Err(Error::Server(format!("the replicas end at different LSNs: {ends:?}")));
    }
    cluster.bootstrap(|node| cluster.start(node))
}

/// Times two snapshots, the listing with which an incremental backup starts, and their deletion.
fn snapshots(nodes: &Nodes, offset: u64, record: Record<'_>) -> Result<()> {
    let (base, first_ms) = timed(|| nodes.snapshot(VOLUME))?;
    nodes.scatter(VOLUME, offset, CHANGES)?;
    let (target, next_ms) = timed(|| nodes.snapshot(VOLUME))?;
    record("First snapshot, ms", first_ms);
    record("Next snapshot, ms", next_ms);
    nodes.settle()?;
    let (began, mut ranges, mut next) = (Instant::now(), 0, Some(0));
    while let Some(offset) = next {
        let query = DiffQuery { base: Some(base.clone()), offset, limit: None };
        let page = nodes.call(nodes.api.diff_snapshot(&target, query))?;
        (ranges, next) = (ranges + page.ranges.len(), page.next_offset);
    }
    if !(1..=CHANGES as usize).contains(&ranges) {
        return Err(Error::Server(format!("{CHANGES} writes changed {ranges} ranges")));
    }
    record("Listing 1,000 changes, ms", began.elapsed().as_secs_f64() * 1e3);
    let ((), delete_ms) = timed(|| nodes.delete_snapshots())?;
    record("Deleting both, ms", delete_ms);
    nodes.settle()
}

/// Starts a scrub, and extrapolates from the first progress that it reports.
fn scrub_s_per_tib(nodes: &Nodes) -> Result<f64> {
    let (began, mut percent) = (Instant::now(), 0_u8);
    nodes.call(nodes.api.scrub_volume(VOLUME))?;
    wait("a scrub's progress", || {
        let scrub = nodes.call(nodes.api.volume(VOLUME))?.scrub;
        percent = scrub.and_then(|it| it.percent.or((it.blocks > 0).then_some(100))).unwrap_or(0);
        Ok(percent > 0)
    })?;
    Ok(began.elapsed().as_secs_f64() * 100.0 / f64::from(percent) / LARGE_TIB as f64)
}

/// Requests a second replica, and waits until it has received data.
fn start_rebuild(nodes: &Nodes) -> Result<()> {
    nodes.cluster.cli(0, &["volume", "replicas", VOLUME, "2"])?;
    wait("a rebuild's first data", || {
        let replicas = nodes.call(nodes.api.volume(VOLUME))?.replicas;
        let is_rebuilt = replicas.iter().filter(|it| it.voter).count() == 2;
        Ok(is_rebuilt || replicas.iter().filter_map(|it| it.fill).any(|it| it.copied_bytes > 0))
    })
}
