//! Settings that the quick start hands to each of its nodes, and a node takes itself.

use super::values::{Backend, Span, size};
use clap::{Args, value_parser};
use holdfast_node::LogDisk;
use std::path::PathBuf;

/// Heading of what concerns disks.
pub(crate) const DISKS: &str = "Disks";
/// Heading of what concerns time.
pub(crate) const TIMING: &str = "Timing (the same on all nodes of a cluster)";

/// How disks are run and laid out.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = DISKS)]
pub(crate) struct StoreArgs {
    /// What carries disk I/O out.
    #[arg(long, value_enum, default_value_t = Backend::Auto, env = "HOLDFAST_BACKEND")]
    pub(crate) backend: Backend,

    /// MiB of a segment of each disk's write-ahead log, which is also its write-back cache; 64 when
    /// only --wal-segments is given. A log in a directory takes another size while the disk is in
    /// use, one on a device keeps that of its format [default: a 32nd of the disk for the log, 64 MiB to 8 GiB]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1024), env = "HOLDFAST_WAL_SEGMENT_MIB")]
    pub(crate) wal_segment_mib: Option<u32>,

    /// Segments of each disk's write-ahead log; 16 when only --wal-segment-mib is given [default: see above]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(4..=1024), env = "HOLDFAST_WAL_SEGMENTS")]
    pub(crate) wal_segments: Option<u32>,

    /// A directory on a faster disk for the write-ahead logs of all disks. They move there while in
    /// use; from then on no disk opens without its log, and when this disk fails, all fail with it
    /// [default: each log is on its own disk]
    #[arg(long, value_name = "DIR", env = "HOLDFAST_WAL_DISK")]
    pub(crate) wal_disk: Option<PathBuf>,

    /// Instead of --wal-disk: the logs are there and come back to their own disks, after which DIR
    /// is not needed any more. `holdfast disk list` shows where they are.
    #[arg(long, value_name = "DIR", conflicts_with = "wal_disk", env = "HOLDFAST_WAL_DISK_LEAVE")]
    pub(crate) wal_disk_leave: Option<PathBuf>,

    /// Most MiB of the write-ahead log that may hold what is not in its place yet; each GiB takes
    /// up to 32 MB of memory [default: 4096, or what the log takes]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=65536), env = "HOLDFAST_UNAPPLIED_MIB")]
    pub(crate) unapplied_mib: Option<u32>,

    /// Most that data may take on a disk, such as 100GiB. A directory keeps the value that it was
    /// formatted with; a raw device grows up to the current value [default: all]
    #[arg(long, value_name = "SIZE", value_parser = size, env = "HOLDFAST_CAPACITY")]
    pub(crate) capacity: Option<u64>,
}

impl StoreArgs {
    /// Segment MiB and segments when one of them is given alone.
    const ALONE: (u32, u32) = (64, 16);

    /// MiB of a segment, and segments, of a log whose shape was said.
    pub(crate) fn log_shape(&self) -> Option<(u32, u32)> {
        let (mib, segments) = Self::ALONE;
        let is_said = self.wal_segment_mib.is_some() || self.wal_segments.is_some();
        let shape = (self.wal_segment_mib.unwrap_or(mib), self.wal_segments.unwrap_or(segments));
        is_said.then_some(shape)
    }

    /// Where the logs are, if not on their own disks.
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

/// How long to wait for what. All nodes of a cluster should have the same.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = TIMING)]
pub(crate) struct TimingArgs {
    /// How long a node may serve reads without hearing from the others; what a hand-over
    /// from a node that is gone has to wait. Before it is made shorter, stop all nodes for as
    /// long as it was.
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = value_parser!(u32).range(100..=60_000), env = "HOLDFAST_LEASE_MS")]
    pub(crate) lease_ms: u32,

    /// A replica that does not keep up for so long is taken out of its volume's set, so
    /// that the set can lose another; it is caught up and counted again when it is back.
    #[arg(long, value_name = "MS", default_value_t = 5000, value_parser = value_parser!(u32).range(500..=3_600_000), env = "HOLDFAST_SHRINK_AFTER_MS")]
    pub(crate) shrink_after_ms: u32,

    /// A busy node looks for the next request for so many microseconds before it sleeps: less latency for
    /// processor time that nobody else wants. 0 never does; take that under a limit of less than one CPU.
    #[arg(long, value_name = "US", default_value_t = 100, value_parser = value_parser!(u32).range(0..=400), env = "HOLDFAST_POLL_US")]
    pub(crate) poll_us: u32,

    /// A replica whose node is away for longer, or whose disk has failed, is built anew on another
    /// node, and another one votes in the metadata group: 90s, 10m, 2h, or never.
    #[arg(long, value_name = "TIME", default_value = "10m", env = "HOLDFAST_REPLACE_AFTER")]
    pub(crate) replace_after: Span,

    /// The replicas of each volume are read and compared in the background after so long: 12h, 14d, or
    /// never. Blocks that a disk has lost are written anew from another replica.
    #[arg(long, value_name = "TIME", default_value = "14d", env = "HOLDFAST_SCRUB_EVERY")]
    pub(crate) scrub_every: Span,

    /// What that reads of each replica in a second at most.
    #[arg(long, value_name = "MIB", default_value_t = 32, value_parser = value_parser!(u32).range(1..=100_000), env = "HOLDFAST_SCRUB_MIB")]
    pub(crate) scrub_mib: u32,

    /// A request that waits longer, for replicas that cannot be reached, is answered with
    /// an error; a write answered so may still happen. 0 waits for ever.
    #[arg(long, value_name = "MS", default_value_t = 0, env = "HOLDFAST_IO_TIMEOUT_MS")]
    pub(crate) io_timeout_ms: u32,

    /// How often the leader of the metadata group says that it is there.
    #[arg(long, value_name = "MS", default_value_t = 150, value_parser = value_parser!(u32).range(10..=10_000), env = "HOLDFAST_HEARTBEAT_MS")]
    pub(crate) heartbeat_ms: u32,

    /// A metadata voter that hears nothing of a leader for a time between this and
    /// --election-max-ms elects a new one.
    #[arg(long, value_name = "MS", default_value_t = 600, value_parser = value_parser!(u32).range(50..=60_000), env = "HOLDFAST_ELECTION_MIN_MS")]
    pub(crate) election_min_ms: u32,

    /// See --election-min-ms.
    #[arg(long, value_name = "MS", default_value_t = 1200, value_parser = value_parser!(u32).range(100..=120_000), env = "HOLDFAST_ELECTION_MAX_MS")]
    pub(crate) election_max_ms: u32,
}
