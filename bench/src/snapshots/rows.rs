//! One round of each row that needs only fio.

use crate::heal::Round;
use crate::rig::{Measured, Rig, WAIT_MAX, both};
use holdfast_api::types::{AttachVolume, CreateVolume, VolumeSource};
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::{Error, Result};
use std::thread::sleep;
use std::time::{Duration, Instant};

const DEPTH: u32 = 32;
/// A saturated queue would hide what a deletion adds to the latency.
const LATENCY_DEPTH: u32 = 4;
/// The snapshots that are taken during one job.
const CREATES: u32 = 3;
/// The blocks that are written between two of the many snapshots.
const CHANGES: u32 = 4;
/// The blocks that are written between two snapshots of the deletion row. Each snapshot then holds
/// up to 4 MiB exclusively.
const DELETED_CHANGES: u32 = 64;
/// The large volume that is cloned, and the blocks that are written all over it.
const LARGE_BYTES: u64 = 16 << 40;
const LARGE_CHANGES: u32 = 1024;

fn timed_ms<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let began = Instant::now();
    work().map(|_| began.elapsed().as_secs_f64() * 1e3)
}

fn write_rates([without, with]: [Measured; 2]) -> Round {
    vec![
        ("IOPS without", without.iops),
        ("IOPS with", with.iops),
        ("ratio", with.iops / without.iops),
        ("bytes per byte on a replica, without", without.written_per_byte),
        ("bytes per byte on a replica, with", with.written_per_byte),
    ]
}

pub(super) fn create(rig: &Rig, round: u32) -> Result<Round> {
    let mut times = Vec::new();
    let [without, with] = both(round, |with_snapshots| {
        let measured = rig.load_during("randwrite", DEPTH, || {
            for _ in 0..CREATES {
                sleep(rig.length / (CREATES + 1));
                if with_snapshots {
                    times.push(timed_ms(|| rig.snapshot(VOLUME))?);
                }
            }
            sleep(rig.length / (CREATES + 1));
            Ok(())
        })?;
        rig.delete_snapshots()?;
        rig.settle().map(|()| measured)
    })?;
    times.sort_by(f64::total_cmp);
    Ok(vec![
        ("create, median, ms", times[times.len() / 2]),
        ("create, slowest, ms", times[times.len() - 1]),
        ("longest request without, ms", without.max_ms),
        ("longest request with, ms", with.max_ms),
        ("ratio", with.max_ms / without.max_ms),
    ])
}

pub(super) fn first_writes(rig: &Rig, round: u32) -> Result<Round> {
    let sides = both(round, |with_snapshot| {
        if with_snapshot {
            rig.snapshot(VOLUME)?;
        }
        let measured = rig.load("randwrite", DEPTH)?;
        rig.delete_snapshots()?;
        rig.settle().map(|()| measured)
    });
    sides.map(write_rates)
}

/// The load on the deleting side lasts until the space is reclaimed.
pub(super) fn delete(rig: &Rig, count: u32, round: u32) -> Result<Round> {
    for _ in 0..count {
        rig.snapshot(VOLUME)?;
        rig.scatter(VOLUME, DELETED_CHANGES)?;
    }
    // Neither side pays for copying shared slots.
    rig.fill()?;
    let mut took_ms = 0.0;
    let [without, with] = both(round, |deletes| match deletes {
        false => rig.load("randrw", LATENCY_DEPTH),
        true => rig.load_during("randrw", LATENCY_DEPTH, || {
            timed_ms(|| rig.delete_snapshots()).map(|ms| took_ms = ms)
        }),
    })?;
    Ok(vec![
        ("until the space is reclaimed, s", took_ms / 1e3),
        ("p99 without, ms", without.p99_ms),
        ("p99 with, ms", with.p99_ms),
        ("ratio", with.p99_ms / without.p99_ms),
    ])
}

pub(super) fn clone(rig: &Rig) -> Result<Round> {
    // Deleting a volume takes a moment, so no name is used twice.
    let clone = |volume: &str| {
        let id = rig.snapshot(volume)?;
        rig.settle()?;
        let (name, source) = (format!("clone-{id}"), Some(VolumeSource::Snapshot(id)));
        let create = CreateVolume { name, source, ..CreateVolume::default() };
        let ms = timed_ms(|| rig.call(rig.api.create_volume(&create)))?;
        rig.call(rig.api.delete_volume(&create.name)).map(|()| (ms, create.name))
    };
    let (full_ms, used_name) = clone(VOLUME)?;
    let name = used_name.replace("clone", "large");
    let large = CreateVolume { name, size_bytes: LARGE_BYTES, ..CreateVolume::default() };
    rig.call(rig.api.create_volume(&large))?;
    rig.call(rig.api.attach_volume(&large.name, &AttachVolume::default()))?;
    rig.scatter(&large.name, LARGE_CHANGES)?;
    let (large_ms, _) = clone(&large.name)?;
    rig.delete_snapshots()?;
    rig.call(rig.api.detach_volume(&large.name))?;
    rig.call(rig.api.delete_volume(&large.name))?;
    rig.settle()?;
    Ok(vec![("of the full volume, ms", full_ms), ("of a sparse volume of 16 TiB, ms", large_ms)])
}

/// Gives both clusters the same writes, and one of them a snapshot between each few.
pub(super) fn accumulate(plain: &Rig, many: &Rig, snapshots: u32) -> Result<()> {
    plain.fill()?;
    plain.scatter(VOLUME, snapshots * CHANGES)?;
    for _ in 0..snapshots {
        many.scatter(VOLUME, CHANGES)?;
        many.snapshot(VOLUME)?;
    }
    plain.settle().and_then(|()| many.settle())
}

pub(super) fn reads(sides: [&Rig; 2], round: u32) -> Result<Round> {
    let [without, with] = both(round, |with| sides[usize::from(with)].load("randread", DEPTH))?;
    Ok(vec![
        ("IOPS without", without.iops),
        ("IOPS with", with.iops),
        ("ratio", with.iops / without.iops),
    ])
}

pub(super) fn unshared_writes(sides: [&Rig; 2], round: u32) -> Result<Round> {
    both(round, |with| sides[usize::from(with)].load("randwrite", DEPTH)).map(write_rates)
}

/// Restarts a node that has a replica. Its memory is the peak until that replica is in sync.
pub(super) fn restart(sides: [&Rig; 2], round: u32) -> Result<Round> {
    const NODE: usize = 2;
    let [without, with] = both(round, |with| {
        let rig = sides[usize::from(with)];
        rig.cluster.stop(NODE)?;
        let began = Instant::now();
        rig.cluster.start(NODE)?;
        while !rig.cluster.log(NODE).contains("ready node") {
            if began.elapsed() > WAIT_MAX || rig.cluster.has_ended(NODE)? {
                return Err(Error::Server(rig.cluster.log(NODE)));
            }
            sleep(Duration::from_millis(2));
        }
        let ms = began.elapsed().as_secs_f64() * 1e3;
        rig.cluster.wait_healthy(0)?;
        rig.settle()?;
        Ok((ms, rig.process(NODE)?.sample()?.peak_rss_bytes as f64 / f64::from(1 << 20)))
    })?;
    Ok(vec![
        ("restart without, ms", without.0),
        ("restart with, ms", with.0),
        ("restart ratio", with.0 / without.0),
        ("peak memory without, MiB", without.1),
        ("peak memory with, MiB", with.1),
        ("memory ratio", with.1 / without.1),
    ])
}
