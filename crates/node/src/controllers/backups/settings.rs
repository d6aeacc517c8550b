//! The settings that are stored with a volume's backups.

use holdfast_api::types::{StoredSchedule, VolumeSettings, ZoneRule};
use holdfast_backup::Root;
use holdfast_meta::{Schedule, SnapshotName, TargetName, Volume, ZonePolicy};

/// What a restore from `target` needs to recreate `volume`.
pub(super) fn settings(volume: &Volume, target: &TargetName) -> serde_json::Value {
    let stored = |(name, it): (&SnapshotName, &Schedule)| StoredSchedule {
        name: name.to_string(),
        interval_s: it.interval_s,
        keep: it.keep,
    };
    let schedules = volume.backup_schedules.iter().filter(|(_, it)| it.target == *target);
    let protection = volume.protection.as_ref().filter(|it| it.target == *target);
    serde_json::json!(VolumeSettings {
        name: volume.name.to_string(),
        logical_block_bytes: volume.logical_block_bytes,
        replicas: volume.replicas,
        min_replicas: volume.min_replicas,
        encrypted: volume.wrapped_key.is_some(),
        tags: volume.rules.tags.iter().map(ToString::to_string).collect(),
        zones: match volume.rules.zones {
            ZonePolicy::Soft => ZoneRule::Soft,
            ZonePolicy::Hard => ZoneRule::Hard,
        },
        local: volume.keep_local,
        snapshot_schedules: volume.schedules.iter().map(stored).collect(),
        backup_schedules: schedules.map(|(name, it)| stored((name, &it.schedule))).collect(),
        protection_keep_s: protection.map(|it| it.keep_s),
        labels: volume.labels.clone(),
    })
}

/// The settings in a root. Those of a repository without a backup are empty.
pub(crate) fn stored_settings(root: &Root) -> VolumeSettings {
    serde_json::from_value(root.settings.clone()).unwrap_or_default()
}
