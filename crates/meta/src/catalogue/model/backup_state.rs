//! The parts of a volume's record that only backups use.

use crate::{BackupCheck, BackupJob, DrillJob, DrillState, Protection, TargetName};
use holdfast_types::{Epoch, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A volume's relation to backup targets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupState {
    /// The record of each target that the volume has used. It is removed with the target.
    pub targets: BTreeMap<TargetName, TargetRecord>,
    /// The stored volumes whose id is not the volume's own, such as one that it took over as a
    /// standby. An entry outlives its target, which may be added again. See
    /// [`Volume::repository`](crate::Volume::repository).
    pub repositories: BTreeMap<TargetName, VolumeId>,
    /// The continuous protection. It begins when the inflow has ended.
    pub protection: Option<Protection>,
    /// Whether an operator has turned the protection on or off since the catalogue's last recovery.
    /// The protection that a target has stored is then outdated.
    pub is_protection_confirmed: bool,
    /// The source from which the volume was restored. It identifies a retried restore request.
    pub restored_from: Option<String>,
    /// The snapshot that the volume was cloned from by copying.
    pub copy_origin: Option<crate::CloneOrigin>,
    /// The state that a restore has copied, or in which a standby was promoted.
    pub copied: Option<CopiedState>,
    /// The volumes in the trash whose last copy does not give way to this restore or standby.
    pub spared: std::collections::BTreeSet<VolumeId>,
    /// A random number that separates the volume's backups from those of a future that a rollback
    /// has lost, or 0. It is a part of the history of its backups.
    pub branch: u64,
    /// See [`Self::stored_epoch`].
    pub epoch_offset: u64,
}

impl BackupState {
    /// The number under which the targets know the engine of `epoch`.
    #[must_use]
    pub fn stored_epoch(&self, epoch: Epoch) -> u64 {
        epoch.get().saturating_add(self.epoch_offset)
    }
}

/// What the catalogue knows about a volume's backups in one target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetRecord {
    /// The Unix time of the newest backup that this cluster has uploaded. Bases do not count. The
    /// backup may have been deleted since, so reports use
    /// [`Volume::last_backup_ms`](crate::Volume::last_backup_ms).
    pub uploaded_ms: Option<u64>,
    /// Why the last attempt at a backup failed. Reports use
    /// [`Catalogue::backup_failure`](crate::Catalogue::backup_failure).
    pub error: Option<String>,
    /// See [`Volume::backup_check`](crate::Volume::backup_check).
    pub check: Option<BackupCheck>,
    /// The restore drills, once one has been requested.
    pub drill: Option<DrillState>,
    /// What the target holds. It is absent below feature level 7, and until a node has read it.
    pub listing: Option<BackupListing>,
    /// See [`Volume::recent_backup_jobs`](crate::Volume::recent_backup_jobs).
    pub recent_jobs: Vec<u64>,
    /// See [`Volume::other_lines`](crate::Volume::other_lines).
    pub other_lines: Vec<VolumeId>,
}

/// What one root of a stored volume lists. Nodes derive it from each root that they read or write,
/// so it follows every deletion, whichever command or cluster has made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupListing {
    /// The stored volume.
    pub repository: VolumeId,
    /// The number of the root, which orders two listings.
    pub root: u64,
    /// The Unix time of the newest backup that is not known to be damaged. Bases do not count.
    pub newest_ms: Option<u64>,
    /// Whether the root has neither a backup nor a base.
    pub is_empty: bool,
}

/// The jobs that read a snapshot view. The node that runs the view's engine performs them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewJobs {
    /// The backups that have yet to be uploaded.
    pub backups: Vec<BackupJob>,
    /// The restore drill that compares a backup with the view.
    pub drill: Option<DrillJob>,
    /// Whether clones copy their data from the view.
    pub is_copied: bool,
}

/// The state of its source that a volume has received from a backup target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct CopiedState {
    /// The volume has every write that its source acknowledged before this Unix time. Zero means
    /// unknown.
    pub time_ms: u64,
    /// The id of the backup that the state starts from. Zero means unknown.
    pub backup: u64,
    /// The last LSN that a restore has replayed on top of that backup.
    pub replayed_lsn: Option<u64>,
    /// The text of the [`InflowStage`](crate::InflowStage), which is the stored form. Release 0.6
    /// needs all of it.
    stored: String,
}

impl From<String> for CopiedState {
    fn from(stored: String) -> Self {
        let json: serde_json::Value = serde_json::from_str(&stored).unwrap_or_default();
        Self {
            time_ms: json["time_ms"].as_u64().unwrap_or(0),
            backup: json["backup"].as_u64().unwrap_or(0),
            replayed_lsn: json["log"]["last_lsn"].as_u64(),
            stored,
        }
    }
}

impl From<CopiedState> for String {
    fn from(state: CopiedState) -> Self {
        state.stored
    }
}
