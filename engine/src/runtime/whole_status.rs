//! Adds up the statuses of a volume's stripes and of a drive's parts, which users see as one.

use super::{DiskStatus, ShardStatus, StateName, VolumeStatus};
use holdfast_types::Lsn;

impl ShardStatus {
    /// Returns this status with one disk for each drive.
    #[must_use]
    pub fn with_whole_drives(mut self) -> Self {
        for mut part in std::mem::take(&mut self.disks) {
            part.disk = part.disk.drive();
            match self.disks.iter_mut().find(|it| it.disk == part.disk) {
                Some(drive) => drive.absorb(part),
                None => self.disks.push(part),
            }
        }
        self.volumes
            .iter_mut()
            .flat_map(|it| &mut it.members)
            .for_each(|it| it.disk = it.disk.drive());
        self
    }

    /// Returns this status with one engine and at most one catch-up for each volume.
    #[must_use]
    pub fn with_whole_volumes(mut self) -> Self {
        self.volumes.iter_mut().for_each(|it| it.volume = it.volume.whole());
        self.volumes.dedup_by(|stripe, whole| {
            let is_same = stripe.volume == whole.volume;
            if is_same {
                whole.absorb(stripe);
            }
            is_same
        });
        self.catch_ups.iter_mut().for_each(|it| it.volume = it.volume.whole());
        self.catch_ups.sort_by_key(|it| it.volume);
        self.catch_ups.dedup_by(|stripe, whole| {
            let is_same = stripe.volume == whole.volume;
            if is_same {
                whole.progress.bytes += stripe.progress.bytes;
                whole.progress.expected_bytes += stripe.progress.expected_bytes;
            }
            is_same
        });
        self
    }
}

impl VolumeStatus {
    fn absorb(&mut self, stripe: &mut Self) {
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

impl DiskStatus {
    fn absorb(&mut self, part: Self) {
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
