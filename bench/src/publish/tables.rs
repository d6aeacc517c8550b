//! The published measurements.

/// A table of `docs/performance.md`.
pub(super) struct Published {
    pub(super) name: &'static str,
    pub(super) command: &'static str,
    /// The name of a released table that this one replaces.
    pub(super) alias: Option<&'static str>,
    /// What holds the data, if that is not the file system of `--dir`.
    pub(super) drives: Option<&'static str>,
    /// Selects the rows to show.
    pub(super) shows: fn(&str) -> bool,
    /// The description of the plot, if the page has one.
    pub(super) plot: Option<&'static str>,
    /// Whether it measures the previous release and the running peers too.
    pub(super) has_peers: bool,
    /// The expected duration on two cores and a disk that writes 300 MB/s.
    pub(super) minutes: u64,
}

const fn table(name: &'static str, minutes: u64, command: &'static str) -> Published {
    Published {
        name,
        command,
        alias: None,
        drives: None,
        shows: |_| true,
        plot: None,
        has_peers: false,
        minutes,
    }
}

fn is_rate(row: &str) -> bool {
    row.ends_with(if row.starts_with("1m") { "MB/s" } else { "IOPS" })
}

const CAPPED: Option<&str> = Some("simulated cloud disks");
const FAST: Option<&str> = Some("fast drives");
const MACHINE: &str = "machine --rows reads,writes,snapshot --seconds 5";
/// A round lasts about as long as an apply pass and the pause after it.
const SLOW_DATABASE: &str =
    "machine --machine small --rows pgbench --pgbench-scale 52 --seconds 15";
const STEADY: &str = "sustain --peers holdfast-x3 --rows uniform --area 3GiB --seconds 20 --keep 1 \
    --exact -- --capacity 32GiB";
const BURSTS: &str = "compare --peers floor,holdfast-x3 --area 1GiB --seconds 2 --logged 0 \
    --no-syscalls --jobs 4k-randwrite-qd1,4k-randwrite-qd32,4k-randread,1m -- --capacity 32GiB";
/// Each write job fills the log twice, or runs for 20 s.
const PEERS: &str = "compare --peers holdfast-x3,holdfast-other,ceph --area 1GiB --seconds 5 \
    --logged 1GiB --seconds-max 20 --no-syscalls \
    --jobs 4k-randwrite-qd1,4k-randwrite-qd32,4k-randread-qd32,4k-randrw70,1m -- --capacity 16GiB";
const SECURITY: &str = "ratios --peers holdfast-x3,holdfast-tls,holdfast-encrypted --area 256MiB \
    --seconds 1 --jobs 4k-randwrite-qd32,1m -- --capacity 16GiB";

/// The most important tables come first, because a slow machine may not reach the last ones.
pub(super) const TABLES: &[Published] = &[
    // A pass applies 45% of a 2 GiB log, which takes up to 80 s at the cap. The writes need five.
    Published { drives: CAPPED, ..table("machine", 9, MACHINE) },
    Published { drives: CAPPED, ..table("database", 5, "machine --rows pgbench") },
    Published { drives: CAPPED, ..table("slow-database", 9, SLOW_DATABASE) },
    Published {
        drives: FAST,
        alias: Some("cpu"),
        ..table("fast", 3, "fast --rows fuse,reads,writes,snapshot")
    },
    Published { drives: FAST, ..table("stripes", 2, "fast --rows stripes --seconds 3") },
    Published { plot: Some("Writes in each second"), ..table("steady", 4, STEADY) },
    Published { shows: is_rate, plot: Some("Ratios to the floor"), ..table("bursts", 2, BURSTS) },
    Published { shows: is_rate, has_peers: true, ..table("peers", 14, PEERS) },
    Published { drives: FAST, ..table("network", 1, "network --fast-drives") },
    Published {
        shows: |row| !row.ends_with("per transaction"),
        ..table("device", 2, "device -- --capacity 32GiB")
    },
    table("qos", 1, "qos --rows neighbour -- --capacity 32GiB"),
    table("snapshots", 2, "snapshots --rows reads --area 512MiB --seconds 2 -- --capacity 16GiB"),
    table("large", 3, "scale --large-volume 2,256"),
    table("security", 2, SECURITY),
];

/// The README's rows: a label, and the table, row and column that the figure comes from.
pub(super) const HEADLINES: &[(&str, [&str; 3])] = &[
    (
        "Cloud: 4k random reads, depth 32, ratio to one disk",
        ["machine", "4k-randread-qd32, IOPS", "Ratio"],
    ),
    ("Cloud: 1M reads, ratio to one disk", ["machine", "1m-read-qd8, MB/s", "Ratio"]),
    (
        "Cloud: 1M reads after a snapshot, ratio to one disk",
        ["machine", "1m-read-qd8 after a snapshot, MB/s", "Ratio"],
    ),
    (
        "Cloud: sustained 4k random writes, ratio to one disk",
        ["machine", "Sustained 4k-randwrite-qd256, IOPS", "Ratio"],
    ),
    ("Cloud: longest write at depth 256, ms", ["machine", "Longest write, ms", "Holdfast"]),
    (
        "Cloud: pgbench, 16 clients, ratio to one disk",
        ["database", "pgbench, 16 clients, TPS", "Ratio"],
    ),
    (
        "The same with disks of 500 requests a second",
        ["slow-database", "pgbench, 16 clients, TPS", "Ratio"],
    ),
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
