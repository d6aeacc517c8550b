//! Adds up the statuses of a volume's stripes and of a drive's parts, which users see as one.
//!
//! Each sum names every field of its piece, so a new field does not compile until it has a rule.

use holdfast_engine::runtime::{
    CatchUpStatus, DiskCounters, DiskStatus, Latencies, PeerStatus, ShardStatus, StateName,
    VolumeCounters, VolumeStatus,
};
use holdfast_replica::{LogSpace, MapCacheUsage};
use holdfast_types::{DriveId, Lsn, VolumeId};
use std::collections::BTreeMap;

/// A node's data plane as users see it.
#[derive(Clone, Debug)]
pub struct SummedStatus {
    /// One entry for each drive.
    pub disks: Vec<DiskStatus<DriveId>>,
    /// The usage of each drive's fullest log. Writers wait for that one.
    pub fullest_log_percent: BTreeMap<DriveId, u8>,
    /// One entry for each volume with an engine here, by id.
    pub volumes: Vec<VolumeStatus<VolumeId>>,
    /// At most one entry for each volume, by id.
    pub catch_ups: Vec<CatchUpStatus<VolumeId>>,
    /// See [`ShardStatus::peers`].
    pub peers: Vec<PeerStatus>,
}

/// Gives a piece's status the id of its whole. Struct update syntax cannot change a type parameter.
macro_rules! of_whole {
    ($piece:ident => $Status:ident { $id:ident: $whole:expr; $($field:ident)+ }) => {
        $Status { $id: $whole, $($field: $piece.$field),+ }
    };
}

/// Combines two structs of counters, with a rule for each field.
macro_rules! combined {
    ($Type:ident, $a:expr, $b:expr; sum: $($sum:ident)+ $(; max: $($max:ident)+)?) => {
        $Type { $($sum: $a.$sum + $b.$sum,)+ $($($max: $a.$max.max($b.$max),)+)? }
    };
}

impl SummedStatus {
    /// Adds up the stripes of each volume, and the parts of each drive.
    pub fn of(mut status: ShardStatus) -> Self {
        let mut sum = Self {
            disks: Vec::new(),
            fullest_log_percent: BTreeMap::new(),
            volumes: Vec::new(),
            catch_ups: Vec::new(),
            peers: status.peers,
        };
        for part in status.disks {
            let used_bytes = part.log.size_bytes.saturating_sub(part.log.free_bytes);
            let fullest = sum.fullest_log_percent.entry(part.disk.drive()).or_default();
            *fullest = (*fullest).max((used_bytes * 100 / part.log.size_bytes.max(1)) as u8);
            match sum.disks.iter_mut().find(|it| it.disk == part.disk.drive()) {
                Some(drive) => add_part(drive, part),
                None => sum.disks.push(of_whole!(part => DiskStatus {
                    disk: part.disk.drive();
                    shard label backend credits in_flight failure recovery replicas space log
                    map_cache background_rate work
                })),
            }
        }
        for stripe in status.volumes {
            match sum.volumes.last_mut().filter(|it| it.volume == stripe.volume.volume()) {
                Some(volume) => add_stripe(volume, stripe),
                None => sum.volumes.push(of_whole!(stripe => VolumeStatus {
                    volume: stripe.volume.volume();
                    shard state stopped epoch commit_lsn last_lsn in_flight sessions generation
                    blocks has_lease has_quorum members counters latencies
                })),
            }
        }
        status.catch_ups.sort_by_key(|it| it.volume);
        for stripe in status.catch_ups {
            match sum.catch_ups.last_mut().filter(|it| it.volume == stripe.volume.volume()) {
                Some(volume) => {
                    volume.progress.bytes += stripe.progress.bytes;
                    volume.progress.expected_bytes += stripe.progress.expected_bytes;
                }
                None => sum.catch_ups.push(of_whole!(stripe => CatchUpStatus {
                    volume: stripe.volume.volume(); source state last progress for_ms
                })),
            }
        }
        sum
    }
}

fn add_stripe(volume: &mut VolumeStatus<VolumeId>, stripe: VolumeStatus) {
    #[rustfmt::skip]
    let VolumeStatus {
        state, commit_lsn, last_lsn, in_flight, sessions, has_lease, has_quorum, mut members,
        counters, latencies,
        // The first stripe stands for the volume.
        volume: _, shard: _, stopped: _, epoch: _, generation: _, blocks: _,
    } = stripe;
    if volume.state == StateName::Serving {
        volume.state = state;
    }
    volume.has_lease &= has_lease;
    volume.has_quorum &= has_quorum;
    volume.in_flight += in_flight;
    // Each stripe reports the connections of the whole volume.
    volume.sessions = volume.sessions.max(sessions);
    // Each member stays as far behind the sum of the logs as it is behind its own.
    let add = |sum: &mut Lsn, more: Lsn| *sum = Lsn::new(sum.get() + more.get());
    volume.members.iter_mut().for_each(|it| add(&mut it.matched, last_lsn));
    members.iter_mut().for_each(|it| add(&mut it.matched, volume.last_lsn));
    add(&mut volume.last_lsn, last_lsn);
    add(&mut volume.commit_lsn, commit_lsn);
    volume.members.append(&mut members);
    volume.counters = combined!(VolumeCounters, volume.counters, counters;
        sum: reads read_bytes writes write_bytes discards flushes errors failed_reads forged_blocks
            hedged_reads overflowed_reads;
        // The stripes wait at the same time.
        max: limited_ns yielded_ns);
    let (sum, Latencies { reads, writes, flushes }) = (&mut volume.latencies, latencies);
    for (sum, more) in
        [(&mut sum.reads, reads), (&mut sum.writes, writes), (&mut sum.flushes, flushes)]
    {
        sum.counts.iter_mut().zip(more.counts).for_each(|(sum, more)| *sum += more);
        sum.sum_us += more.sum_us;
    }
}

fn add_part(drive: &mut DiskStatus<DriveId>, part: DiskStatus) {
    #[rustfmt::skip]
    let DiskStatus {
        in_flight, failure, replicas, space, log, map_cache, background_rate, work,
        // The first part stands for the drive.
        disk: _, shard: _, label: _, backend: _,
        // Users see these through the reports of the parts, as they do the free space.
        credits: _, recovery: _,
    } = part;
    drive.failure = drive.failure.take().or(failure);
    drive.replicas.extend(replicas);
    drive.in_flight += in_flight;
    drive.space.used_bytes += space.used_bytes;
    drive.background_rate =
        drive.background_rate.into_iter().chain(background_rate).reduce(u64::saturating_add);
    drive.log = combined!(LogSpace, drive.log, log; sum: size_bytes free_bytes);
    drive.work = combined!(DiskCounters, drive.work, work; sum: operations read_bytes errors took);
    drive.map_cache = combined!(MapCacheUsage, drive.map_cache, map_cache;
        sum: limit_bytes used_bytes map_bytes hits misses);
}
