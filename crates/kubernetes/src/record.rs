//! What a new cluster needs to recreate a volume's PersistentVolume and claim.
//!
//! The record is a label of the volume, and so is stored with its backups. It has only chosen fields,
//! so no label can make a restore create any other kind of object or volume.

use crate::{DRIVER, minimums};
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, SecretReference,
};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The key of the label.
pub(crate) const LABEL: &str = "kubernetes-objects";
/// The key of the label that a volume without [`LABEL`] gets at its deletion. Nothing shows that its
/// claim was meant to last, so only a request that names the volume uses this record.
pub(crate) const RELEASED_LABEL: &str = "kubernetes-released";
/// The maximum size of a record. It leaves a quarter of a volume's label size limit for other
/// labels.
const BYTES_MAX: usize = 3072;
/// The attribute with which the provisioner marks its own process.
const PROVISIONER_IDENTITY: &str = "storage.kubernetes.io/csiProvisionerIdentity";
/// Helm adopts an existing claim only if it has these annotations.
const HELM_ANNOTATIONS: &str = "meta.helm.sh/";
/// The annotation of a claim that a migration has created.
const MIGRATED: &str = "holdfast.internal/migrated-from";

/// A bound PersistentVolume and its claim.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) namespace: String,
    pub(crate) claim: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    /// A claim's spec is immutable, so a manifest applies only if all its fields are restored.
    claim_spec: PersistentVolumeClaimSpec,
    /// The name of the PersistentVolume.
    pub(crate) volume: String,
    /// When a migration gave the claim this volume. Earlier states are unfinished copies.
    pub(crate) migrated_ms: Option<u64>,
    access_modes: Option<Vec<String>>,
    reclaim_policy: Option<String>,
    mount_options: Option<Vec<String>>,
    fs_type: Option<String>,
    read_only: Option<bool>,
    attributes: BTreeMap<String, String>,
    stage_secret: Option<SecretReference>,
    expand_secret: Option<SecretReference>,
}

impl Record {
    /// Returns `None` for the temporary claim of a migration.
    pub(crate) fn of(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Self> {
        let is_temporary =
            claim.labels().get("app.kubernetes.io/name").is_some_and(|it| it == "holdfast-migrate");
        if is_temporary {
            return None;
        }
        let spec = volume.spec.clone()?;
        let csi = spec.csi?;
        let mut attributes = csi.volume_attributes.unwrap_or_default();
        attributes.remove(PROVISIONER_IDENTITY);
        if volume.annotations().contains_key(minimums::RESTORED) {
            attributes.remove(minimums::PENDING);
        }
        let mut annotations = claim.annotations().clone();
        let migrated = claim.creation_timestamp().filter(|_| annotations.contains_key(MIGRATED));
        annotations.retain(|key, _| key.starts_with(HELM_ANNOTATIONS));
        Some(Self {
            namespace: claim.namespace()?,
            claim: claim.name_any(),
            labels: claim.labels().clone(),
            annotations,
            claim_spec: PersistentVolumeClaimSpec { volume_name: None, ..claim.spec.clone()? },
            volume: volume.name_any(),
            migrated_ms: migrated.and_then(|it| it.0.as_millisecond().try_into().ok()),
            access_modes: spec.access_modes,
            reclaim_policy: spec.persistent_volume_reclaim_policy,
            mount_options: spec.mount_options,
            fs_type: csi.fs_type,
            read_only: csi.read_only,
            attributes,
            stage_secret: csi.node_stage_secret_ref,
            expand_secret: csi.node_expand_secret_ref,
        })
    }

    /// Describes a PersistentVolume whose claim is gone, with a claim that would bind to it.
    pub(crate) fn of_released(volume: &PersistentVolume) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let former = spec.claim_ref.as_ref()?;
        let claim = json!({
            "metadata": {"namespace": former.namespace, "name": former.name},
            "spec": {
                "accessModes": spec.access_modes,
                "volumeMode": spec.volume_mode,
                "storageClassName": spec.storage_class_name,
                "volumeAttributesClassName": spec.volume_attributes_class_name,
                "resources": {"requests": spec.capacity},
            },
        });
        Self::of(volume, &serde_json::from_value(claim).ok()?)
    }

    pub(crate) fn is_of(&self, namespace: Option<&str>, claim: Option<&str>) -> bool {
        namespace == Some(&self.namespace) && claim == Some(&self.claim)
    }

    /// The label's value. The claim's own labels are left out if it would be too long with them.
    pub(crate) fn to_label(&self) -> Option<String> {
        let encode = |record: &Self| {
            let mut value = json!(record);
            value.as_object_mut()?.retain(|_, field| !field.is_null() && *field != json!({}));
            Some(value.to_string()).filter(|text| text.len() <= BYTES_MAX)
        };
        encode(self).or_else(|| encode(&Self { labels: BTreeMap::new(), ..self.clone() }))
    }

    pub(crate) fn from_labels(labels: &BTreeMap<String, String>) -> Option<Self> {
        serde_json::from_str(labels.get(LABEL)?).ok()
    }

    /// Like [`Self::from_labels`], or else the record from the volume's deletion.
    pub(crate) fn last_from_labels(labels: &BTreeMap<String, String>) -> Option<Self> {
        Self::from_labels(labels).or_else(|| serde_json::from_str(labels.get(RELEASED_LABEL)?).ok())
    }

    /// The Namespace, the PersistentVolume and the claim for a restored volume. `pending` is a
    /// minimum of replicas that the cluster is too small for.
    pub(crate) fn objects(&self, handle: &str, size_bytes: u64, pending: Option<u8>) -> [Value; 3] {
        let (mut attributes, mut claim_spec) = (self.attributes.clone(), self.claim_spec.clone());
        if let Some(min_replicas) = pending {
            attributes.entry(minimums::PENDING.to_owned()).or_insert(min_replicas.to_string());
        }
        let capacity = size_bytes.to_string();
        // Lower the request to the volume's size, or the claim would not bind. The restored state
        // may predate an expansion.
        let requests = claim_spec.resources.as_mut().and_then(|it| it.requests.as_mut());
        if let Some(request) = requests.and_then(|it| it.get_mut("storage"))
            && bytes(&request.0).is_none_or(|bytes| bytes > size_bytes)
        {
            request.0.clone_from(&capacity);
        }
        claim_spec.volume_name = Some(self.volume.clone());
        // Without a class, the claim would get the cluster's default, and not match its volume.
        claim_spec.storage_class_name.get_or_insert_default();
        let serves =
            json!({"key": format!("{DRIVER}/serves"), "operator": "In", "values": ["true"]});
        let persistent_volume = json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            // The provisioner applies the reclaim policy only to volumes with this annotation.
            "metadata": {"name": self.volume, "annotations": {"pv.kubernetes.io/provisioned-by": DRIVER}},
            "spec": {
                "capacity": {"storage": capacity},
                "accessModes": self.access_modes,
                "volumeMode": claim_spec.volume_mode,
                "storageClassName": claim_spec.storage_class_name,
                "volumeAttributesClassName": claim_spec.volume_attributes_class_name,
                "persistentVolumeReclaimPolicy": self.reclaim_policy,
                "mountOptions": self.mount_options,
                "claimRef": {"namespace": self.namespace, "name": self.claim},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [serves]}]}},
                "csi": {
                    "driver": DRIVER,
                    "volumeHandle": handle,
                    "fsType": self.fs_type,
                    "readOnly": self.read_only,
                    "volumeAttributes": attributes,
                    "nodeStageSecretRef": self.stage_secret,
                    "nodeExpandSecretRef": self.expand_secret,
                },
            },
        });
        let claim = json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {
                "namespace": self.namespace,
                "name": self.claim,
                "labels": self.labels,
                "annotations": self.annotations,
            },
            "spec": claim_spec,
        });
        let namespace =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace}});
        [namespace, persistent_volume, claim]
    }
}

/// Returns an attribute of the PersistentVolume that a volume's labels record.
#[must_use]
pub fn recorded_attribute(labels: &BTreeMap<String, String>, key: &str) -> Option<String> {
    Record::from_labels(labels)?.attributes.remove(key)
}

/// Whether the volume has ever been seen with a claim that is not ephemeral.
#[must_use]
pub fn has_recorded_claim(labels: &BTreeMap<String, String>) -> bool {
    labels.contains_key(LABEL)
}

/// Returns `NAMESPACE/NAME` of the last claim that a volume's labels record.
#[must_use]
pub fn last_claim(labels: &BTreeMap<String, String>) -> Option<String> {
    Record::last_from_labels(labels).map(|it| format!("{}/{}", it.namespace, it.claim))
}

/// Parses a quantity in the API server's canonical form, if it is a whole number of bytes.
fn bytes(quantity: &str) -> Option<u64> {
    let unit = quantity.trim_start_matches(|c: char| c.is_ascii_digit());
    let number: u64 = quantity.strip_suffix(unit)?.parse().ok()?;
    let power = |units: [&str; 6]| Some(units.iter().position(|it| *it == unit)? as u32);
    let decimal = power(["", "k", "M", "G", "T", "P"]).map(|power| 1000_u64.pow(power));
    let binary = power(["", "Ki", "Mi", "Gi", "Ti", "Pi"]).map(|power| 1024_u64.pow(power));
    number.checked_mul(decimal.or(binary)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::from_value;

    fn originals() -> (PersistentVolume, PersistentVolumeClaim) {
        let serves =
            json!({"key": format!("{DRIVER}/serves"), "operator": "In", "values": ["true"]});
        let volume = json!({"metadata": {"name": "pvc-1"}, "spec": {
            "capacity": {"storage": "2147483648"},
            "accessModes": ["ReadWriteOncePod"],
            "volumeMode": "Filesystem",
            "storageClassName": "secret",
            "persistentVolumeReclaimPolicy": "Retain",
            "mountOptions": ["noatime"],
            "claimRef": {"namespace": "shop", "name": "data", "uid": "1"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [serves]}]}},
            "csi": {
                "driver": DRIVER,
                "volumeHandle": "pvc-1.old",
                "fsType": "xfs",
                "volumeAttributes": {"encryption": "luks", PROVISIONER_IDENTITY: "17"},
                "nodeStageSecretRef": {"namespace": "shop", "name": "key"},
            },
        }});
        let metadata = json!({"namespace": "shop", "name": "data", "labels": {"app": "db"},
            "annotations": {"meta.helm.sh/release-name": "db", "pv.kubernetes.io/bind-completed": "yes"}});
        let claim = json!({"metadata": metadata, "spec": {
            "accessModes": ["ReadWriteOncePod"],
            "volumeMode": "Filesystem",
            "storageClassName": "secret",
            "volumeName": "pvc-1",
            "resources": {"requests": {"storage": "2Gi"}},
            "dataSource": {"kind": "PersistentVolumeClaim", "name": "origin"},
        }});
        (from_value(volume).unwrap(), from_value(claim).unwrap())
    }

    fn restored(size_bytes: u64, pending: Option<u8>) -> [Value; 3] {
        let (volume, claim) = originals();
        let label = Record::of(&volume, &claim).unwrap().to_label().unwrap();
        let record = Record::from_labels(&[(LABEL.to_owned(), label)].into()).unwrap();
        record.objects("pvc-1.new", size_bytes, pending)
    }

    #[test]
    fn restored_objects_equal_the_originals_but_for_the_old_cluster_s_state() {
        let ((volume, mut claim), [namespace, new_volume, new_claim]) =
            (originals(), restored(2 << 30, None));
        let mut spec = volume.spec.unwrap();
        spec.claim_ref.as_mut().unwrap().uid = None;
        let csi = spec.csi.as_mut().unwrap();
        csi.volume_handle = "pvc-1.new".to_owned();
        csi.volume_attributes.as_mut().unwrap().remove(PROVISIONER_IDENTITY);
        assert_eq!(from_value::<PersistentVolume>(new_volume).unwrap().spec, Some(spec));
        claim.annotations_mut().remove("pv.kubernetes.io/bind-completed");
        assert_eq!(from_value::<PersistentVolumeClaim>(new_claim).unwrap(), claim);
        assert_eq!(namespace["metadata"]["name"], "shop");
    }

    #[test]
    fn a_smaller_state_binds_and_a_smaller_cluster_gets_its_minimum_later() {
        let [_, volume, claim] = restored(1 << 30, Some(2));
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "1073741824");
        assert_eq!(volume["spec"]["csi"]["volumeAttributes"][minimums::PENDING], "2");
        assert_eq!(["1G", "512", "1500m"].map(bytes), [Some(1_000_000_000), Some(512), None]);
    }

    #[test]
    fn long_labels_are_dropped_and_temporary_claims_have_no_record() {
        let (volume, mut claim) = originals();
        claim.labels_mut().extend((0..50).map(|n| (n.to_string(), "x".repeat(63))));
        let label = Record::of(&volume, &claim).unwrap().to_label().unwrap();
        assert!(label.contains("luks") && !label.contains("xxx"), "{label}");
        let mut temporary = claim.clone();
        temporary.labels_mut().insert("app.kubernetes.io/name".into(), "holdfast-migrate".into());
        assert_eq!(Record::of(&volume, &temporary), None);
    }

    #[test]
    fn a_released_volume_gets_its_own_object_and_a_claim_that_fits() {
        let record = Record::of_released(&originals().0).unwrap();
        let ([_, volume, claim], [_, expected, original]) =
            (record.objects("pvc-1.new", 2 << 30, None), restored(2 << 30, None));
        assert_eq!(volume, expected);
        for field in ["accessModes", "volumeMode", "storageClassName", "volumeName"] {
            assert_eq!(claim["spec"][field], original["spec"][field]);
        }
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "2147483648");
    }
}
