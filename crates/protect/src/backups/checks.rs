//! Checks stored volumes: daily on the metadata leader, and at once on a node whose reader has met
//! damage (ADR 0066).

use super::{
    Backups, protect,
    witness::{Key, writer_of},
};
use holdfast_backup::{
    Check, Checked, Owner, READ_PERIOD_CHECKS, Reading, Result, Timeline, check,
};
use holdfast_cluster::runner::{Controller, Next, Schedule};
use holdfast_local::clock::now_ms;
use holdfast_meta::{BackupChange, BackupCheck, Catalogue, FeatureLevel, TargetName, Volume};
use holdfast_types::VolumeId;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

/// How often the leader looks for checks that are due, and a node forgets the objects that it
/// suspected of damage.
const TICK: Duration = Duration::from_secs(600);
/// How long reports of unreadable objects are batched for one check.
const SUSPECTS_INTERVAL: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;
/// A failed check is repeated after this long, and so is one that found damage, which may be repaired.
const REPEAT_MS: u64 = 3_600_000;
/// The number of objects that the daily check reads per stored volume. If all are packs, that is up
/// to 128 GiB.
const DAILY_OBJECTS: u64 = 4096;
/// The maximum number of damaged backups that a summary names.
const BACKUPS_NAMED_MAX: usize = 5;

/// Checks the stored volumes in which this node's readers have met damage.
pub struct SuspectChecks {
    backups: Backups,
    forgotten: Instant,
}

impl SuspectChecks {
    pub fn new(backups: Backups) -> Self {
        Self { backups, forgotten: Instant::now() }
    }
}

impl Controller for SuspectChecks {
    fn schedule(&self) -> Schedule {
        Schedule::every(SUSPECTS_INTERVAL)
    }

    async fn pass(&mut self) -> Next {
        let (observations, catalogue) =
            (&self.backups.targets.observations, self.backups.cluster.catalogue());
        if self.forgotten.elapsed() >= TICK {
            observations.suspected.lock().clear();
            self.forgotten = Instant::now();
        }
        let is_due =
            |key: &Key, suspects: &mut BTreeSet<_>| is_due(&catalogue, key, !suspects.is_empty());
        let wanted: Vec<_> = observations.wanted.lock().extract_if(.., is_due).collect();
        for ((target, id), suspects) in wanted {
            self.backups.check_or_log(&target, id, Check { suspects, ..Check::default() }).await;
        }
        Next::Idle
    }
}

/// On the leader, runs the checks that are due, one in each pass.
pub struct DailyChecks {
    backups: Backups,
    /// The rest of the round: what each check reads, and the pause before it may be repeated.
    round: VecDeque<(Key, Reading, Duration)>,
    not_before: BTreeMap<Key, Instant>,
}

impl DailyChecks {
    pub fn new(backups: Backups) -> Self {
        Self { backups, round: VecDeque::new(), not_before: BTreeMap::new() }
    }

    fn plan_round(&mut self, catalogue: &Catalogue, now: Instant, now_ms: u64) {
        self.not_before.retain(|_, at| *at > now);
        for volume in catalogue.volumes_with_backups().filter(|it| !it.is_standby()) {
            for target in volume.backups.targets.keys() {
                let (key, record) =
                    ((target.clone(), volume.repository(target)), volume.backup_check(target));
                let reading = due(record, now_ms).filter(|_| !self.not_before.contains_key(&key));
                let pause = Duration::from_millis(record.map_or(DAY_MS, |_| REPEAT_MS));
                self.round.extend(reading.map(|reading| (key, reading, pause)));
            }
        }
    }
}

impl Controller for DailyChecks {
    fn schedule(&self) -> Schedule {
        Schedule::every(TICK).on_leader(&self.backups.cluster.leadership)
    }

    fn leadership_changed(&mut self, _: bool) {
        self.round.clear();
    }

    async fn pass(&mut self) -> Next {
        if self.round.is_empty() {
            self.plan_round(&self.backups.cluster.catalogue(), Instant::now(), now_ms());
        }
        let Some((key, reading, pause)) = self.round.pop_front() else { return Next::Idle };
        self.backups.check_or_log(&key.0, key.1, Check { reading, ..Check::default() }).await;
        self.not_before.insert(key, Instant::now() + pause);
        if self.round.is_empty() { Next::Idle } else { Next::NOW }
    }
}

/// What the next check of a stored volume reads, if one is due.
fn due(record: Option<&BackupCheck>, now_ms: u64) -> Option<Reading> {
    let Some(record) = record else { return Some(sample_of_day(now_ms)) };
    let (daily_ms, cursor) = record.daily;
    match now_ms.abs_diff(daily_ms) >= DAY_MS {
        true => Some(Reading::Sample { cursor, budget: DAILY_OBJECTS }),
        false => record.damage.1.as_ref().map(|_| Reading::Suspects),
    }
}

/// The sample to read from a stored volume that has no cursor in the catalogue.
pub(super) fn sample_of_day(now_ms: u64) -> Reading {
    let cursor = now_ms / DAY_MS % READ_PERIOD_CHECKS * (u64::MAX / READ_PERIOD_CHECKS);
    // The budget is unlimited, because a limited sample would skip the same objects in every
    // period.
    Reading::Sample { cursor, budget: u64::MAX }
}

impl Backups {
    /// Checks a stored volume. If a volume of this cluster writes to it, also records the result in
    /// the catalogue, and requests a new base backup if the volume's protection needs one.
    pub(crate) async fn check(
        &self,
        target: &TargetName,
        id: VolumeId,
        wanted: Check,
    ) -> Result<Checked> {
        let opened = self.targets.open(target).await?;
        // Accepting a loss may use the reserved space, because garbage collection in a full store
        // may be blocked until that is committed.
        let opened = if wanted.accept_loss { opened.with_reserve() } else { opened };
        let repository = opened.repository(id);
        let read_only = self.cluster.catalogue().writable_target(target).is_err();
        let wanted = Check { read_only, ..wanted };
        let checked = Box::pin(check(&repository, &wanted)).await?;
        let (catalogue, events) = (self.cluster.catalogue(), &self.cluster.events);
        let Some(volume) = writer_of(&catalogue, target, id) else {
            if let Some(it) = summary(&checked.timeline) {
                events.record(format!("backup target {target}: volume {id} is damaged: {it}"));
            }
            return Ok(checked);
        };
        let Verdict { event, needs_base, report } =
            judge((volume, self.owner(volume.id)), target, &wanted, &checked, now_ms());
        event.into_iter().for_each(|it| self.note(&volume.name, it));
        if needs_base {
            // If this fails, the shipper finds the damage when it next reads the root.
            self.request_base(volume).await;
        }
        self.note_check(volume.id, target, report).await;
        self.record_listing(target, id).await;
        Ok(checked)
    }

    /// Like [`Self::check`], for a caller that does not depend on the result.
    pub(crate) async fn check_or_log(&self, target: &TargetName, id: VolumeId, wanted: Check) {
        if let Err(error) = self.check(target, id, wanted).await {
            tracing::warn!(%target, volume = %id, %error, "cannot check a stored volume");
        }
    }

    /// The stored volumes that `target` lists, and those that the cluster has seen there.
    pub(crate) async fn repositories(&self, target: &TargetName) -> Result<Vec<VolumeId>> {
        let mut ids = self.targets.open(target).await?.repositories().await?;
        let catalogue = self.cluster.catalogue();
        let records = catalogue.volumes_with_backups().filter_map(|it| it.backup_check(target));
        ids.extend(records.map(|it| it.repository));
        ids.sort();
        ids.dedup();
        Ok(ids)
    }

    pub(super) async fn note_check(
        &self,
        volume: VolumeId,
        target: &TargetName,
        report: BackupCheck,
    ) {
        let note =
            BackupChange::NoteCheck { volume, target: target.clone(), check: Box::new(report) };
        if self.cluster.catalogue().feature_level() >= FeatureLevel::V6
            && let Err(error) = self.propose(note).await
        {
            tracing::debug!(%volume, %error, "cannot record the state of a stored volume");
        }
    }
}

/// What a check means for the volume that writes to the stored volume.
struct Verdict {
    event: Option<String>,
    /// The shipper decides whether a base is really needed, and clears the request otherwise.
    needs_base: bool,
    report: BackupCheck,
}

fn judge(
    (volume, owner): (&Volume, Owner),
    target: &TargetName,
    wanted: &Check,
    checked: &Checked,
    checked_ms: u64,
) -> Verdict {
    let (timeline, damage) = (&checked.timeline, summary(&checked.timeline));
    let is_new = damage.as_ref() != volume.backup_damage(target);
    let state =
        damage.as_ref().map_or("no longer damaged".to_owned(), |it| format!("damaged: {it}"));
    let event = is_new.then(|| format!("its backups in {target} are {state}"));
    let needs_base = protect::wanted(volume) == Some(target)
        && timeline.root.check_owner(owner).is_ok()
        && (is_new || wanted.accept_loss || !timeline.is_last_run_restorable());
    let mut report = BackupCheck {
        repository: volume.repository(target),
        root: checked.root,
        damage: (checked.root, damage),
        checked_ms,
        ..BackupCheck::default()
    };
    if wanted.reading != Reading::Suspects {
        let is_in_sequence =
            wanted.reading == Reading::All || volume.backup_check(target).is_some();
        report.daily = (checked_ms, if is_in_sequence { checked.cursor } else { 0 });
        report.read_ms = if is_in_sequence && checked.cursor == 0 { checked_ms } else { 0 };
    }
    Verdict { event, needs_base, report }
}

/// Summarises the damage, with the first cause and its remedy.
fn summary(timeline: &Timeline) -> Option<String> {
    let (root, first) = (&timeline.root, timeline.problems().into_iter().next()?);
    let damaged = root.listed().into_iter().rev().filter(|backup| root.is_damaged(backup));
    let mut names: Vec<_> = damaged.map(|backup| backup.name.clone()).collect();
    if names.len() > BACKUPS_NAMED_MAX {
        let more = names.split_off(BACKUPS_NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    Some(match names.is_empty() {
        true => first.to_string(),
        false => format!("{first} (damaged backups: {})", names.join(", ")),
    })
}

/// A check waits during an upload, unless an object is suspected of damage. Otherwise each of the
/// upload's checkpoints could trigger another check.
fn is_due(catalogue: &Catalogue, (target, id): &Key, has_suspects: bool) -> bool {
    let writer = writer_of(catalogue, target, *id);
    has_suspects || writer.is_none_or(|it| catalogue.backup_jobs(it.id, target).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_read_daily_and_only_damage_is_checked_in_between() {
        let mut record = BackupCheck { daily: (5 * DAY_MS, 7), ..BackupCheck::default() };
        let sample = Some(Reading::Sample { cursor: 7, budget: DAILY_OBJECTS });
        assert_eq!(due(Some(&record), 6 * DAY_MS - 1), None);
        assert_eq!(due(Some(&record), 6 * DAY_MS), sample);
        assert_eq!(due(Some(&record), DAY_MS), sample, "the clock was set back");
        record.damage.1 = Some("a pack is missing".to_owned());
        assert_eq!(due(Some(&record), 6 * DAY_MS - 1), Some(Reading::Suspects));
    }
}
