//! What backups, restores and continuous protection cost.

mod session;

use super::{Options, Scenario, Table, both};
use crate::nodes::Nodes;
use crate::postgres::Database;
use crate::sampling::{usage, wait};
use holdfast_api::types::{ProtectVolume, ProtectionState, VolumeFilter};
use holdfast_tests::Result;
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::s3::S3Server;
use holdfast_types::SLOT_BYTES;
use session::{Session, TARGET};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "backups",
    about: "Compare backups and restores with rclone, and pgbench with and without protection",
    options: "rows=rates,sizes,protection seconds=20 area=2GiB volume_mib pgbench_scale node_args",
    run,
};

const SIDES: [&str; 2] = ["Baseline", "Measured"];
const MIB: f64 = (1 << 20) as f64;
const HUGE_BYTES: u64 = 16 << 40;
/// The writes that are spread over the huge volume, each of which gets a leaf of its own.
const HUGE_WRITES: u32 = 1024;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let nodes = Nodes::filled(dir, 0, options)?;
    let session = Session::new(&nodes, dir, options.area.as_u64())?;
    options.rounds_of("rates").try_for_each(|round| rates(&session, round, table))?;
    options.rounds_of("sizes").try_for_each(|_| sizes(&session, table))?;
    if options.wants("protection") {
        let database = Database::start(&nodes, options.pgbench_scale)?;
        for round in 0..options.rounds {
            protection(&session, &database, options.length(), round, table)?;
        }
    }
    Ok(())
}

fn rates(session: &Session<'_>, round: u32, table: &mut Table) -> Result<()> {
    let nodes = session.nodes;
    session.with_seaweedfs(|endpoint| {
        let [upload_s, full_s] = both(round, |is_ours| match is_ours {
            true => session.back_up(VOLUME),
            false => session.rclone(endpoint, true),
        })?;
        // Each write lands in another slot, which is the worst case for 1% of the slots.
        nodes.scatter(VOLUME, 0, (session.bytes / SLOT_BYTES as u64 / 100) as u32)?;
        let incremental_s = session.back_up(VOLUME)?;
        let [download_s, restore_s] = both(round, |is_ours| match is_ours {
            true => session.restore(VOLUME, 1).map(|(_, all_s)| all_s),
            false => session.rclone(endpoint, false),
        })?;
        let (_, replicated_s) = session.restore(VOLUME, 3)?;
        let rate = |seconds: f64| session.bytes as f64 / MIB / seconds;
        table.compare("Backup, against rclone, MiB/s", &SIDES, &[upload_s, full_s].map(rate));
        table.compare("Incremental, against full, s", &SIDES, &[full_s, incremental_s]);
        table.compare("Restore, against rclone, MiB/s", &SIDES, &[download_s, restore_s].map(rate));
        table.compare(
            "Restore to 3 replicas, MiB/s",
            &SIDES,
            &[download_s, replicated_s].map(rate),
        );
        Ok(())
    })
}

/// Compares the volume with a sparse one of 16 TiB that has the same data and a little more.
fn sizes(session: &Session<'_>, table: &mut Table) -> Result<()> {
    let (nodes, server, huge) = (session.nodes, S3Server::start()?, "huge");
    nodes.create(huge, HUGE_BYTES, 0, &[])?;
    session.load(huge)?;
    nodes.scatter(huge, 0, HUGE_WRITES)?;
    let node = &nodes.processes()?[..1];
    let per_gib = || server.take_counts().requests as f64 * 1024.0 * MIB / session.bytes as f64;
    let measure = |volume: &str| -> Result<_> {
        server.take_counts();
        let ((_, backup), uploads) = (usage(node, || session.back_up(volume))?, per_gib());
        let ((first_read_s, _), restore) = usage(node, || session.restore(volume, 1))?;
        Ok([
            ("backup requests per GiB", uploads),
            ("restore requests per GiB", per_gib()),
            ("first read, s", first_read_s),
            ("backup memory, MiB", backup.peak_mib),
            ("restore memory, MiB", restore.peak_mib),
        ])
    };
    let (small, large) =
        session.with_target(&server.endpoint, || Ok((measure(VOLUME)?, measure(huge)?)))?;
    for ((row, small), (_, large)) in small.into_iter().zip(large) {
        table.compare(&format!("16 TiB, against small: {row}"), &SIDES, &[small, large]);
    }
    nodes.remove(huge)
}

fn protection(
    session: &Session<'_>,
    database: &Database<'_>,
    length: Duration,
    round: u32,
    table: &mut Table,
) -> Result<()> {
    let (nodes, volume) = (session.nodes, &database.volume);
    let mut lag_ms = 0;
    // The baseline polls too, so that both runs have the same polling overhead.
    let mut run = || {
        database.checkpoint()?;
        database.pgbench(length, || {
            let began = Instant::now();
            while began.elapsed() < length {
                let transfers = nodes.call(nodes.api.transfers(VolumeFilter::default()))?;
                lag_ms = transfers.iter().filter_map(|it| it.lag_ms).fold(lag_ms, u64::max);
                sleep(Duration::from_millis(250));
            }
            Ok(())
        })
    };
    let [without, with] = session.with_seaweedfs(|_| {
        both(round, |is_protected| {
            if !is_protected {
                return run();
            }
            let protect = ProtectVolume { target: TARGET.to_owned(), keep_s: 3600 };
            nodes.call(nodes.api.protect_volume(volume, &protect))?;
            wait("protection", || {
                Ok(nodes.call(nodes.api.protection(volume))?.state == ProtectionState::Current)
            })?;
            let tps = run()?;
            nodes.call(nodes.api.unprotect_volume(volume))?;
            nodes.delete_snapshots().map(|()| tps)
        })
    })?;
    table.compare("pgbench with protection, TPS", &SIDES, &[without, with]);
    table.record("Longest lag, s", SIDES[1], lag_ms as f64 / 1e3);
    Ok(())
}
