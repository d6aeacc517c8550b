//! A volume's I/O counters and latency histograms.

use super::ops::{InFlightKind, InFlightOp, WriteBody};
use super::{Latencies, qos::ThrottleCause};
use holdfast_block::{BlockError, Reply};
use std::time::Duration;

/// A volume's I/O counters since it was attached. They only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeCounters {
    /// Reads answered with data.
    pub reads: u64,
    /// Bytes returned by successful reads.
    pub read_bytes: u64,
    /// Writes acknowledged.
    pub writes: u64,
    /// Bytes written by acknowledged writes.
    pub write_bytes: u64,
    /// Flushes answered.
    pub flushes: u64,
    /// Discards and write-zeroes acknowledged.
    pub discards: u64,
    /// Requests answered with an error.
    pub errors: u64,
    /// Reads that a replica failed because of a bad block or its disk; another replica
    /// answers them, if there is one.
    pub failed_reads: u64,
    /// Copies of encrypted blocks that passed their checksum but had a stale version or did not
    /// decrypt.
    pub forged_blocks: u64,
    /// The time in nanoseconds for which requests have waited for the volume's limits.
    pub limited_ns: u64,
    /// The time in nanoseconds for which requests have waited for the volume's share of a disk.
    pub yielded_ns: u64,
    /// Reads that were sent to a further replica because they were late.
    pub hedged_reads: u64,
    /// Reads that went to another replica because the nearest one was busy.
    pub overflowed_reads: u64,
}

#[derive(Debug, Default)]
pub(super) struct VolumeStats {
    counters: VolumeCounters,
    latencies: Latencies,
}

impl VolumeStats {
    pub(super) fn counters(&self) -> VolumeCounters {
        self.counters
    }

    pub(super) fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    /// Counts a completed request.
    pub(super) fn answered(
        &mut self,
        op: &InFlightOp,
        result: &Result<Reply, BlockError>,
        took: Duration,
    ) {
        let (counters, latencies) = (&mut self.counters, &mut self.latencies);
        match (&op.kind, result) {
            // A miscompare is a normal outcome, not an error.
            (_, Err(BlockError::Miscompare { .. })) => {}
            (_, Err(_)) => counters.errors += 1,
            (InFlightKind::Read(fetch), Ok(_)) if op.is_continuation => {
                counters.read_bytes += fetch.len
            }
            (InFlightKind::Write(write), Ok(_)) if op.is_continuation => match write.body {
                WriteBody::Filling(_) | WriteBody::Data(_) => counters.write_bytes += write.len,
                WriteBody::Discard | WriteBody::Zero { .. } => {}
            },
            (InFlightKind::Read(fetch), Ok(_)) => {
                counters.reads += 1;
                counters.read_bytes += fetch.len;
                latencies.reads.note(took);
            }
            (InFlightKind::Write(write), Ok(_)) => match write.body {
                WriteBody::Filling(_) | WriteBody::Data(_) => {
                    counters.writes += 1;
                    counters.write_bytes += write.len;
                    latencies.writes.note(took);
                }
                WriteBody::Discard | WriteBody::Zero { .. } => counters.discards += 1,
            },
            (InFlightKind::Flush(_), Ok(_)) if !op.is_continuation => self.flushed(took),
            (InFlightKind::Flush(_) | InFlightKind::Status { .. }, Ok(_)) => {}
        }
    }

    pub(super) fn flushed(&mut self, took: Duration) {
        self.counters.flushes += 1;
        self.latencies.flushes.note(took);
    }

    pub(super) fn throttled(&mut self, cause: ThrottleCause, ns: u64) {
        match cause {
            ThrottleCause::Limit => self.counters.limited_ns += ns,
            ThrottleCause::DiskShare => self.counters.yielded_ns += ns,
        }
    }

    pub(super) fn error(&mut self) {
        self.counters.errors += 1;
    }

    pub(super) fn read_failed(&mut self) {
        self.counters.failed_reads += 1;
    }

    pub(super) fn hedged(&mut self) {
        self.counters.hedged_reads += 1;
    }

    pub(super) fn overflowed(&mut self) {
        self.counters.overflowed_reads += 1;
    }

    /// Counts a forged copy and returns the new total.
    pub(super) fn forged(&mut self) -> u64 {
        self.counters.forged_blocks += 1;
        self.counters.forged_blocks
    }
}
