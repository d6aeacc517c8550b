//! After a warm-up, reads and writes cause no heap allocation on any of three nodes. This covers
//! the engine, the replicas, the log, apply passes, checkpoints and leases.
//!
//! A list still grows when a batch is larger than any before, so the test tolerates a few
//! allocations, but far fewer than one per hundred operations. `HOLDFAST_SHOW_ALLOCATIONS=20`
//! prints the origins of each node's next twenty allocations.
#![allow(clippy::unwrap_used, reason = "tests")]

mod client;
mod cluster;

use client::{Client, Job};
use cluster::{Cluster, NAME, NODES, SIZE_BYTES};
use holdfast_io::counting_allocator::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Across all 4 KiB jobs, a node may allocate at most once per this many operations.
const OPERATIONS_PER_ALLOCATION: u64 = 400;

const fn job(name: &'static str, operations: u64, depth: usize, reads_percent: u64) -> Job {
    Job { name, operations, depth, bytes: 4096, reads_percent, in_order: false }
}

const FILL: Job = Job {
    name: "fill",
    operations: SIZE_BYTES >> 20,
    depth: 4,
    bytes: 1 << 20,
    reads_percent: 0,
    in_order: true,
};

/// The 4 KiB jobs, which total 100,000 operations.
const SMALL: [Job; 5] = [
    job("4 KiB writes, 32 at a time", 40_000, 32, 0),
    job("4 KiB reads, 32 at a time", 30_000, 32, 100),
    job("4 KiB reads and writes, 32 at a time", 25_000, 32, 70),
    job("4 KiB writes, one at a time", 2_500, 1, 0),
    job("4 KiB reads, one at a time", 2_500, 1, 100),
];

/// Jobs with large requests, each with the allocations allowed per hundred requests. A request
/// above 256 KiB allocates a few short lists.
const LARGE: [(Job, u64); 4] = [
    (Job { bytes: 64 << 10, ..job("64 KiB writes, 16 at a time", 3_000, 16, 0) }, 20),
    (Job { bytes: 64 << 10, ..job("64 KiB reads, 16 at a time", 3_000, 16, 100) }, 20),
    (Job { bytes: 1 << 20, ..job("1 MiB reads, 8 at a time", 300, 8, 100) }, 200),
    (FILL, 300),
];

async fn run(client: &mut Option<Client>, job: Job) {
    let Some(mut connected) = client.take() else { unreachable!("it is put back") };
    let run = tokio::task::spawn_blocking(move || {
        connected.run(job);
        connected
    });
    *client = Some(run.await.unwrap());
}

/// Counts the allocations that a job causes on each node.
async fn taken_by(cluster: &Cluster, client: &mut Option<Client>, job: Job) -> [u64; NODES] {
    cluster.until_level().await;
    // The apply pass for earlier writes must not be charged to this job.
    cluster.until_quiet().await;
    // Reading the counters allocates too, so that overhead is measured and subtracted.
    let first = cluster.taken().await;
    let second = cluster.taken().await;
    run(client, job).await;
    let third = cluster.taken().await;
    let taken: [u64; NODES] =
        std::array::from_fn(|n| (third[n] - second[n]).saturating_sub(second[n] - first[n]));
    println!("{}: {taken:?} in {} operations", job.name, job.operations);
    taken
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reads_and_writes_do_not_allocate() {
    let cluster = Cluster::start().await;
    let mut client = Some(Client::connect(&cluster.socket(), NAME, SIZE_BYTES));
    let large = LARGE.map(|(job, _)| job);
    // The warm-up runs the small jobs twice, because batch sizes depend on the machine's load.
    for job in [FILL].into_iter().chain(SMALL).chain(large).chain(SMALL) {
        run(&mut client, job).await;
    }
    if let Ok(count) = std::env::var("HOLDFAST_SHOW_ALLOCATIONS") {
        cluster.show(count.parse().unwrap()).await;
    }
    let (mut operations, mut all) = (0, [0; NODES]);
    for job in SMALL {
        let taken = taken_by(&cluster, &mut client, job).await;
        all.iter_mut().zip(taken).for_each(|(all, taken)| *all += taken);
        operations += job.operations;
    }
    let most = operations / OPERATIONS_PER_ALLOCATION;
    assert!(all.iter().all(|taken| *taken <= most), "{all:?} in {operations} operations");
    for (job, of_hundred) in LARGE {
        let taken = taken_by(&cluster, &mut client, job).await;
        let most = job.operations * of_hundred / 100;
        assert!(taken.iter().all(|taken| *taken <= most), "{}: {taken:?}", job.name);
    }
    drop(client);
    cluster.stop().await;
}
