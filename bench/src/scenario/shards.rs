//! One shard against two. A node's data plane runs in this process with two disks and a volume on
//! each, and the load is generated on the shards, so that no client competes for the cores.

mod load;
mod node;

use super::{Options, Scenario, Table};
use holdfast_engine::runtime::{ShardGone, ShardHandle};
use holdfast_tests::Error;
use load::Load;
use node::{Layout, VOLUMES};
use rustix::time::{ClockId, clock_gettime};
use std::path::Path;
use std::time::{Duration, Instant};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "shards",
    about: "Compare one shard with two, with the clients inside this process",
    options: "rounds=5 seconds=1 ms dir=/dev/shm/holdfast-bench",
    run: |options, dir, table| run(options, dir, table).map_err(|it| Error::Server(it.to_string())),
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The interval between the batches of a paced load, which one shard can easily sustain.
const PACE: Duration = Duration::from_millis(2);
const WRITES: Load = Load { writes: true, pace: None, phase: Duration::ZERO };
/// The loads on the second volume. The first volume gets the same loads with a phase of zero.
const LOADS: [(&str, Load); 5] = [
    ("4k writes", WRITES),
    ("4k writes, paced", Load { pace: Some(PACE), ..WRITES }),
    (
        "4k writes, paced in turns",
        Load { pace: Some(PACE), phase: Duration::from_millis(1), ..WRITES },
    ),
    ("4k reads", Load { writes: false, ..WRITES }),
    ("4k reads, paced", Load { writes: false, pace: Some(PACE), ..WRITES }),
];
/// The first layout is the base of all ratios.
const LAYOUTS: [(&str, Layout); 3] = [
    ("1 shard", Layout { shards: 1, cross_shard: false }),
    ("2 shards", Layout { shards: 2, cross_shard: false }),
    ("engines apart", Layout { shards: 2, cross_shard: true }),
];

#[derive(Clone, Copy)]
struct Sample {
    per_s: f64,
    cpu_us: f64,
}

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let columns = LAYOUTS.map(|(name, _)| name);
    for (name, load) in (0..options.rounds).flat_map(|_| LOADS) {
        let sample =
            |at: usize| runtime.block_on(measure(dir, LAYOUTS[at].1, load, options.length()));
        let samples = [sample(0)?, sample(1)?, sample(2)?];
        table.compare(&format!("{name}, IOPS"), &columns, &samples.map(|it| it.per_s));
        table.compare(&format!("{name}, CPU µs"), &columns, &samples.map(|it| it.cpu_us));
    }
    Ok(())
}

/// Measures one load on a new node, so that no other sample's log is applied meanwhile.
async fn measure(dir: &Path, layout: Layout, load: Load, length: Duration) -> Result<Sample> {
    let disks = tempfile::tempdir_in(dir)?;
    let shards = node::start(disks.path(), layout).await?;
    let (start, cpu_before) = (Instant::now(), cpu_time());
    let (first, second) = tokio::join!(
        client(&shards, 0, Load { phase: Duration::ZERO, ..load }, start + length),
        client(&shards, 1, load, start + length)
    );
    let (took, cpu) = (start.elapsed(), cpu_time() - cpu_before);
    shards.stop().await?;
    let requests = (first?? + second??) as f64;
    Ok(Sample { per_s: requests / took.as_secs_f64(), cpu_us: cpu * 1e6 / requests })
}

async fn client(
    shards: &ShardHandle,
    nth: usize,
    load: Load,
    until: Instant,
) -> std::result::Result<Result<u64>, ShardGone> {
    let volume = VOLUMES[nth];
    shards.of_volume(volume).run(move |shard| load::run(shard, volume, load, until)).await
}

/// The seconds that all threads have run, including the kernel's io_uring workers.
fn cpu_time() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
