//! Derives the spread groups of volumes from their claims (ADR 0111).

use crate::{
    claims::{addressed, lasting_refusal},
    scheduling::volumes,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{SetPlacement, VolumeStatus},
};
use holdfast_meta::Tag;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use std::collections::BTreeMap;

/// Names a claim's group within its namespace, or is `none`.
const ANNOTATION: &str = "csi.holdfast.internal/spread-group";
/// Begins the names of the groups that this controller manages.
const PREFIX: &str = "k8s.";
/// What remains of a name that needs a hash, so that both fit into 63 characters.
const KEPT_CHARS: usize = 46;

/// The group that a claim asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    Annotated(Option<String>),
    /// It follows from the claim's workload, and yields to a group that an operator has set.
    Derived(Option<String>),
    /// No pod shows what the claim belongs to, so its group stays.
    Unknown,
}

/// Maps the claims that StatefulSets have made for these pods to `TEMPLATE-STATEFULSET`.
pub(crate) fn templates(pods: &[Pod]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for pod in pods {
        let Some(set) = pod.owner_references().iter().find(|it| it.kind == "StatefulSet") else {
            continue;
        };
        for volume in volumes(pod) {
            let name = format!("{}-{}", volume.name, pod.name_any());
            if volume.persistent_volume_claim.as_ref().is_some_and(|it| it.claim_name == name) {
                found.insert(name, format!("{}-{}", volume.name, set.name));
            }
        }
    }
    found
}

pub(crate) fn wish(
    claim: &PersistentVolumeClaim,
    templates: &BTreeMap<String, String>,
    has_pod: bool,
) -> Wish {
    let group = |name: &str| Some(group_name(&claim.namespace().unwrap_or_default(), name));
    if let Some(name) = claim.annotations().get(ANNOTATION).map(|it| it.trim()) {
        return Wish::Annotated(if matches!(name, "" | "none") { None } else { group(name) });
    }
    if claim.labels().contains_key("cnpg.io/cluster") {
        // An instance needs all of its claims, so only those with the same role avoid each other.
        let keys = ["cnpg.io/cluster", "cnpg.io/pvcRole", "cnpg.io/tablespaceName"];
        let words = keys.into_iter().filter_map(|key| claim.labels().get(key).cloned());
        return Wish::Derived(group(&Vec::from_iter(words).join(".")));
    }
    match templates.get(&claim.name_any()) {
        Some(name) => Wish::Derived(group(name)),
        None if has_pod => Wish::Derived(None),
        None => Wish::Unknown,
    }
}

fn group_name(namespace: &str, name: &str) -> String {
    let full = format!("{PREFIX}{namespace}.{name}");
    if full.parse::<Tag>().is_ok() {
        return full;
    }
    // This is FNV-1a, because the hash must be the same in every release.
    let hash = full.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let plain = full.chars().filter(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '.'));
    format!("{}-{hash:016x}", String::from_iter(plain.take(KEPT_CHARS)))
}

/// The groups in the catalogue, by the names of the volumes.
pub(crate) struct Groups(BTreeMap<String, Option<String>>);

impl Groups {
    pub(crate) fn of(volumes: &[VolumeStatus]) -> Self {
        let groups = volumes.iter().map(|it| (it.name.clone(), it.placement.spread_group.clone()));
        Self(groups.collect())
    }

    /// Gives the volume with this CSI handle the group that its claim asks for.
    pub(crate) async fn assign(
        &mut self,
        client: &Client,
        handle: &str,
        wish: Wish,
    ) -> Result<(), ClientError> {
        let (name, client) = addressed(client, handle);
        let held = self.0.entry(name.to_owned()).or_default();
        let wanted = match wish {
            Wish::Annotated(group) => group,
            Wish::Derived(group) if held.as_ref().is_none_or(|it| it.starts_with(PREFIX)) => group,
            Wish::Derived(_) | Wish::Unknown => return Ok(()),
        };
        if wanted == *held {
            return Ok(());
        }
        let spread_group = Some(wanted.as_deref().unwrap_or("none").to_owned());
        let set = SetPlacement { spread_group, ..SetPlacement::default() };
        if let Some(refusal) = lasting_refusal(client.set_placement(name, &set).await)? {
            tracing::debug!(volume = name, %refusal, "cannot set the spread group");
        }
        *held = wanted;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    #[test]
    fn a_template_or_a_database_forms_a_group_unless_an_annotation_overrides_it() {
        let volume =
            |name, claim| json!({"name": name, "persistentVolumeClaim": {"claimName": claim}});
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "1"});
        let pod = json!({
            "metadata": {"name": "db-0", "ownerReferences": [owner]},
            "spec": {"containers": [], "volumes": [volume("data", "data-db-0"), volume("x", "dumps")]},
        });
        let templates = templates(&[from_value(pod).unwrap()]);
        let of = |mut metadata: Value, has_pod| {
            metadata["namespace"] = json!("shop");
            wish(&from_value(json!({"metadata": metadata})).unwrap(), &templates, has_pod)
        };
        let group = |name: &str| Some(format!("k8s.shop.{name}"));
        assert_eq!(of(json!({"name": "data-db-0"}), true), Wish::Derived(group("data-db")));
        assert_eq!(of(json!({"name": "dumps"}), true), Wish::Derived(None));
        assert_eq!(of(json!({"name": "data-db-1"}), false), Wish::Unknown);
        let labels = json!({"cnpg.io/cluster": "pg", "cnpg.io/pvcRole": "PG_WAL"});
        assert_eq!(of(json!({"labels": labels}), false), Wish::Derived(group("pg.PG_WAL")));
        for (value, expected) in [("mine", group("mine")), ("none", None)] {
            let claim = json!({"name": "data-db-0", "annotations": {ANNOTATION: value}});
            assert_eq!(of(claim, true), Wish::Annotated(expected));
        }
    }

    #[test]
    fn long_names_stay_valid_and_distinct() {
        let names = ["a b", "ä"].map(|name| group_name(&"n".repeat(63), name));
        assert_ne!(names[0], names[1]);
        assert!(names.iter().all(|it| it.parse::<Tag>().is_ok()), "{names:?}");
    }
}
