//! Backup targets, the backups in them, and backup schedules. Times are in milliseconds since the
//! Unix epoch.

use super::StoredVolume;
use crate::operation::query;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// A backup target and its secrets. No operation returns the secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddBackupTarget {
    /// The target's name, matching `[a-z0-9][a-z0-9-]{0,62}`.
    pub name: String,
    /// `s3://BUCKET[/PREFIX]`, `gs://BUCKET[/PREFIX]`, `azure://ACCOUNT/CONTAINER[/PREFIX]`, or
    /// `file:///DIRECTORY` for a directory that every node has mounted.
    pub url: String,
    /// The text of the key file: 32 random bytes in base64 or hex. The key encrypts everything in
    /// the target, and nothing can be restored without it.
    pub key: String,
    /// The `https://` or `http://` address of the store. The default is the provider's.
    #[serde(default)]
    pub endpoint: Option<String>,
    /// The S3 bucket's region. The default is the node's with `node_credentials`, or else `us-east-1`.
    #[serde(default)]
    pub region: Option<String>,
    /// The S3 access key's id. An `s3://` target needs either an access key or `node_credentials`.
    #[serde(default)]
    pub access_key_id: Option<String>,
    /// The S3 access key's secret.
    #[serde(default)]
    pub secret_access_key: Option<String>,
    /// The session token of temporary S3 credentials.
    #[serde(default)]
    pub session_token: Option<String>,
    /// For `gs://`, the JSON key of a service account. For `azure://`, an account key or a shared
    /// access signature.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<String>,
    /// An HTTP proxy, as `http://[USER:PASSWORD@]HOST[:PORT]`. The default is each node's
    /// `HTTPS_PROXY` or `HTTP_PROXY`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// Each node finds its own credentials, in the provider's variables or its machine's identity.
    #[serde(default)]
    pub node_credentials: bool,
    /// PEM certificates of authorities to trust for the endpoint, besides those of the system.
    #[serde(default)]
    pub ca_certificates: Option<String>,
    /// Limits each node's backup uploads, in bytes per second. Restores and the log of continuous
    /// protection are not limited.
    #[serde(default)]
    pub rate_bytes: Option<u64>,
    /// The seconds for which the data of a deleted backup stays, so that running restores in other
    /// clusters can finish. The default is one day.
    #[serde(default)]
    pub grace_s: Option<u64>,
    /// The cluster only restores from the target, so its credentials need no write permission.
    #[serde(default)]
    pub read_only: bool,
}

impl fmt::Debug for AddBackupTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AddBackupTarget").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A backup target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct BackupTargetStatus {
    /// Its name.
    pub name: String,
    /// Its location.
    pub url: String,
    /// The address of the S3-compatible store.
    pub endpoint: Option<String>,
    /// The S3 bucket's region, if one was given.
    #[serde(default)]
    pub region: Option<String>,
    /// Identifies the target's key, and reveals nothing about it.
    pub key_id: String,
    /// Identifies the wrapping key that protects the target's secrets in the catalogue, if any.
    pub wrapped_by: Option<String>,
    /// The limit on each node's backup uploads, in bytes per second.
    pub rate_bytes: Option<u64>,
    /// The seconds for which the data of a deleted backup stays.
    pub grace_s: u64,
    /// Whether the cluster only restores from the target.
    pub read_only: bool,
}

/// A request to delete all backups and restorable times of a stored volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PurgeStoredVolume {
    /// The stored volume's id. A name is refused, because a live volume can have the same one.
    pub id: String,
    /// The id of the cluster that owns it. Required if that is another cluster.
    #[serde(default)]
    pub cluster: Option<String>,
    /// Deletes it even if it was written in the last 8 days, or its volume exists in this cluster.
    #[serde(default)]
    pub force: bool,
}

/// A request for backups. It names either `sources` or `group`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateBackup {
    /// One snapshot as `VOLUME@NAME`, or volumes. Several volumes are backed up at one
    /// write-ordered instant.
    #[serde(default)]
    pub sources: Vec<String>,
    /// The name of a snapshot group.
    #[serde(default)]
    pub group: Option<String>,
    /// The backups' name. The default is the name of the snapshot or group, or else
    /// `YYYYMMDD-HHMMSS` in UTC.
    #[serde(default)]
    pub name: Option<String>,
    /// Uploads all data again instead of sharing it with earlier backups.
    #[serde(default)]
    pub full: bool,
    /// If another volume has taken over a source's stored volume, gives the source a new one for
    /// this backup, its later backups and its protection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fork: bool,
}

/// A backup, which is known as `VOLUME@NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct BackupStatus {
    /// The name of its target.
    pub target: String,
    /// The name of its volume.
    pub volume: String,
    /// The id of the [`StoredVolume`]. `ID@NAME` is unambiguous, and outlives the volume.
    pub volume_id: String,
    /// Its name.
    pub name: String,
    /// Whether its upload has ended. Otherwise it has a [`Transfer`](super::Transfer).
    pub complete: bool,
    /// Whether it needs an object that the last check found missing or damaged.
    #[serde(default)]
    pub damaged: bool,
    /// The time of its snapshot.
    pub taken_ms: u64,
    /// The time at which it was completed.
    pub completed_ms: Option<u64>,
    /// The volume's size at that time.
    pub size_bytes: u64,
    /// The data that it holds, without holes and zeroes.
    pub data_bytes: u64,
    /// The compressed bytes that it added to the target.
    pub uploaded_bytes: u64,
    /// The volumes that have a backup of the same name and instant, if it belongs to a group.
    pub group: Vec<String>,
    /// The schedule whose retention deletes it.
    pub schedule: Option<String>,
}

/// Selects the volumes of a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct VolumeFilter {
    /// Selects the volumes with this name or id.
    pub volume: Option<String>,
}

query!(VolumeFilter, "give volume= or nothing");

/// The result of reading a whole backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct BackupVerified {
    /// The data that was downloaded, decrypted and compared with its hashes.
    pub data_bytes: u64,
    /// One sentence for each missing or damaged object. Empty if the backup is intact.
    pub problems: Vec<String>,
}

/// A request to verify the backups, bases and logs of stored volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct VerifyStored {
    /// The name or id of a stored volume. The default is every volume in the target.
    pub volume: Option<String>,
    /// Checks that each object exists with its size, and reads only indexes and known damage.
    pub quick: bool,
    /// Deletes the volume's damaged backups, and gives up its lost roots and log objects.
    pub accept_data_loss: bool,
}

/// The result of verifying one stored volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StoredVerified {
    /// The volume afterwards. It is intact if it has neither `damage` nor an `error`.
    pub volume: StoredVolume,
    /// The data that was downloaded and authenticated.
    pub data_bytes: u64,
}

/// A request to collect garbage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CollectGarbage {
    /// Replaces the target's grace period for this run.
    #[serde(default)]
    pub grace_s: Option<u64>,
}

/// The result of a garbage collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct GarbageCollected {
    /// The number of deleted objects.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// One sentence for each volume that was skipped or failed.
    pub problems: Vec<String>,
}

/// A backup schedule of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetBackupSchedule {
    /// The schedule's name, matching `[a-z0-9][a-z0-9-]{0,46}`. Its backups are named
    /// `NAME-YYYYMMDD-HHMMSS`, in UTC.
    pub name: String,
    /// The name of the target.
    pub target: String,
    /// The seconds between backups, up to a year. Intervals are counted from a Monday at 00:00 UTC.
    pub interval_s: u64,
    /// The number of its backups to keep, at least 1. Older ones are deleted.
    pub keep: u32,
}

/// A backup schedule and its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct BackupScheduleStatus {
    /// The name of its volume.
    pub volume: String,
    /// Its name.
    pub name: String,
    /// The name of its target.
    pub target: String,
    /// The seconds between backups.
    pub interval_s: u64,
    /// The number of its backups to keep.
    pub keep: u32,
    /// The time of the volume's newest backup in that target.
    pub last_ms: Option<u64>,
    /// When the next backup is due.
    pub next_ms: u64,
    /// Why the volume's last attempt at a backup in that target failed.
    pub error: Option<String>,
}

/// What the catalogue records about a volume's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct VolumeBackups {
    /// The time of the newest backup in each target.
    pub last_ms: BTreeMap<String, u64>,
    /// Why backups are failing, for each target where they are.
    pub errors: BTreeMap<String, String>,
    /// What is missing or damaged, for each target where something is.
    pub damage: BTreeMap<String, String>,
    /// The target of its continuous protection.
    pub protected_to: Option<String>,
    /// Why the last restore drill failed, for each target where it did.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub drill_errors: BTreeMap<String, String>,
    /// The stored volumes that other copies of this cluster have written for it, for each target
    /// that has any.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub other_lines: BTreeMap<String, Vec<String>>,
    /// Whether its data is still arriving. It can be used meanwhile.
    pub restoring: bool,
    /// Whether it is a standby, which cannot be attached until it is promoted.
    pub standby: bool,
    /// What it was restored from: `TARGET/ID`, followed by `@BACKUP` or `@TIME_MS` if the request
    /// named one.
    pub restored_from: Option<String>,
}
