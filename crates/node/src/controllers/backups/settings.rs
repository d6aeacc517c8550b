//! The settings that are stored with a volume's backups.

use super::Backups;
use crate::controllers::schedules;
use holdfast_api::types::{StoredSchedule, VolumeQos, VolumeSettings, ZoneRule};
use holdfast_backup::{Result, Root};
use holdfast_meta::{
    Catalogue, LifecyclePhase, RECOVERED_LABEL, ScheduleAction, TargetName, Volume, ZonePolicy,
};
use holdfast_types::{Qos, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

/// How often the leader looks for changed settings.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// This label is not stored, because it changes with every pod and means nothing after a restore.
const PODS_LABEL: &str = "kubernetes-pods";

/// The settings that each target is known to have.
type Stored = BTreeMap<(VolumeId, TargetName), serde_json::Value>;

/// On the leader, writes changed settings to the targets, until it is dropped. A restore would
/// otherwise get those of the last backup, which for a protected volume can be from its creation.
pub(crate) async fn run(backups: Backups) {
    let (cluster, mut stored, mut done) = (&backups.cluster, Stored::new(), Weak::new());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let catalogue = cluster.catalogue();
        if cluster.meta.status().leader != Some(cluster.me.id) {
            (stored, done) = Default::default();
        } else if !done.ptr_eq(&Arc::downgrade(&catalogue))
            && store_changes(&backups, &catalogue, &mut stored).await
        {
            done = Arc::downgrade(&catalogue);
        }
    }
}

/// Returns whether all targets were reachable.
async fn store_changes(backups: &Backups, catalogue: &Catalogue, stored: &mut Stored) -> bool {
    let (mut before, mut unreachable) = (std::mem::take(stored), BTreeSet::new());
    let is_confirmed = |it: &&Volume| it.recovered_ms().is_none();
    // The stored settings of a deleted volume stay as they were before the deletion.
    let is_live = |it: &&Volume| {
        it.phase == LifecyclePhase::Active && !it.is_retained() && it.inflow().is_none()
    };
    for volume in catalogue.volumes_with_backups().filter(is_live).filter(is_confirmed) {
        for target in volume.backups.targets.keys() {
            // A running backup will overwrite the stored settings with those from its start, so it
            // has to finish first.
            if catalogue.writable_target(target).is_err()
                || !catalogue.backup_jobs(volume.id, target).is_empty()
            {
                continue;
            }
            let (key, wanted) = ((volume.id, target.clone()), settings(volume, target));
            if before.remove(&key).as_ref() != Some(&wanted) {
                if unreachable.contains(target) {
                    continue;
                }
                let written = async {
                    let opened = backups.targets.open(target).await?;
                    let repository = opened.repository(volume.repository(target));
                    repository.store_settings(backups.owner(volume.id), &wanted).await
                };
                if let Err(error) = written.await {
                    tracing::debug!(volume = %volume.id, %error, "cannot store the settings");
                    // One damaged repository must not hold up the others.
                    if !error.is_data_loss() {
                        unreachable.insert(target);
                        continue;
                    }
                }
            }
            stored.insert(key, wanted);
        }
    }
    unreachable.is_empty()
}

/// The settings that a new backup stores. After a catalogue recovery, this keeps the target's
/// settings, because they may be newer.
pub(super) async fn for_backup(
    backups: &Backups,
    volume: &Volume,
    target: &TargetName,
) -> Result<serde_json::Value> {
    if volume.recovered_ms().is_some() {
        let root = backups
            .targets
            .open(target)
            .await?
            .repository(volume.repository(target))
            .root()
            .await?;
        if !root.settings.is_null() {
            return Ok(root.settings.clone());
        }
    }
    Ok(settings(volume, target))
}

fn stored_schedules(
    volume: &Volume,
    action: ScheduleAction,
    target: &TargetName,
) -> Vec<StoredSchedule> {
    let wanted = volume
        .all_schedules()
        .filter(|(key, it)| key.0 == action && it.target.as_ref().is_none_or(|it| it == target));
    let stored = wanted.map(|((_, name), it)| StoredSchedule {
        name: name.to_string(),
        interval_s: it.schedule.interval_s,
        keep: it.schedule.keep,
        options: schedules::to_api(&it.options),
    });
    stored.collect()
}

/// What a restore from `target` needs to recreate `volume`.
fn settings(volume: &Volume, target: &TargetName) -> serde_json::Value {
    let protection = volume.backups.protection.as_ref().filter(|it| it.target == *target);
    let mut labels = volume.labels.clone();
    labels.remove(PODS_LABEL);
    labels.remove(RECOVERED_LABEL);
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
        snapshot_schedules: stored_schedules(volume, ScheduleAction::Snapshot, target),
        backup_schedules: stored_schedules(volume, ScheduleAction::Backup, target),
        drill_schedules: stored_schedules(volume, ScheduleAction::Drill, target),
        qos: Some(qos_to_api(volume.qos)),
        protection_keep_s: protection.map(|it| it.keep_s),
        labels,
    })
}

pub(crate) fn qos_to_api(qos: Qos) -> VolumeQos {
    VolumeQos {
        max_iops: Some(qos.max_iops).filter(|limit| *limit > 0),
        max_bytes_per_s: Some(qos.max_bytes_per_s).filter(|limit| *limit > 0),
        burst_seconds: qos.burst_seconds,
        weight: Some(qos.weight).filter(|weight| *weight != Qos::WEIGHT_DEFAULT),
        throttled: None,
    }
}

/// The settings in a root. They are empty if the repository has no backup.
pub(crate) fn stored_settings(root: &Root) -> VolumeSettings {
    serde_json::from_value(root.settings.clone()).unwrap_or_default()
}
