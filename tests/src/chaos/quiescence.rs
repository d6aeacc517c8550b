//! Checks the properties that must hold after all faults have ended.

use super::OPERATIONS_MIN;
use super::injector::{FaultInjector, blocking};
use crate::cluster::{COME_UP_MAX, VOLUME};
use crate::verify::client::Client;
use crate::{Error, Result, processes};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The duration of the load in quiescence, and the time limit for [`OPERATIONS_MIN`] operations.
const LOAD: Duration = Duration::from_millis(1500);
const LOAD_MAX: Duration = Duration::from_secs(30);
/// The interval between lookups of the serving node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// If the serving node does not reply within this time, the volume is assumed to have moved.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the volume is served and, with the load paused, all replicas are in sync. It then
/// compares them, resumes the load, and returns the number of blocks compared. Tight disks first
/// get free space (their whole capacity with `all`), because a full disk cannot catch up with the
/// quorum.
pub(super) async fn recover_and_verify(
    injector: &Arc<FaultInjector>,
    client: &Client,
    all: bool,
) -> Result<u64> {
    blocking(injector, wait_for_key_rotation).await?;
    let engine = wait_served(injector, client).await?;
    sleep(LOAD).await;
    // A timeout is ignored here, because the campaign's caller checks the total operation count.
    if !injector.campaign.paced {
        client.answers(OPERATIONS_MIN, LOAD_MAX).await;
    }
    client.pause().await;
    blocking(injector, move |injector| injector.add_free_space(all)).await?;
    let blocks = blocking(injector, move |injector| injector.cluster.identical(engine)).await?;
    if !client.sweep(&injector.cluster.target(engine)).await {
        return Err(Error::Server("the server disconnected during the sweep".to_owned()));
    }
    blocking(injector, check_processes).await?;
    let report = client.report();
    if report.violations + report.errors > 0 {
        return Err(Error::Server(report.to_string()));
    }
    client.serve(injector.cluster.target(engine));
    Ok(blocks)
}

/// Waits until no key rotation is in progress, and returns the key generation.
pub(super) fn wait_for_key_rotation(injector: &FaultInjector) -> Result<u64> {
    if !injector.campaign.secure {
        return Ok(0);
    }
    let at_rest = |status: &Value| {
        status["security"]["secure"] == true && status["security"]["waits_for"] == json!([])
    };
    let status =
        injector.cluster.wait(0, &["status"], COME_UP_MAX, "new keys on all nodes", at_rest)?;
    Ok(status["security"]["generation"].as_u64().unwrap_or(0))
}

/// Points the client at the serving node until it gets a reply, and returns that node.
async fn wait_served(injector: &Arc<FaultInjector>, client: &Client) -> Result<usize> {
    let deadline = Instant::now() + COME_UP_MAX;
    while Instant::now() < deadline {
        if let Some((engine, true)) = injector.attached().await {
            client.serve(injector.cluster.target(engine));
            if client.answers(1, REPLY_TIMEOUT).await {
                return Ok(engine);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::Server(format!("the volume is not served {COME_UP_MAX:?} after the faults")))
}

/// Checks that each node's latest process is running, and that the cluster has no other process.
pub(crate) fn check_processes(injector: &FaultInjector) -> Result<()> {
    for index in 0..injector.cluster.len() {
        if injector.cluster.has_ended(index)? {
            let name = injector.cluster.name(index);
            return Err(Error::Server(format!("{name} exited unexpectedly")));
        }
    }
    let mut ours = injector.cluster.pids()?;
    let mut found = processes::about(injector.cluster.root())?;
    ours.sort_unstable();
    found.sort_unstable();
    if ours != found {
        return Err(Error::Server(format!("found the processes {found:?}, expected {ours:?}")));
    }
    Ok(())
}

/// Stops all nodes cleanly, and inspects their disks.
pub(crate) fn inspect(injector: &FaultInjector) -> Result<Vec<String>> {
    let all = 0..injector.cluster.len();
    all.clone().try_for_each(|index| injector.stop(index))?;
    let left = processes::about(injector.cluster.root())?;
    if !left.is_empty() {
        return Err(Error::Server(format!("processes {left:?} outlived {VOLUME}'s nodes")));
    }
    all.map(|index| injector.inspect(index)).collect()
}
