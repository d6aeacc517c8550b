//! Tells the owner of a class that was copied from Longhorn what to write instead.
//!
//! The parameters are not aliases, because the defaults differ as well: a copied class would
//! silently lack `minReplicas`.

use std::collections::HashMap;
use tonic::Status;

/// Longhorn's parameters, with what replaces them.
const REPLACED: [(&str, &str); 12] = [
    ("numberOfReplicas", "replicas and minReplicas"),
    ("dataLocality", "local (true or false)"),
    ("diskSelector", "tags"),
    ("nodeSelector", "tags"),
    ("replicaZoneSoftAntiAffinity", "zones (soft or hard)"),
    ("fsType", "csi.storage.k8s.io/fstype"),
    ("mkfsParams", "mkfsOptions"),
    ("encrypted", "encryption (holdfast, luks or none)"),
    ("recurringJobSelector", "snapshotSchedules or backupSchedules"),
    ("recurringJobs", "snapshotSchedules or backupSchedules"),
    ("backupTargetName", "backupTarget"),
    ("backingImage", "a dataSource in the claim"),
];
/// Longhorn's parameters for which a class has no equivalent.
const REMOVED: [&str; 10] = [
    "staleReplicaTimeout",
    "fromBackup",
    "migratable",
    "replicaAutoBalance",
    "replicaSoftAntiAffinity",
    "replicaDiskSoftAntiAffinity",
    "unmapMarkSnapChainRemoved",
    "disableRevisionCounter",
    "freezeFilesystemForSnapshot",
    "dataEngine",
];

/// Refuses Longhorn's parameters. One message has them all, because each edit recreates the class.
pub(crate) fn check(parameters: &HashMap<String, String>) -> Result<(), Status> {
    let replaced = REPLACED.iter().filter(|(name, _)| parameters.contains_key(*name));
    let mut edits: Vec<_> =
        replaced.map(|(name, ours)| format!("replace {name} with {ours}")).collect();
    let removed: Vec<_> = REMOVED.into_iter().filter(|it| parameters.contains_key(*it)).collect();
    edits.extend((!removed.is_empty()).then(|| format!("remove {}", removed.join(", "))));
    if edits.is_empty() {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the class has Longhorn's parameters: {}; see docs/kubernetes-longhorn.md",
        edits.join("; ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_covers_each_parameter() {
        let page = include_str!("../../../docs/kubernetes-longhorn.md");
        for name in REPLACED.map(|(name, _)| name).into_iter().chain(REMOVED) {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }
}
