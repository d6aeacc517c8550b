//! The kinds of objects that a migration uses, and their optional fields.

pub(crate) use k8s_openapi::api::{
    admissionregistration::v1::{
        ValidatingAdmissionPolicy as Policy, ValidatingAdmissionPolicyBinding as Binding,
    },
    core::v1::{PersistentVolume as Volume, PersistentVolumeClaim as Claim},
};
use k8s_openapi::api::{
    apps::v1::{DaemonSet, ReplicaSet, StatefulSet},
    core::v1::{ConfigMap, Event, Node, Pod, ServiceAccount},
    storage::v1::{CSINode, StorageClass},
};
use kube::{Api, Client};
use serde::{Serialize, de::DeserializeOwned};

pub(crate) const DRIVER: &str = "csi.holdfast.internal";

pub(crate) trait Object:
    kube::Resource<DynamicType = ()> + Clone + std::fmt::Debug + Serialize + DeserializeOwned
{
    const KIND: &'static str;

    /// The objects of this kind in the client's namespace, or in the cluster if they have none.
    fn api(client: Client) -> Api<Self>;

    fn name(&self) -> &str {
        self.meta().name.as_deref().unwrap_or_default()
    }

    fn uid(&self) -> &str {
        self.meta().uid.as_deref().unwrap_or_default()
    }

    fn is_deleted(&self) -> bool {
        self.meta().deletion_timestamp.is_some()
    }

    fn has_annotation(&self, key: &str) -> bool {
        self.meta().annotations.as_ref().is_some_and(|it| it.contains_key(key))
    }
}

macro_rules! objects {
    ($scope:ident: $($kind:ty),*) => {$(
        impl Object for $kind {
            const KIND: &'static str = <Self as k8s_openapi::Resource>::KIND;

            fn api(client: Client) -> Api<Self> {
                Api::$scope(client)
            }
        }
    )*};
}

objects!(all: Binding, CSINode, Node, Policy, StorageClass, Volume);
objects!(default_namespaced: Claim, ConfigMap, Event, Pod, ServiceAccount);
objects!(default_namespaced: DaemonSet, ReplicaSet, StatefulSet);

pub(crate) fn volume_name(claim: &Claim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

pub(crate) fn is_bound(claim: &Claim) -> bool {
    claim.status.as_ref().is_some_and(|it| it.phase.as_deref() == Some("Bound"))
}

pub(crate) fn access_modes(claim: &Claim) -> &[String] {
    claim.spec.as_ref().and_then(|it| it.access_modes.as_deref()).unwrap_or_default()
}

pub(crate) fn capacity(claim: &Claim) -> Option<&str> {
    Some(&claim.status.as_ref()?.capacity.as_ref()?.get("storage")?.0)
}

pub(crate) fn request(claim: &Claim) -> Option<&str> {
    Some(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0)
}

pub(crate) fn reclaim_policy(volume: &Volume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|it| it.persistent_volume_reclaim_policy.as_deref()).unwrap_or("Retain")
}

pub(crate) fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

pub(crate) fn has_finished(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|it| it.phase.as_deref()), Some("Succeeded" | "Failed"))
}
