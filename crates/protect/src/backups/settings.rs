//! The settings that are stored with a volume's backups.

use super::{Backups, Stamp};
use crate::schedules;
use holdfast_api::types::{StoredSchedule, StoredSettings};
use holdfast_backup::{Result, Root, Timeline};
use holdfast_cluster::{
    runner::{Controller, Next, Schedule},
    volume_settings::to_stored,
};
use holdfast_local::clock::now_ms;
use holdfast_meta::{
    Catalogue, CopiedState, LifecyclePhase, RECOVERED_LABEL, ScheduleAction, TargetName, Volume,
};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

/// How often the leader looks for changed settings.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// This label is not stored, because it changes with every pod and means nothing after a restore.
const PODS_LABEL: &str = "kubernetes-pods";
/// The stored name of [`StoredSettings::protection_keep_s`].
const PROTECTION: &str = "protection_keep_s";
/// The stored name of [`StoredSettings::former_names_ms`].
const FORMER_NAMES: &str = "former_names_ms";
/// The label of a volume that is bound to a Kubernetes claim.
const CLAIM_LABEL: &str = "kubernetes-claim";
/// The label of a volume whose claim has moved to another one.
const SUCCESSOR_LABEL: &str = "kubernetes-replaced-by";

/// What a target should store for a volume: its settings, as of its recovery, its trash version, its
/// last backup job, which has stored the settings of its time, and the state of its last promotion,
/// before which another owner has stored them.
type Wanted = (Value, Option<u64>, u32, Option<u64>, Option<CopiedState>);

/// What the leader has last stored for a volume in a target, or found there.
struct Last {
    wanted: Wanted,
    /// The root that the catalogue listed before, and the stamp that the settings had afterwards.
    root: Option<u64>,
    stamp: Stamp,
}

/// On the leader, writes changed settings to the targets. A restore would
/// otherwise get those of the last backup, which for a protected volume can be from its creation.
pub struct SettingsWriter {
    backups: Backups,
    stored: BTreeMap<(VolumeId, TargetName), Last>,
    /// The last catalogue whose settings have reached all targets.
    done: Weak<Catalogue>,
}

impl SettingsWriter {
    pub fn new(backups: Backups) -> Self {
        Self { backups, stored: BTreeMap::new(), done: Weak::new() }
    }

    /// Returns whether all targets were reachable.
    async fn store_changes(&mut self, catalogue: &Catalogue, as_of: &Stamp) -> bool {
        let (mut before, mut unreachable) = (std::mem::take(&mut self.stored), BTreeSet::new());
        for (volume, target) in maintained(catalogue) {
            let (key, wanted) = ((volume.id, target.clone()), wanted(volume, target));
            let (root, mut last) =
                (volume.backup_listing(target).map(|it| it.root), before.remove(&key));
            let is_done = last.as_ref().is_some_and(|it| it.wanted == wanted && it.root == root);
            if !is_done && !unreachable.contains(target) {
                match store(&self.backups, (volume, target), &wanted, as_of, last.as_ref()).await {
                    Some(stamp) => last = Some(Last { wanted, root, stamp }),
                    None => _ = unreachable.insert(target),
                }
            }
            self.stored.extend(last.map(|it| (key, it)));
        }
        unreachable.is_empty()
    }
}

impl Controller for SettingsWriter {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.backups.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        (self.stored, self.done) = Default::default();
    }

    async fn pass(&mut self) -> Next {
        let (as_of, catalogue) = (Stamp::now(&self.backups), self.backups.cluster.catalogue());
        let current = Arc::downgrade(&catalogue);
        if !self.done.ptr_eq(&current) && self.store_changes(&catalogue, &as_of).await {
            self.done = current;
        }
        Next::Idle
    }
}

/// The volumes whose stored settings the leader keeps current, each with one of its targets.
fn maintained(catalogue: &Catalogue) -> Vec<(&Volume, &TargetName)> {
    let is_known = |it: &Volume| {
        it.recovered_ms().is_none()
            || it.backups.is_protection_confirmed
            || it.trash_version > 0
            || it.settings.labels.contains_key(SUCCESSOR_LABEL)
    };
    // A running backup stores the settings when it commits. Its node's catalogue may lag, so they are
    // stored again after it has finished.
    let is_free = |(volume, target): &(&Volume, &TargetName)| {
        catalogue.writable_target(target).is_ok()
            && catalogue.backup_jobs(volume.id, target).is_empty()
    };
    let volumes = catalogue.volumes_with_backups().filter(|it| is_live(it) && is_known(it));
    let all = volumes.flat_map(|it| it.backups.targets.keys().map(move |target| (it, target)));
    all.filter(is_free).collect()
}

fn wanted(volume: &Volume, target: &TargetName) -> Wanted {
    let job = volume.recent_backup_jobs(target).last().copied();
    let copied = volume.backups.copied.clone();
    (settings(volume, target), volume.recovered_ms(), volume.trash_version, job, copied)
}

/// Why the leader rewrites stored settings.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Changed,
    /// Another copy of this cluster has replaced them (ADR 0123).
    Overwritten,
}

/// Decides whether the `stored` settings must give way to the `wanted` ones.
fn cause(stored: &Value, wanted: &Wanted, as_of: &Stamp, last: Option<&Last>) -> Option<Cause> {
    let (stamp, (settings, _, trash_version, ..)) = (Stamp::of(stored), wanted);
    let is_setting = |key: &&String| ![Stamp::KEY, FORMER_NAMES].contains(&key.as_str());
    let mut keys = [stored, settings].into_iter().filter_map(|it| it.as_object()).flatten();
    let differs = keys.any(|(key, _)| is_setting(&key) && stored[key] != settings[key]);
    match last {
        // Only the older process answers, so two copies do not overwrite each other for ever.
        Some(last) if last.wanted == *wanted => {
            (differs && stamp != last.stamp && as_of.has_older_writer_than(&stamp))
                .then_some(Cause::Overwritten)
        }
        // A machine that was started from an image must not restate its old settings.
        None if as_of.precedes(&stamp) => None,
        // A later position alone is worth a new root only if the volume has been in the trash, because
        // another one may have had its name meanwhile.
        _ => (differs || !as_of.shares_sequence(&stamp) || *trash_version > 0)
            .then_some(Cause::Changed),
    }
}

/// Returns the stamp that the settings have afterwards, or `None` if the target is unreachable.
async fn store(
    backups: &Backups,
    (volume, target): (&Volume, &TargetName),
    wanted: &Wanted,
    as_of: &Stamp,
    last: Option<&Last>,
) -> Option<Stamp> {
    let outcome = Mutex::new((Stamp::default(), None));
    let change = |stored: &mut Value| {
        let cause = cause(stored, wanted, as_of, last);
        if cause.is_some() {
            update(stored, volume, target, as_of);
        }
        *outcome.lock() = (Stamp::of(stored), cause);
    };
    let written = async {
        let repository = backups.repository(volume, target).await?;
        let root = repository.root().await?;
        outcome.lock().0 = Stamp::of(&root.settings);
        let judge = |root: &Root| are_of_a_copy(root, volume);
        if cause(&root.settings, wanted, as_of, last).is_none()
            || backups.may_be_of_a_copy(volume.id, &repository, judge).await?
        {
            return Ok(());
        }
        repository.update_settings(backups.owner(volume.id), change).await
    };
    if let Err(error) = written.await {
        tracing::debug!(volume = %volume.id, %error, "cannot store the settings");
        // One damaged repository must not hold up the others.
        return error.is_data_loss().then(Stamp::default);
    }
    let (stamp, cause) = outcome.into_inner();
    if cause == Some(Cause::Overwritten) && volume.recovered_ms().is_none() {
        backups.cluster.events.record(format!(
            "volume {}: another copy of this cluster has changed its settings in {target}, so \
             they were stored again",
            volume.name
        ));
    }
    Some(stamp)
}

/// Whether the settings in `root` describe states that another copy of this cluster may continue, or
/// `None` if that depends on whether the volume is behind.
pub(super) fn are_of_a_copy(root: &Root, volume: &Volume) -> Option<bool> {
    match root.moved_to(volume.backup_history()) {
        Some(_) => Some(true),
        None => volume.recovered_ms().is_some().then_some(false),
    }
}

pub(super) fn is_live(volume: &Volume) -> bool {
    volume.phase == LifecyclePhase::Active && !volume.is_retained() && volume.inflow().is_none()
}

/// Brings the settings that `target` has stored up to date. Those of a deleted volume stay as they
/// were before the deletion. After a catalogue recovery, the stored settings may be newer than the
/// catalogue's, so only a protection that an operator has changed since then replaces them, and
/// the name and the successor, by which a restore chooses the volume.
pub(super) fn update(stored: &mut Value, volume: &Volume, target: &TargetName, as_of: &Stamp) {
    let mut current = settings(volume, target);
    if is_live(volume) {
        let earlier = (stored["name"] == current["name"]).then(|| Stamp::of(stored));
        current[Stamp::KEY] = json!(as_of.following(earlier.as_ref(), volume.trash_version));
    }
    if let Some(names) = stored.get(FORMER_NAMES).filter(|it| it.is_object()) {
        current[FORMER_NAMES] = names.clone();
    }
    if let Some(name) = stored["name"].as_str().filter(|it| current["name"] != *it) {
        current[FORMER_NAMES][name] = now_ms().into();
    }
    match stored.as_object_mut() {
        Some(_) if !is_live(volume) => {}
        Some(stored) if volume.recovered_ms().is_some() => {
            for key in ["name", FORMER_NAMES, Stamp::KEY] {
                stored.extend(current.get(key).map(|it| (key.to_owned(), it.clone())));
            }
            // The catalogue may predate a migration, so a stored successor is never removed.
            if let Some(successor) = volume.settings.labels.get(SUCCESSOR_LABEL)
                && !volume.settings.labels.contains_key(CLAIM_LABEL)
                && let Some(labels) = stored.get_mut("labels").and_then(|it| it.as_object_mut())
            {
                labels.remove(CLAIM_LABEL);
                labels.insert(SUCCESSOR_LABEL.to_owned(), successor.as_str().into());
            }
            if volume.backups.is_protection_confirmed {
                stored.insert(PROTECTION.to_owned(), current[PROTECTION].take());
            }
        }
        _ => *stored = current,
    }
}

/// Stores at once that the protection in `target` has ended, or has begun with the retention `keep_s`.
/// Standbys must no longer assume that an ended log has all writes, and the leader misses an end that is
/// undone between two of its checks.
pub(super) async fn note_protection(
    backups: &Backups,
    volume: &Volume,
    target: &TargetName,
    keep_s: Option<u64>,
) -> Result<()> {
    let repository = backups.repository(volume, target).await?;
    let judge = |root: &Root| are_of_a_copy(root, volume);
    if keep_s.is_some() && backups.may_be_of_a_copy(volume.id, &repository, judge).await? {
        return Ok(());
    }
    let now = Stamp::now(backups);
    let change = |stored: &mut Value| set_protection(stored, keep_s, &now);
    repository.update_settings(backups.owner(volume.id), change).await
}

/// Changes `stored` only if the protection has begun or ended.
fn set_protection(stored: &mut Value, keep_s: Option<u64>, now: &Stamp) {
    if stored.is_object() && stored[PROTECTION].is_null() != keep_s.is_none() {
        stored[PROTECTION] = keep_s.into();
        if stored[Stamp::KEY].is_object() {
            stored[Stamp::KEY] = json!(now.amending(Stamp::of(stored)));
        }
    }
}

/// Records that a restore has given `name` back to the data of a repository, because the restored
/// volume has no position before its first backup. It changes only this cluster's repositories. `as_of`
/// must precede the volume's creation, so that the volume's own positions follow it.
pub(super) async fn note_restored(
    backups: &Backups,
    timeline: &Timeline,
    name: &str,
    as_of: &Stamp,
) -> Result<()> {
    let own = backups.own_volume(&timeline.root);
    let Some(volume) = own.filter(|_| is_renewable(&timeline.root.settings, name)) else {
        return Ok(());
    };
    let advance = |stored: &mut Value| {
        if is_renewable(stored, name) {
            stored[Stamp::KEY] = json!(as_of.renewing(&Stamp::of(stored)));
        }
    };
    timeline.repository().update_settings(backups.owner(volume), advance).await
}

/// Whether a restore as `name` advances the position of the `stored` settings. With the claim's label,
/// the position would also say that the volume has its claim back.
fn is_renewable(stored: &Value, name: &str) -> bool {
    stored["name"] == name && stored["labels"][CLAIM_LABEL].is_null()
}

fn stored_schedules(
    volume: &Volume,
    action: ScheduleAction,
    target: &TargetName,
) -> Vec<StoredSchedule> {
    let all = volume.all_schedules().filter(|(key, _)| key.0 == action);
    let wanted = all.filter(|(_, it)| it.target.as_ref().is_none_or(|it| it == target));
    let stored = wanted.map(|((_, name), it)| StoredSchedule {
        name: name.to_string(),
        interval_s: it.schedule.interval_s,
        keep: it.schedule.keep,
        options: schedules::to_api(&it),
    });
    stored.collect()
}

/// What a restore from `target` needs to recreate `volume`.
fn settings(volume: &Volume, target: &TargetName) -> Value {
    let protection = volume.backups.protection.as_ref().filter(|it| it.target == *target);
    let mut stored = to_stored(&volume.settings, volume.min_replicas());
    stored.labels.remove(PODS_LABEL);
    stored.labels.remove(RECOVERED_LABEL);
    let targets = volume.automatic_targets().into_iter();
    json!(StoredSettings {
        name: volume.name.to_string(),
        logical_block_bytes: volume.logical_block_bytes,
        stripes: volume.id.is_striped().then(|| volume.id.stripe_count()),
        encrypted: volume.wrapped_key.is_some(),
        snapshot_schedules: stored_schedules(volume, ScheduleAction::Snapshot, target),
        backup_schedules: stored_schedules(volume, ScheduleAction::Backup, target),
        drill_schedules: stored_schedules(volume, ScheduleAction::Drill, target),
        protection_keep_s: protection.map(|it| it.keep_s),
        other_targets: targets.filter(|it| it != target.as_str()).collect(),
        ..stored
    })
}

/// The settings in a root. They are empty if the repository has no backup.
pub(super) fn stored_settings(root: &Root) -> StoredSettings {
    serde_json::from_value(root.settings.clone()).unwrap_or_default()
}
