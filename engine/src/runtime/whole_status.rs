//! Adds up the statuses of a volume's stripes and of a drive's parts, which users see as one.

use super::{CatchUpStatus, DiskStatus, PeerStatus, ShardStatus, StateName, VolumeStatus};
use holdfast_types::{DriveId, Lsn, VolumeId};

/// A node's data plane as users see it.
#[derive(Clone, Debug)]
pub struct SummedStatus {
    /// One entry for each drive.
    pub disks: Vec<DiskStatus<DriveId>>,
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

impl ShardStatus {
    /// Adds up the stripes of each volume, and the parts of each drive.
    #[must_use]
    pub fn summed(mut self) -> SummedStatus {
        let mut sum = SummedStatus {
            disks: Vec::new(),
            volumes: Vec::new(),
            catch_ups: Vec::new(),
            peers: self.peers,
        };
        for part in self.disks {
            match sum.disks.iter_mut().find(|it| it.disk == part.disk.drive()) {
                Some(drive) => drive.absorb(part),
                None => sum.disks.push(of_whole!(part => DiskStatus {
                    disk: part.disk.drive();
                    shard label backend credits in_flight failure recovery replicas space log
                    map_cache background_rate work
                })),
            }
        }
        for stripe in self.volumes {
            match sum.volumes.last_mut().filter(|it| it.volume == stripe.volume.volume()) {
                Some(volume) => volume.absorb(stripe),
                None => sum.volumes.push(of_whole!(stripe => VolumeStatus {
                    volume: stripe.volume.volume();
                    shard state stopped epoch commit_lsn last_lsn in_flight sessions generation
                    blocks has_lease has_quorum members counters latencies
                })),
            }
        }
        self.catch_ups.sort_by_key(|it| it.volume);
        for stripe in self.catch_ups {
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

impl VolumeStatus<VolumeId> {
    fn absorb(&mut self, mut stripe: VolumeStatus) {
        if self.state == StateName::Serving {
            self.state = stripe.state;
        }
        self.has_lease &= stripe.has_lease;
        self.has_quorum &= stripe.has_quorum;
        self.in_flight += stripe.in_flight;
        self.sessions = self.sessions.max(stripe.sessions);
        // Each member stays as far behind the sum of the logs as it is behind its own.
        let add = |sum: &mut Lsn, more: Lsn| *sum = Lsn::new(sum.get() + more.get());
        self.members.iter_mut().for_each(|it| add(&mut it.matched, stripe.last_lsn));
        stripe.members.iter_mut().for_each(|it| add(&mut it.matched, self.last_lsn));
        add(&mut self.last_lsn, stripe.last_lsn);
        add(&mut self.commit_lsn, stripe.commit_lsn);
        self.members.append(&mut stripe.members);
        let (sum, more) = (&mut self.counters, stripe.counters);
        sum.reads += more.reads;
        sum.read_bytes += more.read_bytes;
        sum.writes += more.writes;
        sum.write_bytes += more.write_bytes;
        sum.discards += more.discards;
        sum.flushes += more.flushes;
        sum.errors += more.errors;
        sum.failed_reads += more.failed_reads;
        sum.forged_blocks += more.forged_blocks;
        // The stripes wait at the same time.
        sum.limited_ns = sum.limited_ns.max(more.limited_ns);
        sum.yielded_ns = sum.yielded_ns.max(more.yielded_ns);
        let (sum, more) = (&mut self.latencies, &stripe.latencies);
        for (sum, more) in [
            (&mut sum.reads, more.reads),
            (&mut sum.writes, more.writes),
            (&mut sum.flushes, more.flushes),
        ] {
            sum.counts.iter_mut().zip(more.counts).for_each(|(sum, more)| *sum += more);
            sum.sum_us += more.sum_us;
        }
    }
}

impl DiskStatus<DriveId> {
    fn absorb(&mut self, part: DiskStatus) {
        self.failure = self.failure.take().or(part.failure);
        self.replicas.extend(part.replicas);
        self.in_flight += part.in_flight;
        self.space.used_bytes += part.space.used_bytes;
        // Writers wait for the fullest log, so that one stands for the drive.
        if part.log.free_bytes.saturating_mul(self.log.size_bytes >> 20)
            < self.log.free_bytes.saturating_mul(part.log.size_bytes >> 20)
        {
            self.log = part.log;
        }
        self.background_rate = self
            .background_rate
            .into_iter()
            .chain(part.background_rate)
            .reduce(u64::saturating_add);
        self.work.operations += part.work.operations;
        self.work.read_bytes += part.work.read_bytes;
        self.work.errors += part.work.errors;
        self.work.took += part.work.took;
        let (sum, more) = (&mut self.map_cache, part.map_cache);
        sum.limit_bytes += more.limit_bytes;
        sum.used_bytes += more.used_bytes;
        sum.map_bytes += more.map_bytes;
        sum.hits += more.hits;
        sum.misses += more.misses;
    }
}
