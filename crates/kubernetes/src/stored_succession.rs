//! Tells a migration when the old volume's backup targets name its successor (ADR 0103).

use crate::{
    DRIVER, Error, RECONCILE_TIMEOUT, succession::is_replaced_by, watch_cache::WatchCache,
};
use holdfast_api::{client::Client, types::VolumeFilter};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A migration sets this annotation to the new PersistentVolume, and waits for its removal.
const UNSTORED_SUCCESSOR: &str = "csi.holdfast.internal/unstored-successor";
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// An older request is dropped, because its migration has stopped waiting and has warned the user.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, PartialEq, Eq)]
struct Request {
    handle: String,
    successor: String,
}

fn request(volume: &PersistentVolume) -> Option<Request> {
    let successor = volume.annotations().get(UNSTORED_SUCCESSOR)?.clone();
    let csi = volume.spec.as_ref()?.csi.as_ref().filter(|it| it.driver == DRIVER)?;
    Some(Request { handle: csi.volume_handle.clone(), successor })
}

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    let (api, requests) =
        (Api::<PersistentVolume>::all(kube.clone()), WatchCache::<Request>::new());
    let rounds = async {
        loop {
            sleep(POLL_INTERVAL).await;
            for name in requests.names() {
                let recent = requests.get(&name).filter(|it| it.1.elapsed() < REQUEST_AGE_MAX);
                let Some((asked, _)) = recent else { continue };
                let answered = timeout(RECONCILE_TIMEOUT, answer(&api, client, &name, &asked));
                if let Ok(Err(error)) = answered.await {
                    tracing::debug!(volume = %name, %error, "cannot confirm the stored successor");
                }
            }
        }
    };
    tokio::select! {
        never = requests.run(api.clone(), request) => never,
        never = rounds => never,
    }
}

async fn answer(
    api: &Api<PersistentVolume>,
    client: &Client,
    name: &str,
    request: &Request,
) -> Result<(), Error> {
    if is_stored(client, request).await? {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {UNSTORED_SUCCESSOR: null}}}));
        api.patch(name, &PatchParams::default(), &patch).await?;
    }
    Ok(())
}

async fn is_stored(client: &Client, request: &Request) -> Result<bool, Error> {
    let Request { handle, successor } = request;
    let volume = client.volume(handle.split('.').next().unwrap_or_default()).await?;
    if !is_replaced_by(&volume.labels, successor) {
        return Ok(false);
    }
    for target in client.backup_targets().await?.iter().filter(|it| !it.read_only) {
        // A promoted standby writes to a stored volume of another id, so the name selects.
        let filter = VolumeFilter { volume: Some(volume.name.clone()) };
        for stored in client.stored_volumes(&target.name, filter).await? {
            let is_own = stored.id == volume.id || stored.local_volume.is_some();
            if is_own && !is_replaced_by(&stored.settings.labels, successor) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
