//! Tells the owners of encrypted claims that their wrapping key is unavailable.
//!
//! No CSI call reports this for a share, or for an attached volume, which serves only until its
//! engine next moves. All nodes have the same key sources, so the controller asks only its own.

use crate::{
    Error, claims,
    events::{Events, Reason, claim_of},
    repeat,
};
use holdfast_api::client::Client;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, api::ListParams};
use std::{collections::BTreeMap, time::Duration};

/// Each check costs a key server one request for each wrapping key that is in use.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    let mut events = Events::new(kube);
    tokio::time::sleep(POLL_INTERVAL).await;
    repeat(POLL_INTERVAL, async || report(kube, client, &mut events).await).await
}

async fn report(kube: &kube::Client, client: &Client, events: &mut Events) -> Result<(), Error> {
    let missing = client.wrapping_keys().await?.unavailable;
    if missing.is_empty() {
        return Ok(());
    }
    let volumes = client.volumes().await?.into_iter();
    let locked: BTreeMap<_, _> = volumes
        .filter(|it| claims::is_bound(&it.labels))
        .filter_map(|it| Some((it.name, it.wrapped_by.filter(|key| missing.contains(key))?)))
        .collect();
    let cached = ListParams::default().match_any();
    let objects = Api::<PersistentVolume>::all(kube.clone()).list(&cached).await?;
    for (name, claim) in objects.into_iter().filter_map(claim_of) {
        let Some(key) = locked.get(&name) else { continue };
        let message = format!(
            "the wrapping key {key} is unavailable, so this claim's volume cannot be attached, and \
             stops serving if its node restarts. Its data is unchanged. Put the key back into the \
             Secret that the Holdfast chart's encryption.secret names, or restore the access to Vault"
        );
        events.record(claim, Reason::EncryptionKeyUnavailable, &message).await;
    }
    Ok(())
}
