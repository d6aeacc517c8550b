//! Shows on a Node object that its volumes have FUSE devices although nobody chose that kind.
//!
//! The condition exists only while it is true, so that none remains after an uninstallation.

use crate::{
    Error,
    events::{Events, Reason},
    persist,
};
use k8s_openapi::{api::core::v1::Node, apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{convert::Infallible, time::Duration};
use tokio::time::{Instant, sleep};

/// The interval between checks, which only read local files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A true condition is written again after this long, in case the Node object has been recreated.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
const CONDITION: &str = "HoldfastDeviceFallback";
const MESSAGE: &str = "volumes on this node use FUSE devices, because the kernel module nbd could \
    not be loaded; such a device fails if its helper process is killed. Load the module on the \
    machine (on Talos, with machine.kernel.modules) and drain the node once, or choose a kind with \
    the chart's devices.kind";

/// Keeps a condition and an event on the Kubernetes node `node` while `has_fallback` returns true.
///
/// # Errors
/// There is no Kubernetes configuration.
pub async fn report_fallback(
    node: &str,
    has_fallback: impl Fn() -> bool,
) -> Result<Infallible, Error> {
    let kube = kube::Client::try_default().await?;
    let mut events = Events::new(&kube);
    loop {
        let since = has_fallback().then(|| Time(Timestamp::now()));
        let mut written: Option<Instant> = None;
        while has_fallback() == since.is_some() {
            if written.is_none_or(|at| since.is_some() && at.elapsed() > REFRESH_INTERVAL) {
                persist(POLL_INTERVAL, async || write(&kube, node, since.as_ref()).await).await;
                written = Some(Instant::now());
            }
            if since.is_some() {
                events.on_node(node, Reason::HoldfastDeviceFallback, MESSAGE).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Sets the condition, or removes it if `since` is `None`.
async fn write(kube: &kube::Client, node: &str, since: Option<&Time>) -> Result<(), Error> {
    let condition = match since {
        None => json!({"type": CONDITION, "$patch": "delete"}),
        Some(since) => json!({
            "type": CONDITION,
            "status": "True",
            "reason": "NbdUnavailable",
            "message": MESSAGE,
            "lastTransitionTime": since,
            "lastHeartbeatTime": Time(Timestamp::now()),
        }),
    };
    let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
    Api::<Node>::all(kube.clone()).patch_status(node, &PatchParams::default(), &patch).await?;
    Ok(())
}
