//! Decides what is backed up, and under which name. This module performs no I/O.

use crate::backups::api::{conflict, invalid};
use crate::snapshots::api::{find, groups};
use holdfast_api::types::{ApiResult, BackupStatus, CreateBackup, ErrorBody, Reason};
use holdfast_cluster::api::errors;
use holdfast_local::clock::compact_time;
use holdfast_meta::{Catalogue, GROUP_VOLUMES_MAX, Snapshot, SnapshotName, Volume};
use std::collections::BTreeSet;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the clock is outside the calendar")]
    NoDate,
    #[error("a backup named {0} exists, and has a different source")]
    NameTaken(SnapshotName),
}

impl From<Refusal> for ErrorBody {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoDate => invalid(refusal.to_string()),
            Refusal::NameTaken(_) => {
                conflict(refusal.to_string(), "choose another name with --name")
                    .because(Reason::Exists)
            }
        }
    }
}

/// Resolves the volumes and snapshots to back up. A backup of current contents has no snapshots
/// yet.
pub(super) fn sources(
    catalogue: &Catalogue,
    create: &CreateBackup,
) -> Result<(Vec<Volume>, Vec<Snapshot>), ErrorBody> {
    let named: Vec<String> = match (&create.group, &create.sources[..]) {
        (Some(group), []) => {
            let id = groups::find(catalogue, group)?;
            catalogue.group(id).map(|snapshot| snapshot.id.to_string()).collect()
        }
        (None, [snapshot]) if snapshot.contains('@') => vec![snapshot.clone()],
        (None, names)
            if (1..=GROUP_VOLUMES_MAX).contains(&names.len()) && !names.concat().contains('@') =>
        {
            let names = BTreeSet::from_iter(names);
            let volumes = names.into_iter().map(|name| errors::volume_in(catalogue, name));
            return Ok((volumes.collect::<Result<_, _>>()?, Vec::new()));
        }
        _ => {
            let what = format!("give one snapshot, one group, or 1 to {GROUP_VOLUMES_MAX} volumes");
            return Err(invalid(what));
        }
    };
    let found = named.iter().map(|text| find(catalogue, text));
    found.map(|it| it.map(|(snapshot, volume)| (volume, snapshot))).collect()
}

/// The name in the request, or else that of the snapshots.
pub(super) fn given_name(
    create: &CreateBackup,
    snapshots: &[Snapshot],
) -> ApiResult<Option<SnapshotName>> {
    let given = create.name.as_deref().map(errors::parse).transpose()?;
    Ok(given.or_else(|| snapshots.first()?.label.name.clone()))
}

/// The name of an unnamed backup.
pub(super) fn timed_name(at_s: u64) -> Result<SnapshotName, Refusal> {
    compact_time(at_s).and_then(|time| time.parse().ok()).ok_or(Refusal::NoDate)
}

/// Whether a request with a name repeats an earlier one. `found` has each volume's backup of that name.
pub(super) fn is_repetition(
    name: &SnapshotName,
    snapshots: &[Snapshot],
    found: &[Option<BackupStatus>],
) -> Result<bool, Refusal> {
    // A snapshot name can be reused, and the old snapshot's backup must not be mistaken for a backup
    // of the new snapshot.
    let is_of_other_snapshot = |(snapshot, backup): (&Snapshot, &Option<BackupStatus>)| {
        backup.as_ref().is_some_and(|it| it.taken_ms != snapshot.label.created_ms)
    };
    match found.iter().flatten().count() {
        0 => Ok(false),
        count if count == found.len() && !snapshots.iter().zip(found).any(is_of_other_snapshot) => {
            Ok(true)
        }
        _ => Err(Refusal::NameTaken(name.clone())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_free_or_belongs_to_a_backup_of_all_volumes() {
        let name: SnapshotName = "nightly".parse().unwrap();
        let plan = |has: [bool; 2]| {
            is_repetition(&name, &[], &has.map(|it| it.then(BackupStatus::default)))
        };
        assert_eq!([plan([false; 2]), plan([true; 2])], [Ok(false), Ok(true)]);
        assert_eq!(plan([true, false]), Err(Refusal::NameTaken(name.clone())));
    }
}
