//! Backup targets, the backups in them, and backup schedules. Times are in milliseconds since the
//! Unix epoch.

use super::{ErrorBody, ScheduleOptions, TimeSpan, VolumeQos, ZoneRule, snapshot::query};
use crate::operation::{Call, Query, encode_query};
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

/// What a target holds of one volume. Several can have one name, for example if a volume was
/// deleted and created again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StoredVolume {
    /// The id of the volume that first wrote it.
    pub id: String,
    /// The id of the cluster that may write to it.
    pub owner: String,
    /// The volume of this cluster that writes to it, if one does.
    pub local_volume: Option<String>,
    /// The volume's latest settings.
    pub settings: VolumeSettings,
    /// The volume's complete backups, oldest first.
    pub backups: Vec<BackupStatus>,
    /// The times that continuous protection can restore, oldest first. The seconds between two
    /// spans cannot be restored.
    pub restorable: Vec<TimeSpan>,
    /// One sentence for each needed object that is known to be missing or damaged, up to 100.
    #[serde(default)]
    pub damage: Vec<String>,
    /// Why this entry is incomplete, if an object could not be read.
    pub error: Option<String>,
    /// If several copies of one cluster have continued the volume, each has a stored volume, which
    /// is called its line. All lines have the id of the first one here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_line: Option<String>,
}

impl StoredVolume {
    /// Whether both are lines of one volume. Neither is the successor of the other (ADR 0123).
    #[must_use]
    pub fn diverges_from(&self, other: &Self) -> bool {
        self.id != other.id && self.first_line.is_some() && self.first_line == other.first_line
    }

    /// Lists the lines among `namesakes` that have the backup and existed at the requested time, if
    /// there are several and no other volume has succeeded them.
    #[must_use]
    pub fn divergence<'a>(
        namesakes: impl IntoIterator<Item = &'a Self>,
        backup: Option<&str>,
        at_ms: Option<u64>,
    ) -> Option<String> {
        let is_meant = |it: &&Self| it.has(backup, None) && it.began_by(at_ms);
        let meant: Vec<_> = namesakes.into_iter().filter(is_meant).collect();
        let is_succeeded =
            |line: &Self| meant.iter().any(|it| it.outlasts(line) && it.has(backup, at_ms));
        let is_line =
            |line: &&&Self| meant.iter().any(|it| it.diverges_from(line)) && !is_succeeded(line);
        let lines: Vec<_> = meant.iter().filter(is_line).map(|it| it.candidate()).collect();
        let name = &meant.first().filter(|_| !lines.is_empty())?.settings.name;
        Some(format!(
            "several copies of a cluster have continued volume {name}: {}",
            lines.join(", ")
        ))
    }

    /// The latest date of the stored volume's backups and log. Dates that are more than a minute
    /// after `now_ms` come from a wrong clock, and count only if there is no other.
    #[must_use]
    pub fn newest_ms(&self, now_ms: u64) -> Option<u64> {
        let logged = self.restorable.iter().flat_map(|span| [span.from_ms, span.until_ms]);
        let dates = self.backups.iter().map(|backup| backup.taken_ms).chain(logged);
        dates.max_by_key(|at_ms| (*at_ms <= now_ms.saturating_add(60_000), *at_ms))
    }

    /// Whether the stored volume has the given backup and can restore the given time. `None`
    /// matches anything.
    #[must_use]
    pub fn has(&self, backup: Option<&str>, at_ms: Option<u64>) -> bool {
        let covers =
            |at_ms| self.restorable.iter().any(|it| (it.from_ms..=it.until_ms).contains(&at_ms));
        backup.is_none_or(|name| self.backups.iter().any(|it| it.name == name))
            && at_ms.is_none_or(covers)
    }

    /// Whether the stored volume has a state from the given time or earlier. `None` matches anything.
    #[must_use]
    pub fn began_by(&self, at_ms: Option<u64>) -> bool {
        let backups = self.backups.iter().map(|backup| backup.taken_ms);
        let mut times = backups.chain(self.restorable.iter().map(|span| span.from_ms));
        at_ms.is_none_or(|at_ms| times.any(|ms| ms <= at_ms))
    }

    /// Whether one cluster has stored this volume's settings after the last ones of `other`. A name
    /// or claim that both have recorded has then passed to this volume (ADR 0103). Without positions
    /// in one sequence, the dates of the two volumes must not overlap.
    #[must_use]
    pub fn outlasts(&self, other: &Self) -> bool {
        self.owner == other.owner
            && !self.diverges_from(other)
            && match (&self.settings.as_of, &other.settings.as_of) {
                (Some(own), Some(its)) if own.sequence == its.sequence => own.index > its.index,
                (Some(own), Some(its)) => own.rank().0 > its.rank().0 && self.begins_after(other),
                // An upgrade gives every live volume a position, so `other` was deleted before it.
                (_, None) => self.begins_after(other),
                (None, Some(_)) => false,
            }
    }

    /// Whether all states of this volume are dated after those of `other`.
    #[must_use]
    pub fn begins_after(&self, other: &Self) -> bool {
        !self.began_by(other.newest_ms(u64::MAX))
    }

    /// Whether some states of the stored volume date from when it had another name.
    #[must_use]
    pub fn is_renamed(&self) -> bool {
        !self.settings.former_names_ms.is_empty()
    }

    /// Lists the candidates if another one of `all` may have had `name` at the backup or the time.
    /// A volume that a rename has taken the name from is a candidate, unless this one began later.
    #[must_use]
    pub fn other_holders<'a>(
        &self,
        name: &str,
        all: impl IntoIterator<Item = &'a Self>,
        backup: Option<&str>,
        at_ms: Option<u64>,
    ) -> Option<String> {
        let is_rival = |it: &&Self| {
            let taken = it.backups.iter().find(|it| Some(&*it.name) == backup);
            let until_ms = it.settings.former_names_ms.get(name).copied();
            let had_name = |time_ms: u64| it.settings.name == name || until_ms >= Some(time_ms);
            let has_succeeded = self.settings.name == name
                && it.settings.name != name
                && !self.is_renamed()
                && !self.began_by(until_ms);
            it.id != self.id
                && !has_succeeded
                && it.has(backup, at_ms)
                && at_ms.or(taken.map(|it| it.taken_ms)).map_or(until_ms.is_some(), had_name)
        };
        let describe = |it: &Self| format!("{} (stored as {})", it.id, it.settings.name);
        let rivals: Vec<_> = all.into_iter().filter(is_rival).map(describe).collect();
        (!rivals.is_empty()).then(|| {
            let rivals = rivals.join(", ");
            format!("several volumes have had the name {name}: {rivals}, {}", describe(self))
        })
    }

    /// Describes the stored volume by id and cluster, so that an error can distinguish volumes of
    /// the same name.
    #[must_use]
    pub fn candidate(&self) -> String {
        let (id, owner) = (&self.id, &self.owner);
        match (&self.first_line, self.backups.last()) {
            (None, _) => format!("{id} of cluster {owner}"),
            (Some(_), None) => format!("{id} of a copy of cluster {owner}"),
            (Some(_), Some(last)) => {
                format!("{id} of a copy of cluster {owner} (last backup {})", last.name)
            }
        }
    }

    /// Lists the `namesakes` that have the backup and existed at the requested time, if they belong
    /// to several clusters. None is chosen automatically, because the newest may come from a
    /// restore rehearsal.
    #[must_use]
    pub fn ambiguity<'a>(
        namesakes: impl IntoIterator<Item = &'a Self>,
        backup: Option<&str>,
        at_ms: Option<u64>,
    ) -> Option<String> {
        let is_meant =
            |it: &&Self| !it.owner.is_empty() && it.has(backup, None) && it.began_by(at_ms);
        let meant: Vec<_> = namesakes.into_iter().filter(is_meant).collect();
        let first = meant.first().filter(|first| meant.iter().any(|it| it.owner != first.owner))?;
        let candidates: Vec<_> = meant.iter().map(|it| it.candidate()).collect();
        Some(format!(
            "several clusters have stored a volume named {}: {}",
            first.settings.name,
            candidates.join(", ")
        ))
    }

    /// Whether the stored volume may belong to `cluster`. `None` and unreadable entries always
    /// match.
    #[must_use]
    pub fn is_of(&self, cluster: Option<&str>) -> bool {
        cluster.is_none_or(|cluster| self.owner == cluster || self.owner.is_empty())
    }
}

/// The settings that are stored with a volume's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct VolumeSettings {
    /// The volume's name.
    pub name: String,
    /// The sector size, 512 or 4096.
    pub logical_block_bytes: u32,
    /// The desired number of replicas.
    pub replicas: u8,
    /// The minimum size of the replica set.
    pub min_replicas: u8,
    /// The number of stripes, if the volume has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stripes: Option<u8>,
    /// Whether the volume is encrypted. A restored volume gets a new key.
    pub encrypted: bool,
    /// Tags that each replica's disk, or its node, must have.
    pub tags: Vec<String>,
    /// Whether two replicas may be in one zone.
    pub zones: ZoneRule,
    /// Whether a replica moves to the node that uses the volume.
    pub local: bool,
    /// The volume's spread group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spread_group: Option<String>,
    /// Whether the volume has reserved space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reserve: bool,
    /// The volume's snapshot schedules.
    pub snapshot_schedules: Vec<StoredSchedule>,
    /// The volume's backup schedules for this target.
    pub backup_schedules: Vec<StoredSchedule>,
    /// The volume's drill schedules for this target.
    pub drill_schedules: Vec<StoredSchedule>,
    /// The volume's limits and its weight. Release 0.5 did not store them.
    pub qos: Option<VolumeQos>,
    /// The retention of its continuous protection in this target, in seconds.
    pub protection_keep_s: Option<u64>,
    /// The other targets of its backup schedules and its protection. Releases before 0.9 did not
    /// store them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_targets: Vec<String>,
    /// The volume's labels, which include what Kubernetes needs to adopt the restored volume.
    pub labels: BTreeMap<String, String>,
    /// When the volume was last known to have this name and these labels. Releases before 0.8 did
    /// not store it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub as_of: Option<CataloguePosition>,
    /// Each name that the volume had before an undelete renamed it, and when the target learnt that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub former_names_ms: BTreeMap<String, u64>,
}

/// A place in the sequence of a catalogue's changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct CataloguePosition {
    /// Identifies the sequence. Each cluster has its own, and `cluster recover` starts a new one.
    pub sequence: String,
    /// A number that grows with each change.
    pub index: u64,
}

impl CataloguePosition {
    /// Orders the positions of one cluster: by the recovery that began the sequence, then by index.
    #[must_use]
    pub fn rank(&self) -> (Option<u64>, u64) {
        (self.sequence.rsplit_once('/').and_then(|(_, recovery)| recovery.parse().ok()), self.index)
    }
}

/// A schedule among a volume's stored settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StoredSchedule {
    /// Its name.
    pub name: String,
    /// The seconds between its runs.
    pub interval_s: u64,
    /// The number of snapshots or backups that it keeps.
    pub keep: u32,
    /// Its calendar and selector.
    #[serde(flatten)]
    pub options: ScheduleOptions,
}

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
