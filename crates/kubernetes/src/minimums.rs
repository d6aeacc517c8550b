//! Restores the `minReplicas` of volumes that were created while the cluster had fewer nodes.
//!
//! The CSI driver records the storage class's value in the PersistentVolume's attributes.

use crate::{Error, repeat};
use holdfast_api::{
    client::Client,
    types::{SetReplicas, VolumeStatus},
};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::json;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The attribute that `holdfast-csi` sets.
pub(crate) const PENDING: &str = "pendingMinReplicas";
/// Marks a PersistentVolume whose minimum has been restored, so that a later change of the minimum
/// is not undone. The `PENDING` attribute itself is immutable and cannot be removed.
pub(crate) const RESTORED: &str = "csi.holdfast.internal/min-replicas-restored";

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    tokio::time::sleep(POLL_INTERVAL).await;
    repeat(POLL_INTERVAL, async || reconcile(kube, client).await).await
}

async fn reconcile(kube: &kube::Client, client: &Client) -> Result<(), Error> {
    let api = Api::<PersistentVolume>::all(kube.clone());
    let all = api.list(&ListParams::default().match_any()).await?;
    let pending: Vec<_> = all.iter().filter_map(|it| Some((it, pending(it)?))).collect();
    if pending.is_empty() {
        return Ok(());
    }
    let volumes = client.volumes().await?;
    for (object, (handle, minimum)) in pending {
        let is_it = |it: &&VolumeStatus| handle == format!("{}.{}", it.name, it.id);
        let Some(volume) = volumes.iter().find(is_it) else { continue };
        let minimum = minimum.min(volume.replicas_wanted);
        // Writes would wait if the minimum rose before the replicas can meet it.
        let in_sync = volume.replicas_in_sync();
        if in_sync < usize::from(minimum) {
            continue;
        }
        if volume.min_replicas < minimum {
            let set = SetReplicas { replicas: volume.replicas_wanted, min_replicas: Some(minimum) };
            client.set_replicas(&volume.name, &set).await?;
            tracing::info!(
                volume = volume.name,
                minimum,
                "restored the minimum number of replicas"
            );
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {RESTORED: "true"}}}));
        api.patch(&object.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

/// The CSI handle and the minimum of a volume whose minimum has not been restored yet.
fn pending(volume: &PersistentVolume) -> Option<(&str, u8)> {
    let csi = volume.spec.as_ref()?.csi.as_ref()?;
    let minimum = csi.volume_attributes.as_ref()?.get(PENDING)?.parse().ok()?;
    (!volume.annotations().contains_key(RESTORED)).then_some((&csi.volume_handle, minimum))
}
