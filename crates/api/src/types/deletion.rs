//! The preview of a deletion of snapshots.

use super::{ErrorBody, SnapshotStatus};
use crate::operation::query;
use serde::{Deserialize, Serialize};

/// Selects the snapshots of a preview.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct DeletionQuery {
    /// Up to 1024 snapshots, separated by commas: `VOLUME@NAME`, an id, or the inclusive range
    /// `VOLUME@FIRST%LAST`, in which either name can be omitted. In a URL, `%` is written `%25`.
    pub snapshots: String,
}

query!(DeletionQuery, "give snapshots=VOLUME@NAME,VOLUME@FIRST%25LAST");

/// What deleting a set of snapshots would free. The figures count data, without block maps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DeletionPreview {
    /// The selected snapshots, as `VOLUME@NAME`.
    pub snapshots: Vec<String>,
    /// The space for one replica of each volume. Where replicas differ, the largest counts.
    pub freed_bytes: u64,
    /// The sum over all disks that have answered.
    pub total_freed_bytes: u64,
    /// The disks that hold the snapshots or their clones.
    pub disks: Vec<FreedOnDisk>,
    /// The clones of the snapshots, which keep the data that they share.
    pub clones: Vec<String>,
    /// The reasons why some of the snapshots cannot be deleted now. The figures include them.
    pub blocked: Vec<String>,
}

/// What a deletion would free on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct FreedOnDisk {
    /// The name of the disk's node.
    pub node: String,
    /// The disk's id.
    pub disk: String,
    /// The disk's directory or device.
    pub path: String,
    /// The space; absent if the disk has not answered.
    pub freed_bytes: Option<u64>,
}

/// The snapshots that `VOLUME@FIRST%LAST` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotRange<'a> {
    /// The name of the volume.
    pub volume: &'a str,
    /// The names of the oldest and the newest snapshot. An empty name leaves that end open.
    pub ends: [&'a str; 2],
}

impl<'a> SnapshotRange<'a> {
    /// Returns `None` unless `text` has the form of a range.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (volume, names) = text.split_once('@')?;
        Some(Self { volume, ends: names.split_once('%')?.into() })
    }

    /// Selects from `all` snapshots with the volume's name, oldest first. A range stays within one
    /// volume, although a deleted volume of the same name may have left snapshots.
    ///
    /// # Errors
    /// An end does not exist, the ends are in the wrong order, or the range is empty or ambiguous.
    pub fn select(&self, mut all: Vec<SnapshotStatus>) -> Result<Vec<SnapshotStatus>, ErrorBody> {
        let invalid = |message| ErrorBody::new(super::ErrorCode::Invalid, message, "");
        let Self { volume, ends: [first, last] } = *self;
        all.retain(|it| it.lsn.is_some());
        let end = |name: &str| match all.iter().find(|it| it.name == name) {
            None if !name.is_empty() => {
                Err(invalid(format!("there is no snapshot {volume}@{name}")))
            }
            found => Ok(found.cloned()),
        };
        let (from, to) = (end(first)?, end(last)?);
        let ends: Vec<_> = from.iter().chain(&to).collect();
        all.retain(|it| ends.is_empty() || ends.iter().any(|end| end.volume_id == it.volume_id));
        let any =
            all.first().ok_or_else(|| invalid(format!("there are no snapshots of {volume}")))?;
        if all.iter().any(|it| it.volume_id != any.volume_id) {
            return Err(invalid(format!(
                "several volumes named {volume} have left snapshots; name the ends of a range within one of them"
            )));
        }
        let lsns = from.and_then(|it| it.lsn)..=to.map_or(Some(u64::MAX), |it| it.lsn);
        if lsns.is_empty() {
            return Err(invalid(format!(
                "{first} is newer than {last}; write {volume}@{last}%{first}"
            )));
        }
        all.retain(|it| lsns.contains(&it.lsn));
        all.sort_by_key(|it| it.lsn);
        Ok(all)
    }
}
