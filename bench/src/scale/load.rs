//! Measures several volumes under concurrent load.

use super::Sizes;
use crate::figures::fio::{JobLength, run};
use crate::job;
use crate::outcome::{Curve, Fact, Job, ScaleOutcome, Series};
use crate::subject::holdfast::SMALL_LOG;
use crate::subject::{Layout, SubjectKind};
use holdfast_tests::{Error, Result};
use std::path::Path;
use std::thread;
use std::time::Duration;

/// How many volumes share the load.
const VOLUMES: [u32; 4] = [1, 2, 4, 8];
/// The queue depth on each volume.
const DEPTH: u32 = 8;
/// The queue depth that saturates a volume.
const SATURATED_DEPTH: u32 = 128;
/// The saturating load starts this long before the measured one, and ends this long after it.
const AROUND: Duration = Duration::from_secs(1);

fn random(rw: &str, depth: u32, volumes: u32) -> Job {
    Job { rw: rw.to_owned(), block_bytes: 4096, depth, volumes, ..job::fill(volumes) }
}

pub(super) fn measure(
    dir: &Path,
    sizes: &Sizes,
    say: &mut dyn FnMut(String),
    outcome: &mut ScaleOutcome,
) -> Result<()> {
    let most = VOLUMES.into_iter().max().unwrap_or(1);
    let layout = Layout {
        dir: dir.to_owned(),
        volumes: most,
        volume_bytes: sizes.volume_bytes,
        holdfast_args: SMALL_LOG.map(str::to_owned).to_vec(),
    };
    let nodes = SubjectKind::HoldfastX3.start(&layout)?;
    let (volumes, bytes) = (nodes.volumes(), sizes.volume_bytes);
    run(&job::fill(most), volumes, bytes, JobLength::Once)?;
    nodes.settle()?;
    let length = JobLength::seconds(sizes.seconds);

    let mut series = Vec::new();
    for (name, rw) in [("4k random write", "randwrite"), ("4k random read", "randread")] {
        let mut points = Vec::new();
        for count in VOLUMES {
            say(format!("{name} on {count} volumes"));
            let on = volumes.get(..count as usize).unwrap_or(volumes);
            let figures = run(&random(rw, DEPTH, count), on, bytes, length)?;
            points.push((f64::from(count), figures.iops));
            nodes.settle()?;
        }
        series.push(Series { name: name.to_owned(), points });
    }
    outcome.curves.push(Curve {
        id: "volumes-under-load".to_owned(),
        title: format!("Throughput by volumes, {DEPTH} in flight on each"),
        x: "volumes".to_owned(),
        y: "operations/s, all together".to_owned(),
        x_logarithmic: true,
        series,
        remark: "More volumes have more in flight; all of them share one shard on each node, and the cores with the client."
            .to_owned(),
    });

    let [quiet, busy, ..] = volumes else {
        return Err(Error::Server("there is no second volume".to_owned()));
    };
    let (quiet, busy) = (std::slice::from_ref(quiet), std::slice::from_ref(busy));
    let single = random("randwrite", 1, 1);
    say("a volume by itself".to_owned());
    let alone = run(&single, quiet, bytes, length)?;
    say("a volume beside a saturated one".to_owned());
    let beside = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let length = JobLength::seconds(sizes.seconds + 2.0 * AROUND.as_secs_f64());
            run(&random("randwrite", SATURATED_DEPTH, 1), busy, bytes, length)
        });
        thread::sleep(AROUND);
        let beside = run(&single, quiet, bytes, length);
        let load = load.join();
        load.map_err(|_| Error::Tool("the load panicked".to_owned()))??;
        beside
    })?;
    for (who, figures) in [("by itself", alone), ("beside a saturated one", beside)] {
        let latency = figures.latency;
        for (what, value) in [("median", latency.p50_us), ("99 %", latency.p99_us)] {
            let title = format!("4k write QD1 on a volume {who}, {what}");
            outcome.facts.push(Fact { title, value, unit: "µs".to_owned(), below: None });
        }
    }
    Ok(())
}
