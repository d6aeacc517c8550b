//! What must hold when nothing is wrong any more.

use super::OPERATIONS_MIN;
use super::injector::{FaultInjector, blocking};
use crate::cluster::{COME_UP_MAX, VOLUME};
use crate::verify::client::Client;
use crate::{Error, Result, processes};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Load in a calm, and how long a slow machine gets for [`OPERATIONS_MIN`].
const LOAD: Duration = Duration::from_millis(1500);
const LOAD_MAX: Duration = Duration::from_secs(30);
/// Between looks at where the volume is served.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// An answer from where it is served comes within this, or it is served elsewhere by now.
const ANSWER: Duration = Duration::from_secs(5);

/// Waits until the volume is served and, without load, its set is whole; then compares
/// everything. Blocks of every replica that are the same. Tight disks get room first (`all`
/// that there is): one that is full cannot hold what a quorum of others had room for.
/// Leaves the load running.
pub(super) async fn restore(field: &Arc<FaultInjector>, client: &Client, all: bool) -> Result<u64> {
    blocking(field, keys).await?;
    let engine = served(field, client).await?;
    sleep(LOAD).await;
    // Who asked for the campaign judges how many there were in all.
    if !field.campaign.paced {
        client.answers(OPERATIONS_MIN, LOAD_MAX).await;
    }
    client.pause().await;
    blocking(field, move |field| field.add_free_space(all)).await?;
    let blocks = blocking(field, move |field| field.cluster.identical(engine)).await?;
    if !client.sweep(&field.cluster.target(engine)).await {
        return Err(Error::Server("the volume went away while it was read".to_owned()));
    }
    blocking(field, no_others).await?;
    let report = client.report();
    if report.violations + report.errors > 0 {
        return Err(Error::Server(report.to_string()));
    }
    client.serve(field.cluster.target(engine));
    Ok(blocks)
}

/// Waits until no change of keys is under way; their generation.
pub(super) fn keys(field: &FaultInjector) -> Result<u64> {
    if !field.campaign.secure {
        return Ok(0);
    }
    let at_rest = |status: &Value| {
        status["security"]["secure"] == true && status["security"]["waits_for"] == json!([])
    };
    let status =
        field.cluster.wait(0, &["status"], COME_UP_MAX, "new keys on all nodes", at_rest)?;
    Ok(status["security"]["generation"].as_u64().unwrap_or(0))
}

/// Has the client go to where the volume is served, until it has an answer.
async fn served(field: &Arc<FaultInjector>, client: &Client) -> Result<usize> {
    let deadline = Instant::now() + COME_UP_MAX;
    while Instant::now() < deadline {
        if let Some((engine, true)) = field.attached().await {
            client.serve(field.cluster.target(engine));
            if client.answers(1, ANSWER).await {
                return Ok(engine);
            }
        }
        sleep(LOOK_AGAIN).await;
    }
    Err(Error::Server(format!("the volume is not served after {COME_UP_MAX:?} of calm")))
}

/// Insists that each node is the process that was started last, and that there is no other.
pub(crate) fn no_others(field: &FaultInjector) -> Result<()> {
    for index in 0..field.cluster.len() {
        if field.cluster.has_ended(index)? {
            let name = field.cluster.name(index);
            return Err(Error::Server(format!("{name} ended by itself")));
        }
    }
    let mut ours = field.cluster.pids()?;
    let mut found = processes::about(field.cluster.root())?;
    ours.sort_unstable();
    found.sort_unstable();
    if ours != found {
        return Err(Error::Server(format!("processes {found:?} instead of {ours:?}")));
    }
    Ok(())
}

/// Stops all nodes the clean way, and checks what they left on their disks.
pub(crate) fn inspect(field: &FaultInjector) -> Result<Vec<String>> {
    let all = 0..field.cluster.len();
    all.clone().try_for_each(|index| field.stop(index))?;
    let left = processes::about(field.cluster.root())?;
    if !left.is_empty() {
        return Err(Error::Server(format!("processes {left:?} are left of {VOLUME}'s nodes")));
    }
    all.map(|index| field.inspect(index)).collect()
}
