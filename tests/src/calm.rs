//! A cluster with default settings and without any fault, which must stay quiet (invariant I20).
//!
//! Its volumes alternate between rests and bursts (`load`), while schedules and scrubs run.
//! [`Watch`] looks for repairs, warnings and conditions, and `growth` for leaks.

mod growth;
mod load;
mod watch;

pub(crate) use growth::memory_kib;
pub use watch::Watch;

use crate::cluster::{COME_UP_MAX, Cluster, Setup, wrapping_key};
use crate::{Error, Result, tools};
use futures_util::future::try_join_all;
use growth::Growth;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The shortest run. It has a long rest, and a run of each schedule.
pub const DURATION_MIN: Duration = Duration::from_secs(120);
const VOLUMES: usize = 36;
const VOLUME_BYTES: usize = 8 << 20;
/// Each kind of schedule, and the distance between the volumes that have one.
const SCHEDULES: [(&str, usize); 2] = [("snapshot", 4), ("backup", 17)];
/// The pause between two inspections. Epochs, generations and logs reveal what happens in between.
const INSPECT_EVERY: Duration = Duration::from_secs(5);
/// One in this many inspections starts the scrub of a volume. By default, scrubs are weeks apart.
const INSPECTIONS_PER_SCRUB: usize = 3;

/// Runs a cluster in `dir` for `duration`, and returns a summary.
///
/// # Errors
/// The cluster does not stay quiet, leaks, returns wrong data, or omits its routine work. The
/// nodes' logs are then in `dir`.
pub fn run(dir: &Path, seed: u64, duration: Duration, setup: Setup) -> Result<String> {
    let cluster = Arc::new(Cluster::prepare(dir, setup)?);
    let outcome = set_up(&cluster).and_then(|()| exercise(&cluster, seed, duration));
    let kept = (0..cluster.len()).try_for_each(|node| cluster.keep_log(node));
    outcome.and_then(|summary| kept.map(|()| summary))
}

fn name(volume: usize) -> String {
    format!("calm{volume}")
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn set_up(cluster: &Cluster) -> Result<()> {
    cluster.bootstrap(|node| cluster.start(node))?;
    let command = |line: String| cluster.cli(0, &Vec::from_iter(line.split_whitespace()));
    for volume in 0..VOLUMES {
        let (name, node) = (name(volume), cluster.name(volume % cluster.len()));
        let shape = match volume % 7 {
            5 => "--replicas 2",
            6 => "--stripes 2",
            _ => "",
        };
        command(format!("volume create {name} --size {VOLUME_BYTES} {shape}"))?;
        command(format!("volume attach {name} --node {node}"))?;
    }
    let [store, key] = ["backups", "backup.key"].map(|it| cluster.root().join(it));
    std::fs::create_dir(&store).map_err(Error::io("create the backup target"))?;
    std::fs::write(&key, wrapping_key()).map_err(Error::io("write the backup key"))?;
    let (url, key) = (format!("file://{}", store.display()), key.display().to_string());
    cluster.cli(0, &["backup", "target", "add", "store", &url, "--key-file", &key])?;
    for (kind, distance) in SCHEDULES {
        for name in (0..VOLUMES).step_by(distance).map(name) {
            command(format!("{kind} schedule set {name} {kind}s --every 1m --keep 2"))?;
        }
    }
    Ok(())
}

fn exercise(cluster: &Arc<Cluster>, seed: u64, duration: Duration) -> Result<String> {
    let watch = Arc::new(Watch::begin(cluster)?);
    println!("{VOLUMES} volumes are healthy, and must stay so for {} s", duration.as_secs());
    let (bursts, (growth, scrubs)) = tools::block_on(async {
        let began = Instant::now();
        let period = began..began + duration;
        let clients = (0..VOLUMES).map(|volume| load::run(cluster, volume, seed, &period));
        tokio::try_join!(try_join_all(clients), inspect(cluster, &watch, period.end))
    })?;
    check_routine_work(cluster, scrubs)?;
    (0..cluster.len()).try_for_each(|node| watch.check(cluster, node))?;
    let (usage, bursts) = (growth.verdict(duration)?, bursts.iter().sum::<u64>());
    Ok(format!("{usage}the cluster stayed quiet through {bursts} bursts and {scrubs} scrubs"))
}

/// Inspects the cluster until `end`. Returns its use of resources and the number of scrubs.
async fn inspect(
    cluster: &Arc<Cluster>,
    watch: &Arc<Watch>,
    end: Instant,
) -> Result<(Growth, usize)> {
    let (mut growth, mut inspections) = (Growth::default(), 0_usize);
    while Instant::now() < end {
        sleep(INSPECT_EVERY).await;
        let watch = Arc::clone(watch);
        tools::blocking(cluster, move |cluster| {
            if inspections.is_multiple_of(INSPECTIONS_PER_SCRUB) {
                let name = name(inspections / INSPECTIONS_PER_SCRUB % VOLUMES);
                cluster.cli(0, &["volume", "scrub", &name])?;
            }
            watch.check(cluster, inspections % cluster.len())
        })
        .await?;
        // The clients disconnect at the end, which would hide a leak in the last quarter.
        if Instant::now() < end {
            growth.sample(cluster).await?;
        }
        inspections += 1;
    }
    Ok((growth, inspections.div_ceil(INSPECTIONS_PER_SCRUB)))
}

/// Checks that the schedules have run and that the scrubs have found nothing, because a cluster
/// that does no work is quiet too.
fn check_routine_work(cluster: &Cluster, scrubs: usize) -> Result<()> {
    for (kind, distance) in SCHEDULES {
        for name in (0..VOLUMES).step_by(distance).map(name) {
            let listed = cluster.json(0, &[kind, "list", &name])?;
            let made = if kind == "backup" { &listed[0]["backups"] } else { &listed };
            if items(made).is_empty() {
                return Err(Error::Server(format!("the schedule of {name} has made no {kind}")));
            }
        }
    }
    let is_clean = |volume: &Value| {
        let scrub = &volume["scrub"];
        scrub["age_s"].is_u64() && scrub["mended"] == 0 && scrub["different"] == 0
    };
    for name in (0..scrubs.min(VOLUMES)).map(name) {
        cluster.wait(0, &["volume", "show", &name], COME_UP_MAX, "a clean scrub", is_clean)?;
    }
    Ok(())
}
