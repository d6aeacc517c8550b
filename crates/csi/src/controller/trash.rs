//! Decides whether a deleted volume bypasses the trash (ADR 0134).
//!
//! `DeleteVolume` has neither the class nor the claim, so `CreateVolume` records the choice in a label.
//! Any doubt or error means the trash.

use super::ControllerService;
use crate::{ids::VolumeHandle, parameters::Parameters, status::found};
use holdfast_api::types::{Reason, VolumeStatus};
use holdfast_kubernetes::has_recorded_claim;
use std::collections::BTreeMap;
use tonic::Status;

/// The label of a volume that bypasses the trash. Its value says why.
const LABEL: &str = "csi.holdfast.internal/no-trash";
const BY_CLASS: &str = "class";
const EPHEMERAL: &str = "ephemeral";

impl ControllerService {
    /// Labels a new volume if it is to bypass the trash.
    pub(super) async fn mark_bypass(
        &self,
        volume: &VolumeStatus,
        class: &Parameters,
    ) -> Result<(), Status> {
        let cause = if class.bypasses_trash {
            BY_CLASS
        } else if self.is_ephemeral(volume, class).await {
            EPHEMERAL
        } else {
            return Ok(());
        };
        self.label(volume, [(LABEL.to_owned(), cause.to_owned())].into()).await
    }

    async fn is_ephemeral(&self, volume: &VolumeStatus, class: &Parameters) -> bool {
        let Some((claims, (namespace, claim))) = self.claims.as_ref().zip(class.claim.as_ref())
        else {
            return false;
        };
        claims.is_ephemeral(namespace, claim, &volume.name).await.unwrap_or_else(|error| {
            tracing::warn!(volume = volume.name, %error, "cannot tell whether the claim is ephemeral, so its volume will use the trash");
            false
        })
    }

    /// Deletes the volume that `volume_id` names, for good or as the cluster's default says.
    pub(super) async fn discard(
        &self,
        volume_id: &str,
        handle: &VolumeHandle,
    ) -> Result<(), Status> {
        // The node's catalogue may not have the volume yet, so the deletion is sent in any case.
        let listed = self.find(volume_id).await.ok();
        let deleted = match listed {
            Some(volume) if bypasses_trash(&volume.labels) => {
                self.only(Some(volume.id)).delete_volume_for_good(&volume.name).await
            }
            listed => {
                if let Some(volume) = listed
                    && let Err(error) = self.record_claim(volume_id, &volume).await
                {
                    tracing::warn!(
                        volume = volume.name,
                        error,
                        "cannot record the claim of a deleted volume"
                    );
                }
                self.only(handle.id.clone()).delete_volume(&handle.name).await
            }
        };
        found(deleted, Reason::NoVolume).map(drop)
    }

    /// Records the claim of a volume for which the Kubernetes controller has not done so.
    async fn record_claim(&self, volume_id: &str, volume: &VolumeStatus) -> Result<(), String> {
        let Some(claims) = &self.claims else { return Ok(()) };
        let labels = claims.missing_labels(&volume.name, volume_id, &volume.labels).await;
        let labels = labels.map_err(|error| error.to_string())?;
        self.label(volume, labels).await.map_err(|error| error.message().to_owned())
    }
}

fn bypasses_trash(labels: &BTreeMap<String, String>) -> bool {
    match labels.get(LABEL).map(String::as_str) {
        Some(BY_CLASS) => true,
        // A user can keep such a volume, by orphaning its claim or by binding it to another.
        Some(EPHEMERAL) => !has_recorded_claim(labels),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ephemeral_volume_that_was_kept_uses_the_trash() {
        for (cause, is_recorded, expected) in [
            (BY_CLASS, true, true),
            (EPHEMERAL, false, true),
            (EPHEMERAL, true, false),
            ("false", false, false),
        ] {
            let record = is_recorded.then(|| ("kubernetes-objects".to_owned(), "{}".to_owned()));
            let labels = record.into_iter().chain([(LABEL.to_owned(), cause.to_owned())]).collect();
            assert_eq!(bypasses_trash(&labels), expected, "{labels:?}");
        }
    }
}
