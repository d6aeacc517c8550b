//! The published measurements.

/// A table of `docs/performance.md`.
pub(super) struct Published {
    pub(super) name: &'static str,
    pub(super) command: &'static str,
    /// The directory to use instead of the measured disk.
    pub(super) dir: Option<&'static str>,
    /// Selects the rows to show.
    pub(super) shows: fn(&str) -> bool,
    /// The description of the plot, if the page has one.
    pub(super) plot: Option<&'static str>,
    /// The expected duration on two cores and a disk that writes 300 MB/s.
    pub(super) minutes: u64,
}

const fn table(name: &'static str, minutes: u64, command: &'static str) -> Published {
    Published { name, command, dir: None, shows: |_| true, plot: None, minutes }
}

fn is_rate(row: &str) -> bool {
    row.ends_with(if row.starts_with("1m") { "MB/s" } else { "IOPS" })
}

const TMPFS: Option<&str> = Some("/dev/shm/holdfast-bench");
const STEADY: &str = "sustain --peers holdfast-x3 --rows uniform --area 5GiB --seconds 30 --keep 1 \
    --exact -- --wal-segment-mib 16 --wal-segments 64";
const BURSTS: &str = "compare --peers floor,holdfast-x3 --area 1GiB --seconds 2 --logged 0 \
    --no-syscalls --jobs 4k-randwrite-qd1,4k-randwrite-qd32,4k-randread,1m \
    -- --wal-segment-mib 16 --wal-segments 64";
const CPU: &str = "compare --peers floor,holdfast-x3 --area 256MiB --seconds 1 --rounds 7 \
    --logged 0 --no-syscalls --jobs 4k-randwrite-qd1,4k-randwrite-qd32 \
    -- --wal-segment-mib 16 --wal-segments 64";
const SECURITY: &str = "ratios --peers holdfast-x3,holdfast-tls,holdfast-encrypted --area 256MiB \
    --seconds 1 --jobs 4k-randwrite-qd32,1m -- --wal-segment-mib 16 --wal-segments 32";

/// The most important tables come first, because a slow machine may not reach the last ones.
pub(super) const TABLES: &[Published] = &[
    Published { plot: Some("Writes in each second"), ..table("steady", 6, STEADY) },
    Published { shows: is_rate, plot: Some("Ratios to the floor"), ..table("bursts", 3, BURSTS) },
    Published {
        dir: TMPFS,
        shows: |row| is_rate(row) || row.ends_with("CPU µs"),
        ..table("cpu", 2, CPU)
    },
    Published { dir: TMPFS, ..table("network", 2, "network --rounds 5") },
    Published {
        shows: |row| !row.ends_with("per transaction"),
        ..table("device", 2, "device --pgbench-scale 10")
    },
    table("qos", 2, "qos --rows neighbour --rounds 5 -- --wal-segment-mib 16 --wal-segments 96"),
    table("snapshots", 2, "snapshots --rows reads --area 512MiB --seconds 2 --rounds 5"),
    table("large", 3, "scale --large-volume 2,256"),
    table("security", 2, SECURITY),
    Published { dir: TMPFS, ..table("stripes", 9, "stripes --rounds 9 -- --poll-us 0") },
];

/// The README's rows: a label, and the table, row and column that the figure comes from.
pub(super) const HEADLINES: &[(&str, [&str; 3])] = &[
    ("Burst of 4k random writes, depth 1, IOPS", ["bursts", "4k-randwrite-qd1, IOPS", OURS]),
    ("Burst of 4k random writes, depth 32, IOPS", ["bursts", "4k-randwrite-qd32, IOPS", OURS]),
    ("Burst of 1M writes, MB/s", ["bursts", "1m-write-qd8, MB/s", OURS]),
    ("4k random reads, depth 32, IOPS", ["bursts", "4k-randread-qd32, IOPS", OURS]),
    ("1M reads, MB/s", ["bursts", "1m-read-qd8, MB/s", OURS]),
    ("pgbench, 1 client, ratio to the local disk", ["device", "pgbench, 1 client, TPS", "Ratio"]),
    ("pgbench, 8 clients, ratio to the local disk", ["device", "pgbench, 8 clients, TPS", "Ratio"]),
    (
        "Steady 4k random writes with snapshots, depth 32, IOPS",
        ["steady", "IOPS until applied", "With snapshots"],
    ),
    ("The same without snapshots, IOPS", ["steady", "IOPS until applied", "Without snapshots"]),
];
const OURS: &str = "holdfast-x3";
