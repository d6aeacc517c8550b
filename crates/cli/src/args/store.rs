//! The node settings that the quick start also accepts and passes to each of its nodes.

use super::{
    typed,
    values::{Backend, DurationArg, size},
};
use clap::Args;
use holdfast_local::{LogDisk, SHARDS_MAX};
use std::path::PathBuf;

/// The help heading of the disk settings.
pub(crate) const DISKS: &str = "Disks";
/// The help heading of the timing settings.
pub(crate) const TIMING: &str = "Timing (the same on all nodes of a cluster)";

/// The I/O backend and the layout of disks.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = DISKS)]
pub(crate) struct StoreArgs {
    /// Number of data plane threads, each of which serves some of the disks and volumes [default:
    /// one for each disk or part of a disk, within the limits on CPUs and memory]
    #[arg(long, value_name = "N", value_parser = typed::count::<u16>(1..=SHARDS_MAX), env = "HOLDFAST_SHARDS")]
    pub(crate) shards: Option<u16>,

    /// Number of shards that serve each new disk. They share its free space, and the disk keeps the
    /// number [default: one, which is best unless a CPU limits the disk]
    #[arg(long, value_name = "N", value_parser = typed::count::<u8>(1..=holdfast_types::STRIPES_MAX), env = "HOLDFAST_DISK_SHARDS")]
    pub(crate) disk_shards: Option<u8>,
    /// Divide each new directory of --disk into this many separate disks of equal capacity. Prefer
    /// --disk-shards. Existing disks and raw devices stay whole.
    #[arg(long, hide = true, value_name = "N", default_value_t = 1, value_parser = typed::count::<u16>(1..=SHARDS_MAX), env = "HOLDFAST_DISK_PARTS")]
    pub(crate) disk_parts: u16,

    /// The disk I/O backend.
    #[arg(long, value_enum, default_value_t = Backend::Auto, env = "HOLDFAST_BACKEND")]
    pub(crate) backend: Backend,

    /// Segment size in MiB of each disk's write-ahead log, which is also its write-back cache; 64
    /// if only --wal-segments is given. A log in a directory is resized online, and a log on a raw
    /// device keeps the size it was formatted with [default: the log takes 1/32 of the disk, from
    /// 64 MiB to 8 GiB]
    #[arg(long, value_name = "N", value_parser = typed::mebibytes(1..=1024), env = "HOLDFAST_WAL_SEGMENT_MIB")]
    pub(crate) wal_segment_mib: Option<u32>,

    /// Number of segments in each disk's write-ahead log; 16 if only --wal-segment-mib is given
    /// [default: see --wal-segment-mib]
    #[arg(long, value_name = "N", value_parser = typed::count::<u32>(4..=1024), env = "HOLDFAST_WAL_SEGMENTS")]
    pub(crate) wal_segments: Option<u32>,

    /// A directory on a faster disk for the write-ahead logs of all disks. The logs move there
    /// online. Afterwards no disk opens without its log, so a failure of this disk fails them all
    /// [default: each log is on its own disk]
    #[arg(long, value_name = "DIR", value_parser = typed::path(), env = "HOLDFAST_WAL_DISK")]
    pub(crate) wal_disk: Option<PathBuf>,

    /// Use instead of --wal-disk to move the logs from DIR back to their own disks, after which DIR
    /// is no longer needed. `holdfast disk list` shows where the logs are.
    #[arg(long, value_name = "DIR", conflicts_with = "wal_disk", value_parser = typed::path(), env = "HOLDFAST_WAL_DISK_LEAVE")]
    pub(crate) wal_disk_leave: Option<PathBuf>,

    /// Maximum MiB of logged writes that are not yet applied to the data area. Each GiB needs up to
    /// 64 MiB of memory [default: twice the process's memory limit, divided among the disks;
    /// at most 4096, or as much as the log holds]
    #[arg(long, value_name = "N", value_parser = typed::mebibytes(1..=65536), env = "HOLDFAST_UNAPPLIED_MIB")]
    pub(crate) unapplied_mib: Option<u32>,

    /// Maximum MiB of memory in which each disk caches its block maps. A read whose map is not
    /// cached needs a further disk request [default: 1/16 of the process's memory limit, divided
    /// among the disks]
    #[arg(long, value_name = "N", value_parser = typed::mebibytes(1..=1_048_576), env = "HOLDFAST_MAP_CACHE_MIB")]
    pub(crate) map_cache_mib: Option<u32>,

    /// Maximum space for data on each disk, such as 100GiB. A directory keeps the value that it was
    /// formatted with; a raw device grows up to the current value [default: all]
    #[arg(long, value_name = "SIZE", value_parser = size, env = "HOLDFAST_CAPACITY")]
    pub(crate) capacity: Option<u64>,
}

impl StoreArgs {
    /// The default segment size in MiB and segment count, used when only one of them is given.
    const DEFAULT_LOG_SHAPE: (u32, u32) = (64, 16);

    /// Returns the log's segment size in MiB and its segment count, if either was given.
    pub(crate) fn log_shape(&self) -> Option<(u32, u32)> {
        let (mib, segments) = Self::DEFAULT_LOG_SHAPE;
        let is_given = self.wal_segment_mib.is_some() || self.wal_segments.is_some();
        let shape = (self.wal_segment_mib.unwrap_or(mib), self.wal_segments.unwrap_or(segments));
        is_given.then_some(shape)
    }

    /// Returns the separate disk for write-ahead logs, if one was given.
    pub(crate) fn log_disk(&self) -> Option<LogDisk> {
        let (path, leave) = match (&self.wal_disk, &self.wal_disk_leave) {
            (Some(path), _) => (path, false),
            (None, path) => (path.as_ref()?, true),
        };
        Some(LogDisk { path: path.clone(), leave })
    }
}

/// Faults for tests of the program as a process.
#[derive(Clone, Debug, Args)]
pub(crate) struct FaultArg {
    /// Faults to inject below the store, for tests.
    #[arg(long, hide = true, env = holdfast_io::fault::FAULTS_ENV)]
    pub(crate) fault: Option<String>,
}

/// Timeouts and intervals. Use the same values on all nodes.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = TIMING)]
pub(crate) struct TimingArgs {
    /// How long an engine may serve reads without contacting a quorum. A failover from a lost node
    /// waits this long. Before you shorten it, stop all nodes for at least the old duration.
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = typed::millis(100..=60_000), env = "HOLDFAST_LEASE_MS")]
    pub(crate) lease_ms: u32,

    /// Remove a replica from its volume's replica set after it has not kept up for this long, so
    /// that the volume can tolerate another failure. It rejoins once it has caught up.
    #[arg(long, value_name = "MS", default_value_t = 5000, value_parser = typed::millis(500..=3_600_000), env = "HOLDFAST_SHRINK_AFTER_MS")]
    pub(crate) shrink_after_ms: u32,

    /// Microseconds for which a busy node polls for the next request before it sleeps, trading idle
    /// CPU time for lower latency. 0 disables polling; use that under a limit of less than one CPU.
    #[arg(long, value_name = "US", default_value_t = 100, value_parser = typed::micros(0..=400), env = "HOLDFAST_POLL_US")]
    pub(crate) poll_us: u32,

    /// Replace the replicas and the metadata vote of a node that is offline for this long: 90s,
    /// 10m, 2h, or never. Replicas on a failed disk are rebuilt without this delay.
    #[arg(long, value_name = "TIME", default_value = "10m", env = "HOLDFAST_REPLACE_AFTER")]
    pub(crate) replace_after: DurationArg,

    /// Forget a compute node that serves no volume and is offline for this long: 90s, 10m, or never.
    /// It joins again when it returns. Use the same value on all storage nodes.
    #[arg(long, value_name = "TIME", default_value = "10m", env = "HOLDFAST_FORGET_AFTER")]
    pub(crate) forget_after: DurationArg,

    /// Interval between background scrubs, which read and compare the replicas of each volume: 12h,
    /// 14d, or never. Bad blocks are repaired from another replica.
    #[arg(long, value_name = "TIME", default_value = "14d", env = "HOLDFAST_SCRUB_EVERY")]
    pub(crate) scrub_every: DurationArg,

    /// Maximum scrub rate for each replica, in MiB per second [default: what clients leave]
    #[arg(long, value_name = "MIB", value_parser = typed::mebibytes(1..=100_000), env = "HOLDFAST_SCRUB_MIB")]
    pub(crate) scrub_mib: Option<u32>,

    /// Fail a request that waits longer than this for unreachable replicas. A write that timed out
    /// may still take effect. 0 waits forever.
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = typed::millis(0..=u32::MAX), env = "HOLDFAST_IO_TIMEOUT_MS")]
    pub(crate) io_timeout_ms: u32,

    /// Heartbeat interval of the metadata group's leader.
    #[arg(long, value_name = "MS", default_value_t = 150, value_parser = typed::millis(10..=10_000), env = "HOLDFAST_HEARTBEAT_MS")]
    pub(crate) heartbeat_ms: u32,

    /// Minimum election timeout. A metadata voter starts an election if it has not heard from a
    /// leader for a time between this and --election-max-ms.
    #[arg(long, value_name = "MS", default_value_t = 600, value_parser = typed::millis(50..=60_000), env = "HOLDFAST_ELECTION_MIN_MS")]
    pub(crate) election_min_ms: u32,

    /// Maximum election timeout; see --election-min-ms.
    #[arg(long, value_name = "MS", default_value_t = 1200, value_parser = typed::millis(100..=120_000), env = "HOLDFAST_ELECTION_MAX_MS")]
    pub(crate) election_max_ms: u32,
}
