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
/// The warm-up includes the change to a cached backlog (ADR 0136), which takes about 30 s.
const PAGES: &str = "machine --rows pages --seconds 6";
const TRANSACTIONS: &str =
    "machine --rows pgbench-in-memory,mariadb --pgbench-scale 10 --seconds 5";
const DATABASE: &str = "machine --rows pgbench --latency-us 500 --seconds 7";
const STEADY: &str = "sustain --peers holdfast-x3 --rows uniform --area 3GiB --seconds 20 --keep 1 \
    --exact -- --capacity 32GiB";
const BURSTS: &str = "compare --peers floor,holdfast-x3 --area 1GiB --seconds 2 --logged 0 \
    --no-syscalls --jobs 4k-randwrite-qd1,4k-randwrite-qd32,4k-randread,1m -- --capacity 32GiB";
/// Each write job fills the log twice, or runs for 8 s.
const PEERS: &str = "compare --peers holdfast-x3,holdfast-other,ceph --area 1GiB --seconds 3 \
    --logged 512MiB --seconds-max 8 --no-syscalls \
    --jobs 4k-randwrite-qd1,4k-randwrite-qd32,4k-randread-qd32,4k-randrw70,1m -- --capacity 8GiB";
const SECURITY: &str = "ratios --peers holdfast-x3,holdfast-tls,holdfast-encrypted --area 256MiB \
    --seconds 1 --jobs 4k-randwrite-qd32,1m -- --capacity 16GiB";

/// The most important tables come first, because a slow machine may not reach the last ones.
pub(super) const TABLES: &[Published] = &[
    Published {
        drives: CAPPED,
        shows: |row| !row.ends_with("per second") && !row.ends_with("MiB"),
        ..table("pages", 5, PAGES)
    },
    Published { drives: CAPPED, ..table("transactions", 7, TRANSACTIONS) },
    Published { drives: CAPPED, alias: Some("slow-database"), ..table("database", 5, DATABASE) },
    // A pass applies 45% of a 2 GiB log, which takes up to 80 s at the cap. The writes need five.
    Published { drives: CAPPED, ..table("machine", 9, MACHINE) },
    Published {
        drives: FAST,
        alias: Some("cpu"),
        ..table("fast", 3, "fast --rows fuse,reads,writes,snapshot")
    },
    Published { drives: FAST, ..table("stripes", 2, "fast --rows stripes --seconds 3") },
    Published {
        shows: |row| !["Until applied", "Stalls"].iter().any(|it| row.starts_with(it)),
        plot: Some("Writes in each second"),
        ..table("steady", 4, STEADY)
    },
    Published { shows: is_rate, plot: Some("Ratios to the floor"), ..table("bursts", 2, BURSTS) },
    Published { shows: is_rate, has_peers: true, ..table("peers", 8, PEERS) },
    Published {
        drives: FAST,
        shows: |row| row != "4k-randread-qd1, round trips added",
        ..table("network", 1, "network --fast-drives")
    },
    Published {
        shows: |row| !row.ends_with("per transaction"),
        ..table("device", 2, "device -- --capacity 32GiB")
    },
    table("qos", 1, "qos --rows neighbour -- --capacity 32GiB"),
    table("snapshots", 2, "snapshots --rows reads --area 512MiB --seconds 2 -- --capacity 16GiB"),
    Published {
        shows: |row| {
            !["Next", "Deleting", "Memory after snap", "Memory in"]
                .iter()
                .any(|it| row.starts_with(it))
        },
        ..table("large", 3, "scale --large-volume 2,256")
    },
    table("security", 2, SECURITY),
];

/// The README's rows: a label, and the table, row and column that the figure comes from.
pub(super) const HEADLINES: &[(&str, [&str; 3])] = &[
    (
        "Cloud: sustained 16k random writes, depth 16, ratio to one disk",
        ["pages", "16k-randwrite-qd16, IOPS", "Ratio"],
    ),
    (
        "Cloud: pgbench in memory, 8 clients, ratio to one disk",
        ["transactions", "pgbench in memory, 8 clients, TPS", "Ratio"],
    ),
    (
        "Cloud: pgbench beyond memory, 16 clients, ratio to one disk",
        ["database", "pgbench, 16 clients, TPS", "Ratio"],
    ),
    (
        "Cloud: MariaDB without doublewrite, ratio to one disk with it",
        ["transactions", "MariaDB, 16 clients, TPS", "Ratio"],
    ),
    (
        "Cloud: 4k random reads without zones, depth 32, ratio to one disk",
        ["machine", "4k-randread-qd32, IOPS", "Ratio"],
    ),
    ("Cloud: 1M reads without zones, ratio to one disk", ["machine", "1m-read-qd8, MB/s", "Ratio"]),
    ("Cloud: longest write at depth 256, ms", ["machine", "Longest write, ms", "Holdfast"]),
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
