//! What the CSI controller asks Kubernetes when it creates or deletes the volume of a claim (ADR 0134).

use crate::{
    DRIVER, Error,
    claim_lifetime::{self, Lifetime},
    claims,
    record::{self, Record},
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::{Api, ResourceExt as _};
use std::{collections::BTreeMap, fmt, time::Duration};
use tokio::time::timeout;

/// The deadline of one question. Volumes are created and deleted without its answer after this long.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Reads claims, their pods and their PersistentVolumes.
#[derive(Clone)]
pub struct ClaimReader {
    kube: kube::Client,
}

impl fmt::Debug for ClaimReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClaimReader")
    }
}

impl ClaimReader {
    /// Uses the cluster that this process runs in, or that `KUBECONFIG` names.
    ///
    /// # Errors
    /// There is no Kubernetes configuration.
    pub async fn connect() -> Result<Self, Error> {
        Ok(Self { kube: holdfast_kubeclient::connect().await? })
    }

    /// Whether the claim for which the provisioner creates `volume` is known to be that of a generic
    /// ephemeral volume.
    ///
    /// # Errors
    /// The API server refused a request, or did not answer.
    pub async fn is_ephemeral(
        &self,
        namespace: &str,
        claim: &str,
        volume: &str,
    ) -> Result<bool, Error> {
        in_time(async {
            let claims = Api::<PersistentVolumeClaim>::namespaced(self.kube.clone(), namespace);
            // The provisioner names a volume after its claim's uid, which rules out a later namesake.
            let is_own =
                |it: &PersistentVolumeClaim| it.uid().is_some_and(|it| volume.ends_with(&it));
            let Some(claim) = claims.get_opt(claim).await?.filter(is_own) else { return Ok(false) };
            let Some(owner) = claim_lifetime::owning_pod(&claim) else { return Ok(false) };
            let pod =
                Api::<Pod>::namespaced(self.kube.clone(), namespace).get_opt(&owner.name).await?;
            Ok(claim_lifetime::lifetime(&claim, pod.as_slice()) == Lifetime::Ephemeral)
        })
        .await
    }

    /// The labels that a volume lacks to be found in the trash, and to get its claim back. They come from
    /// the PersistentVolume of its `name` and `handle`, which outlives the claim. `held` are its labels.
    ///
    /// # Errors
    /// The API server refused the request, or did not answer.
    pub async fn missing_labels(
        &self,
        name: &str,
        handle: &str,
        held: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, Error> {
        let is_recorded = held.contains_key(record::LABEL);
        if is_recorded && held.contains_key(claims::NAMESPACE_LABEL) {
            return Ok(BTreeMap::new());
        }
        let volumes = Api::<PersistentVolume>::all(self.kube.clone());
        let is_own = |it: &PersistentVolume| {
            let csi = it.spec.as_ref().and_then(|spec| spec.csi.as_ref());
            csi.is_some_and(|csi| csi.driver == DRIVER && csi.volume_handle == handle)
        };
        let volume = in_time(async { Ok(volumes.get_opt(name).await?) }).await?.filter(is_own);
        let Some(record) = volume.as_ref().and_then(Record::of_released) else {
            return Ok(BTreeMap::new());
        };
        let released = record.to_label().filter(|_| !is_recorded);
        let released = released.map(|it| (record::RELEASED_LABEL.to_owned(), it));
        Ok(released
            .into_iter()
            .chain([(claims::NAMESPACE_LABEL.to_owned(), record.namespace)])
            .collect())
    }
}

async fn in_time<T>(question: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Error::Other("the Kubernetes API server did not answer in time".to_owned());
    timeout(ANSWER_MAX, question).await.map_err(late)?
}
