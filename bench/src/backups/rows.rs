//! One round of each row.

use super::session::{Session, TARGET};
use crate::heal::Round;
use crate::postgres::Database;
use crate::rig::both;
use holdfast_api::types::{AttachVolume, CreateVolume, ProtectVolume, VolumeFilter};
use holdfast_tests::Result;
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::s3::S3Server;
use holdfast_types::SLOT_BYTES;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MIB: f64 = (1 << 20) as f64;
const HUGE_BYTES: u64 = 16 << 40;
/// The writes that are spread over the huge volume, each of which gets a leaf of its own.
const HUGE_WRITES: u32 = 1024;

pub(super) fn rates(session: &Session<'_>, round: u32) -> Result<Round> {
    let rig = session.rig;
    session.with_seaweedfs(|endpoint| {
        let [upload_s, full_s] = both(round, |is_ours| match is_ours {
            true => session.back_up(VOLUME),
            false => session.rclone(endpoint, true),
        })?;
        // Each write lands in another slot, which is the worst case for 1% of the slots.
        rig.scatter(VOLUME, (rig.volume_bytes / SLOT_BYTES as u64 / 100) as u32)?;
        let incremental_s = session.back_up(VOLUME)?;
        let [download_s, restore_s] = both(round, |is_ours| match is_ours {
            true => session.restore(VOLUME, 1).map(|(_, all_s)| all_s),
            false => session.rclone(endpoint, false),
        })?;
        let (_, replicated_s) = session.restore(VOLUME, 3)?;
        let rate = |seconds: f64| rig.volume_bytes as f64 / MIB / seconds;
        Ok(vec![
            ("rclone upload, MiB/s", rate(upload_s)),
            ("full backup, MiB/s", rate(full_s)),
            ("  to rclone", upload_s / full_s),
            ("incremental backup, ms", incremental_s * 1e3),
            ("  % of the full time", 100.0 * incremental_s / full_s),
            ("rclone download, MiB/s", rate(download_s)),
            ("restore to 1 replica, MiB/s", rate(restore_s)),
            ("  to rclone", download_s / restore_s),
            ("restore to 3 replicas, MiB/s", rate(replicated_s)),
            ("  to rclone", download_s / replicated_s),
        ])
    })
}

/// Compares the volume with a sparse one of 16 TiB that has the same data and a little more.
pub(super) fn sizes(session: &Session<'_>) -> Result<Round> {
    let (rig, server, huge) = (session.rig, S3Server::start()?, "huge");
    let create =
        CreateVolume { name: huge.to_owned(), size_bytes: HUGE_BYTES, ..CreateVolume::default() };
    rig.call(rig.api.create_volume(&create))?;
    rig.call(rig.api.attach_volume(huge, &AttachVolume::default()))?;
    session.load(huge)?;
    rig.scatter(huge, HUGE_WRITES)?;
    let node = rig.process(0)?;
    // Returns the requests for each GiB, and the node's peak memory in MiB.
    let cost = || -> Result<(f64, f64)> {
        let peak_mib = node.sample()?.peak_rss_bytes as f64 / MIB;
        node.forget_peak();
        Ok((
            server.take_counts().requests as f64 * 1024.0 * MIB / rig.volume_bytes as f64,
            peak_mib,
        ))
    };
    let measure = |volume: &str| {
        cost()?;
        let backup = session.back_up(volume).and_then(|_| cost())?;
        let (first_read_s, _) = session.restore(volume, 1)?;
        cost().map(|restore| (backup, restore, first_read_s))
    };
    let (small, large) =
        session.with_target(&server.endpoint, || Ok((measure(VOLUME)?, measure(huge)?)))?;
    rig.remove(huge)?;
    Ok(vec![
        ("backup, requests for each GiB", small.0.0),
        ("restore, requests for each GiB", small.1.0),
        ("first read, s", small.2),
        ("  at 16 TiB", large.2),
        ("peak memory in a backup, MiB", small.0.1),
        ("  at 16 TiB", large.0.1),
        ("peak memory in a restore, MiB", small.1.1),
        ("  at 16 TiB", large.1.1),
    ])
}

pub(super) fn protection(
    session: &Session<'_>,
    database: &Database<'_>,
    round: u32,
) -> Result<Round> {
    let (rig, volume) = (session.rig, &database.volume);
    let mut lag_ms = 0;
    // Both sides poll, so that the polling costs both the same.
    let mut run = || {
        database.checkpoint()?;
        database.pgbench(rig.length, || {
            let began = Instant::now();
            while began.elapsed() < rig.length {
                let transfers = rig.call(rig.api.transfers(VolumeFilter::default()))?;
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
            rig.call(rig.api.protect_volume(volume, &protect))?;
            rig.wait(
                "protection",
                || Ok(rig.call(rig.api.protection(volume))?.state == "current"),
            )?;
            let tps = run()?;
            rig.call(rig.api.unprotect_volume(volume))?;
            rig.delete_snapshots().map(|()| tps)
        })
    })?;
    Ok(vec![
        ("transactions/s without", without),
        ("transactions/s with", with),
        ("ratio", with / without),
        ("longest lag, s", lag_ms as f64 / 1e3),
    ])
}
