//! Tells the owners of ReadWriteMany claims that the image of the NFS servers cannot be pulled. The
//! kubelet reports that only in Holdfast's namespace, and their own pods only see a mount time out.

use super::{Shares, placement::PODS};
use crate::{
    Error,
    events::{Events, Reason, claim_of},
    repeat,
    scheduling::has_condition,
};
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::{Api, api::ListParams};
use std::time::Duration;

/// The event appears well before a pod's first mount times out.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const PULL_FAILURES: [&str; 4] =
    ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"];

pub(crate) async fn run(kube: &kube::Client) -> ! {
    let mut events = Events::new(kube);
    tokio::time::sleep(POLL_INTERVAL).await;
    repeat(POLL_INTERVAL, async || report(kube, &mut events).await).await
}

async fn report(kube: &kube::Client, events: &mut Events) -> Result<(), Error> {
    let cached = ListParams::default().match_any();
    let pods = Api::<Pod>::default_namespaced(kube.clone());
    let pods = pods.list(&cached.clone().labels(PODS)).await?.items;
    let Some(image) = missing_image(&pods) else { return Ok(()) };
    let message = format!(
        "no NFS server can start for this ReadWriteMany claim, because the image {image} cannot be \
         pulled; push it, or set the Holdfast chart's shares.image or image.pullSecrets"
    );
    let shares = Shares::new(kube).all().await?;
    let volumes = Api::<PersistentVolume>::all(kube.clone()).list(&cached).await?;
    for (name, claim) in volumes.into_iter().filter_map(claim_of) {
        if shares.values().any(|it| it.is_in_use() && it.share.volume == name) {
            events.record(claim, Reason::ShareImageMissing, &message).await;
        }
    }
    Ok(())
}

/// Returns the image that cannot be pulled, unless a pod is ready. One pod can serve all shares.
fn missing_image(pods: &[Pod]) -> Option<&str> {
    if pods.iter().any(|pod| has_condition(pod, "Ready")) {
        return None;
    }
    let containers = pods.iter().filter_map(|pod| pod.status.as_ref()?.container_statuses.as_ref());
    containers.flatten().find_map(|container| {
        let reason = container.state.as_ref()?.waiting.as_ref()?.reason.as_deref()?;
        PULL_FAILURES.contains(&reason).then_some(&*container.image)
    })
}
