//! Recognises the claims of generic ephemeral volumes, which end with their pods (ADR 0134). This
//! module performs no I/O.

use crate::scheduling::{claim_name, volumes};
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use kube::ResourceExt as _;

/// What is known about the life of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Kubernetes has created the claim for an ephemeral volume of a pod.
    Ephemeral,
    /// A user or an operator has created the claim.
    Independent,
    /// The claim looks ephemeral, but its pod is gone or cannot be read.
    Unknown,
}

/// The controlling owner of a claim, if that is a pod from whose name the claim's can derive.
pub(crate) fn owning_pod(claim: &PersistentVolumeClaim) -> Option<&OwnerReference> {
    let owner = claim.owner_references().iter().find(|it| it.controller == Some(true))?;
    let is_pod = owner.api_version == "v1" && owner.kind == "Pod";
    (is_pod && claim.name_any().starts_with(&format!("{}-", owner.name))).then_some(owner)
}

/// Judges a claim, given `pods` of its namespace.
pub(crate) fn lifetime(claim: &PersistentVolumeClaim, pods: &[Pod]) -> Lifetime {
    let Some(owner) = owning_pod(claim) else { return Lifetime::Independent };
    let Some(pod) = pods.iter().find(|it| it.metadata.uid.as_ref() == Some(&owner.uid)) else {
        return Lifetime::Unknown;
    };
    let mut ephemeral = volumes(pod).filter(|it| it.ephemeral.is_some());
    match ephemeral.any(|it| claim_name(pod, it) == Some(claim.name_any())) {
        true => Lifetime::Ephemeral,
        false => Lifetime::Independent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_the_pod_itself_proves_that_a_claim_is_ephemeral() {
        let pod = json!({"metadata": {"name": "job", "uid": "1"}, "spec": {"containers": [], "volumes": [
            {"name": "scratch", "ephemeral": {}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "job-data"}},
        ]}});
        let pods = [from_value(pod).unwrap()];
        for (name, (field, value), expected) in [
            ("job-scratch", ("uid", json!("1")), Lifetime::Ephemeral),
            ("job-scratch", ("uid", json!("2")), Lifetime::Unknown),
            ("job-scratch", ("controller", json!(false)), Lifetime::Independent),
            ("job-scratch", ("kind", json!("StatefulSet")), Lifetime::Independent),
            ("job-scratch", ("apiVersion", json!("example.org/v1")), Lifetime::Independent),
            ("job-data", ("uid", json!("1")), Lifetime::Independent),
            ("job-scratch-2", ("uid", json!("1")), Lifetime::Independent),
            ("data", ("uid", json!("2")), Lifetime::Independent),
        ] {
            let mut owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "job", "uid": "1", "controller": true});
            owner[field] = value;
            let claim = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
            assert_eq!(lifetime(&from_value(claim.clone()).unwrap(), &pods), expected, "{claim}");
        }
    }
}
