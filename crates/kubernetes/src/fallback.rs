//! Reports devices that are of a slower kind although nobody chose it. Each claim gets an event, and
//! a Node object with FUSE devices gets a condition.
//!
//! The condition exists only while it is true, so that none remains after an uninstallation.

use crate::{
    Error,
    events::{Events, Reason, claim_of},
    persist,
};
use k8s_openapi::{
    api::core::v1::{Node, PersistentVolume},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::Timestamp,
};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep};

/// The interval between checks, which only read local files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A report is repeated after this long, because events expire and objects may be recreated.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);
const CONDITION: &str = "HoldfastDeviceFallback";
const MESSAGE: &str = "volumes on this node use FUSE devices, because the kernel module nbd could \
    not be loaded; such a device fails if its helper process is killed. Load the module on the \
    machine (on Talos, with machine.kernel.modules) and drain the node once, or choose a kind with \
    the chart's devices.kind";

/// A device that has fallen back to a slower kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlowDevice {
    /// The volume's name.
    pub volume: String,
    /// The kind that it got, as `device list` shows it.
    pub kind: &'static str,
    /// Why it did not get a faster one.
    pub why: String,
}

/// Keeps reporting the devices that `devices` lists for the Kubernetes node `node`.
///
/// # Errors
/// There is no Kubernetes configuration.
pub async fn report_fallback(node: &str, devices: fn() -> Vec<SlowDevice>) -> Result<!, Error> {
    let kube = holdfast_kubeclient::connect().await?;
    tokio::select! {
        never = mark_node(&kube, node, devices) => never,
        never = tell_claims(&kube, node, devices) => never,
    }
}

async fn tell_claims(kube: &kube::Client, node: &str, devices: fn() -> Vec<SlowDevice>) -> ! {
    let mut events = Events::new(kube);
    let mut told = BTreeMap::<SlowDevice, Instant>::new();
    loop {
        told.retain(|_, at| at.elapsed() < REFRESH_INTERVAL);
        let mut due = devices();
        due.retain(|device| !told.contains_key(device));
        for device in due {
            persist(POLL_INTERVAL, async || tell_claim(kube, &mut events, node, &device).await)
                .await;
            told.insert(device, Instant::now());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn tell_claim(
    kube: &kube::Client,
    events: &mut Events,
    node: &str,
    SlowDevice { volume, kind, why }: &SlowDevice,
) -> Result<(), Error> {
    let message = format!(
        "volume {volume} has a device of the slower kind {kind} on node {node}: {why}. See the \
         Holdfast chart's devices.kind and node.nvme"
    );
    let object = Api::<PersistentVolume>::all(kube.clone()).get_opt(volume).await?;
    match object.and_then(claim_of).filter(|(name, _)| name == volume) {
        Some((_, claim)) => events.record(claim, Reason::HoldfastDeviceFallback, &message).await,
        // A static PersistentVolume can have any name, and a machine may not list them.
        None => events.on_node(node, Reason::HoldfastDeviceFallback, &message).await,
    }
    Ok(())
}

async fn mark_node(kube: &kube::Client, node: &str, devices: fn() -> Vec<SlowDevice>) -> ! {
    let has_fallback = || devices().iter().any(|device| device.kind == "fuse");
    let mut events = Events::new(kube);
    loop {
        let since = has_fallback().then(|| Time(Timestamp::now()));
        let mut written: Option<Instant> = None;
        while has_fallback() == since.is_some() {
            if written.is_none_or(|at| since.is_some() && at.elapsed() > REFRESH_INTERVAL) {
                persist(POLL_INTERVAL, async || write(kube, node, since.as_ref()).await).await;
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
