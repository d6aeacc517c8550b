//! Adds the statuses of a volume's stripes up, for metrics and diagnostics.

use super::{ShardStatus, StateName, VolumeStatus};
use holdfast_types::Lsn;

impl ShardStatus {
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
        sum.errors += more.errors;
        sum.failed_reads += more.failed_reads;
        sum.forged_blocks += more.forged_blocks;
        // The stripes wait at the same time.
        sum.limited_ns = sum.limited_ns.max(more.limited_ns);
        sum.yielded_ns = sum.yielded_ns.max(more.yielded_ns);
        let (sum, more) = (&mut self.latencies, &stripe.latencies);
        for (sum, more) in [(&mut sum.reads, more.reads), (&mut sum.writes, more.writes)] {
            sum.counts.iter_mut().zip(more.counts).for_each(|(sum, more)| *sum += more);
            sum.sum_us += more.sum_us;
        }
    }
}
