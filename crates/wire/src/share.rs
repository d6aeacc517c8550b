//! How volumes share a disk: an engine reports its load, and the replica answers with the volume's
//! share (ADR 0062). Both need feature level 5. They affect only speed, so any value is valid.
//! From feature level 9, the answer also reports on the drive (ADR 0136).
//!
//! A *depth* is the cost of the requests in flight, in hundredths of a small request.

use serde::{Deserialize, Serialize};

/// The depth of one small request.
pub const REQUEST_DEPTH: u32 = 100;
/// Each multiple of this size in a request adds the cost of one small request, or *unit of work*.
pub const BYTES_PER_REQUEST: usize = 32 << 10;

/// A drive that needs longer for a unit of work counts as sick.
pub const SERVICE_US_MAX: u64 = 5000;
/// A drive is *saturated* if its records have waited for an apply pass for this part of the time.
const PACED_PERCENT_MIN: u32 = 30;
/// A drive that serves several volumes is also saturated if it works for this part of the time.
const BUSY_PERCENT_MIN: u64 = 80;
/// Such a drive is slower than another if it delivers less than this percentage of the other's
/// peak. An equal drive delivers half of it in the worst case.
const SLOWER_PERCENT: u64 = 40;
/// It is also slower below this percentage of what the other delivers at the same time. Clients that
/// want little more than a slow drive can do never show the other's peak.
const OUTRUN_PERCENT: u64 = 75;

/// Engine to replica: the volume's recent load on the replica's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientLoad {
    /// The volume's weight.
    pub weight: u32,
    /// The mean depth of the volume's client requests, including those that waited for a share.
    pub depth: u32,
    /// The latency of client requests, as a percentage of the lowest recent latency.
    pub slowdown_percent: u32,
    /// Whether the engine also reads for a backup.
    pub has_background: bool,
    /// Whether the answer should have a [`DriveReport`]. On the wire, the frame kind encodes this.
    #[serde(skip)]
    pub wants_report: bool,
}

/// Replica to engine: how much of the disk the volume may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskShare {
    /// The limit on the depth of client requests, if the volume crowds out another one.
    pub depth: Option<u32>,
    /// The limit on background reads, if the disk has clients.
    pub background_bytes_per_s: Option<u64>,
    /// The state of the drive, if the engine asked for it. It has a frame kind of its own.
    #[serde(skip)]
    pub drive: Option<DriveReport>,
}

/// What a drive says about itself. It covers all volumes, and excludes waits for a CPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveReport {
    /// The recent time for a unit of work, or the length of a stall.
    pub service_us: u32,
    /// The time that the drive needs for the reads that wait for it.
    pub read_delay_us: u32,
    /// The recent part of the time in which records waited because the replica paced them.
    pub paced_percent: u32,
    /// The number of volumes that use the drive.
    pub volumes: u32,
    /// What the drive has delivered in the last seconds, without the reads that found no queue.
    pub recent: Throughput,
    /// The most that it has written in the last minutes.
    pub peak: Throughput,
}

impl DriveReport {
    /// Returns whether the drive's load explains its delays, because it is about as fast as the
    /// `others`. Repairing or replacing it would not help.
    #[must_use]
    pub fn is_saturated(&self, others: impl Iterator<Item = Self>) -> bool {
        (self.paced_percent >= PACED_PERCENT_MIN || self.volumes > 1 && self.is_busy())
            && self.keeps_up_with(others)
    }

    /// Returns whether the drive has worked for most of the recent time.
    fn is_busy(&self) -> bool {
        self.busy_percent() >= BUSY_PERCENT_MIN
    }

    /// Returns whether a drive that is at its limit is neither sick nor slower than one of the `others`.
    #[must_use]
    pub fn keeps_up_with(&self, mut others: impl Iterator<Item = Self>) -> bool {
        let is_outrun_by = |Self { recent, peak, .. }| {
            // Reads may have a limit of their own, and the peak has none of them.
            let present = Throughput {
                requests_per_s: recent.requests_per_s.min(peak.requests_per_s),
                bytes_per_s: recent.bytes_per_s.min(peak.bytes_per_s),
            };
            self.recent.is_below(SLOWER_PERCENT, peak)
                || self.is_busy() && self.recent.is_below(OUTRUN_PERCENT, present)
        };
        u64::from(self.service_us) <= SERVICE_US_MAX && !others.any(is_outrun_by)
    }

    /// Returns the recent part of the time in which the drive has worked.
    #[must_use]
    pub fn busy_percent(&self) -> u64 {
        let Throughput { requests_per_s, bytes_per_s } = self.recent;
        let units_per_s = requests_per_s.saturating_add(bytes_per_s / BYTES_PER_REQUEST as u64);
        units_per_s.saturating_mul(self.service_us.into()) / 10_000
    }
}

/// A rate of disk operations. A drive may be limited by either of the two figures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    /// Operations per second.
    pub requests_per_s: u64,
    /// Bytes per second, of reads and writes together.
    pub bytes_per_s: u64,
}

impl Throughput {
    /// Returns whether both figures are below `percent` of those of `other`. A saturated drive
    /// reaches one of its limits, so it is never far below an equal drive in both.
    #[must_use]
    pub fn is_below(self, percent: u64, other: Self) -> bool {
        let is_below =
            |own: u64, other: u64| own.saturating_mul(100) < other.saturating_mul(percent);
        is_below(self.requests_per_s, other.requests_per_s)
            && is_below(self.bytes_per_s, other.bytes_per_s)
    }
}
