//! What a backup target holds of a volume, and which of several volumes a name means (ADR 0103). Times
//! are in milliseconds since the Unix epoch.

use super::{BackupStatus, ScheduleOptions, TimeSpan, VolumeQos, ZoneRule};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most by which the dates that two nodes of one cluster store can differ.
const SKEW_MAX_MS: u64 = 4000;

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
    pub settings: StoredSettings,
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
                (Some(own), Some(its)) if own.sequence == its.sequence => {
                    let is_contested = self.settings.name == other.settings.name
                        && own.is_contested_by(its, other.newest_ms(u64::MAX));
                    own.index > its.index && !is_contested
                }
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
            (Some(first), last) => {
                let which = if first == id { "first" } else { "a later" };
                let last = last.map(|it| format!(", last backup {}", it.name)).unwrap_or_default();
                format!("{id} of cluster {owner} ({which} line{last})")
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = VolumeSettings))]
#[serde(default)]
pub struct StoredSettings {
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
    /// The settings that have no field of their own here, unless they have their defaults.
    #[serde(skip_serializing_if = "super::VolumePatch::is_empty")]
    pub further: super::VolumePatch,
}

/// A place in the sequence of a catalogue's changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct CataloguePosition {
    /// Identifies the sequence. Each cluster has its own, and `cluster recover` starts a new one.
    pub sequence: String,
    /// A number that grows with each change.
    pub index: u64,
    /// The first index that was stored since the volume last got its name. Releases before 0.9 did
    /// not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
    /// When `since` was stored, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// When the first position was stored, which a restore or an undelete does not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_ms: Option<u64>,
    /// When the position was stored. Releases before 0.9 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written_ms: Option<u64>,
    /// When the process that last wrote the settings started. Releases before 0.9 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer_started_ms: Option<u64>,
}

impl CataloguePosition {
    /// Whether a namesake went on in another copy of the cluster, although its position `earlier` precedes
    /// this one. `state_ms` dates its newest state. Dates can only reveal that, and never choose (ADR 0123).
    #[must_use]
    pub fn is_contested_by(&self, earlier: &Self, state_ms: Option<u64>) -> bool {
        // One process belongs to one copy, whatever its clock has done.
        let has_two_writers = self.writer_started_ms != earlier.writer_started_ms;
        let is_later = match self.encloses(earlier) {
            // After a rollback, the lost volume has ended before the restored machine started.
            true => earlier.written_ms.max(state_ms) > self.writer_started_ms,
            false => {
                let begun_ms = self.since_ms.map(|it| it.saturating_add(SKEW_MAX_MS));
                earlier.written_ms > begun_ms.into_iter().chain(self.written_ms).min()
            }
        };
        // A copy starts after the volume in its image was stored, so other dates come from a wrong clock.
        let imaged = if self.encloses(earlier) { self } else { earlier };
        let is_plausible = imaged.first_ms <= self.writer_started_ms;
        self.written_ms.is_some() && has_two_writers && is_later && is_plausible
    }

    /// Whether one volume has kept its name from before `other` got it until afterwards. A name has one
    /// holder at a time, so the two positions then come from two histories of the cluster.
    fn encloses(&self, other: &Self) -> bool {
        self.since.is_some_and(|since| since < other.since.unwrap_or(other.index))
            && self.index > other.index
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume `db` whose writer started at `started_s`, with its first and last stored index and second.
    fn stored(started_s: u64, first: (u64, u64), last: (u64, u64)) -> StoredVolume {
        let as_of = CataloguePosition {
            sequence: "cluster/0".to_owned(),
            index: last.0,
            since: Some(first.0),
            since_ms: Some(first.1 * 1000),
            first_ms: Some(first.1 * 1000),
            written_ms: Some(last.1 * 1000),
            writer_started_ms: Some(started_s * 1000),
        };
        let settings = StoredSettings { as_of: Some(as_of), ..StoredSettings::default() };
        StoredVolume { settings, ..StoredVolume::default() }
    }

    #[test]
    fn a_later_position_succeeds_unless_the_dates_show_two_copies() {
        for (what, later, earlier, outlasts) in [
            ("a replacement", stored(5, (30, 30), (40, 40)), stored(0, (10, 10), (20, 20)), true),
            ("a skewed node", stored(5, (30, 18), (40, 40)), stored(0, (10, 10), (20, 20)), true),
            ("a stepped clock", stored(0, (30, 1), (40, 2)), stored(0, (10, 10), (20, 20)), true),
            (
                "a corrected clock",
                stored(5, (30, 6), (40, 7)),
                stored(90, (10, 91), (20, 92)),
                true,
            ),
            ("and a rollback", stored(5, (10, 91), (60, 7)), stored(90, (30, 93), (40, 94)), true),
            ("a rollback", stored(50, (10, 10), (60, 60)), stored(0, (30, 30), (40, 40)), true),
            (
                "a copy continues",
                stored(35, (10, 10), (60, 60)),
                stored(0, (30, 30), (40, 40)),
                false,
            ),
            (
                "a copy replaces",
                stored(25, (30, 30), (40, 40)),
                stored(0, (10, 10), (20, 41)),
                false,
            ),
            ("and goes on", stored(25, (30, 30), (40, 90)), stored(50, (10, 10), (20, 60)), false),
        ] {
            assert_eq!(
                (later.outlasts(&earlier), earlier.outlasts(&later)),
                (outlasts, false),
                "{what}"
            );
        }
    }
}
