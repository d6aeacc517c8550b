//! One shard against two. A node's data plane runs in this process with two disks and a volume on
//! each, and the load is generated on the shards, so that no client competes for the cores.

mod load;
mod node;

use crate::figures::middle;
use clap::{Args, value_parser};
use holdfast_engine::runtime::{ShardGone, ShardHandle};
use load::{DEPTH, Load};
use node::{Layout, VOLUMES};
use rustix::time::{ClockId, clock_gettime};
use std::path::Path;
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The interval between the batches of a paced load, which one shard can easily sustain.
const PACE: Duration = Duration::from_millis(2);
const WRITES: Load = Load { writes: true, pace: None, phase: Duration::ZERO };
/// The second volume's loads. The first volume's have no phase.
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
    ("1", Layout { shards: 1, apart: false }),
    ("2", Layout { shards: 2, apart: false }),
    ("2, engines apart", Layout { shards: 2, apart: true }),
];

/// How long to measure.
#[derive(Clone, Debug, Args)]
pub struct ShardOptions {
    /// Rounds; figures and ratios are their medians
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Milliseconds of each load in each round
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(10..))]
    ms: u64,
}

#[derive(Clone, Copy)]
struct Sample {
    per_s: f64,
    cpu_us: f64,
}

/// Measures every load on every layout, with the disks in `dir`, and returns a table.
///
/// # Errors
/// A disk cannot be created, or a request fails.
pub fn run(dir: &Path, options: &ShardOptions) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let length = Duration::from_millis(options.ms);
    let mut table = format!(
        "| load, at depth {DEPTH} on each of two volumes | shards | requests/s | ratio \
         | CPU µs per request | ratio |\n|---|---|--:|--:|--:|--:|\n"
    );
    for (name, load) in LOADS {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            let sample = |(_, layout)| runtime.block_on(measure(dir, layout, load, length));
            rounds.push(LAYOUTS.into_iter().map(sample).collect::<Result<Vec<_>>>()?);
        }
        for (at, (layout, _)) in LAYOUTS.into_iter().enumerate() {
            let medians = |of: fn(Sample) -> f64| {
                let values =
                    rounds.iter().map(|round| (of(round[at]), of(round[at]) / of(round[0])));
                let (values, ratios) = values.unzip();
                (middle(values), middle(ratios))
            };
            let ((rate, by), (cpu, cpu_by)) = (medians(|it| it.per_s), medians(|it| it.cpu_us));
            table +=
                &format!("| {name} | {layout} | {rate:.0} | {by:.2} | {cpu:.2} | {cpu_by:.2} |\n");
        }
    }
    Ok(table)
}

/// Each sample has a new node, so that no other sample's log is applied meanwhile.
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
