//! Evaluates and runs the schedules of snapshots, backups and drills (ADR 0067).

use super::{
    backups::start::{self, BackupRequest},
    snapshots::{
        self,
        create::{CreateError, create},
    },
};
use crate::{
    clock::{TOLERANCE_S, compact_time, next_name, now_ms, now_s},
    cluster::{Cluster, PROPOSE_MAX},
};
use holdfast_api::types as api;
use holdfast_calendar::{CalendarError, Cron, Retention, Zone, earlier_meaning};
use holdfast_meta::{
    BackupChange, BackupKind, Catalogue, Command, DrillChange, FeatureLevel, ProposeError,
    Schedule, ScheduleAction, ScheduleKey, ScheduleOptions, ScheduleSpec, SnapshotChange,
    SnapshotLabel, SnapshotName, Volume,
};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The number of results that [`earlier_cron`] caches. Volumes share few distinct expressions.
const CACHED_MAX: usize = 1024;

/// Why a volume's schedules did not all run.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScheduleError {
    #[error("a scheduled run failed, and is retried: {0}")]
    Barrier(#[from] ProposeError),
    #[error("a scheduled {0} failed, and is retried: {1}")]
    Run(ScheduleAction, RunError),
}

/// Why one run of a schedule failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error("its retention may be outdated; run `holdfast volume confirm-settings`")]
    OutdatedRetention,
    #[error("another snapshot is named {0}")]
    NameTaken(SnapshotName),
    #[error("the previous one is still being uploaded")]
    StillUploading,
    #[error(transparent)]
    Calendar(#[from] CalendarError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Create(#[from] CreateError),
}

/// Checks the zone, and parses the cron expression if there is one.
pub(crate) fn cron(options: &ScheduleOptions) -> Result<Option<Cron>, CalendarError> {
    let zone = Zone::named(options.time_zone.as_deref())?;
    options.cron.as_ref().map(|text| Cron::parse(text, zone)).transpose()
}

/// The expression that takes the place of a stored one, if release 0.6 gave that another meaning.
pub(crate) fn earlier_cron(cron: Option<&str>, zone: Option<&str>, gap_s: u64) -> Option<String> {
    type Stored = (String, Option<String>, u64);
    static CACHE: Mutex<BTreeMap<Stored, Option<String>>> = Mutex::new(BTreeMap::new());
    let text = cron.filter(|text| text.contains("*/1"))?;
    let mut cache = CACHE.lock();
    if cache.len() >= CACHED_MAX {
        cache.pop_first();
    }
    let entry = cache.entry((text.to_owned(), zone.map(str::to_owned), gap_s));
    entry.or_insert_with(|| earlier_meaning(text, &Zone::named(zone).ok()?, gap_s)).clone()
}

/// A schedule's options, with a cron expression that means what the stored one meant when it was set.
pub(crate) fn options_in_force(spec: &ScheduleSpec) -> ScheduleOptions {
    let stored = spec.options.clone();
    let earlier =
        earlier_cron(stored.cron.as_deref(), stored.time_zone.as_deref(), spec.schedule.interval_s);
    ScheduleOptions { cron: earlier.or(stored.cron), ..stored }
}

fn stored_cron(spec: &ScheduleSpec) -> Result<Option<Cron>, CalendarError> {
    cron(&options_in_force(spec))
}

/// The Unix time of the run that follows one at `last_s`.
///
/// If that run lies in the future, a clock is or was wrong, and the age of the run is unknown. The
/// next one is then due at once, and replaces the stored time.
pub(crate) fn next_s(spec: &ScheduleSpec, last_s: u64, now_s: u64) -> Result<u64, CalendarError> {
    let cron = stored_cron(spec)?;
    if last_s > now_s.saturating_add(spec.schedule.interval_s.min(TOLERANCE_S)) {
        return Ok(now_s);
    }
    match cron {
        Some(cron) => cron.next_s(last_s).ok_or(CalendarError::OutOfRange),
        None => Ok(Schedule { last_s, ..spec.schedule }.due_s()),
    }
}

/// The latest time up to `at_s` at which a schedule was due. `cron` is its parsed expression.
fn latest_s(spec: &ScheduleSpec, cron: Option<&Cron>, at_s: u64) -> Option<u64> {
    cron.map_or_else(|| Some(spec.schedule.interval_start_s(at_s)), |cron| cron.latest_s(at_s))
}

/// A schedule that this node cannot evaluate is due at once, so that its run reports the error.
pub(super) fn due_s(spec: &ScheduleSpec, now_s: u64) -> u64 {
    next_s(spec, spec.schedule.last_s, now_s).unwrap_or(0)
}

pub(crate) fn to_api(spec: &ScheduleSpec) -> api::ScheduleOptions {
    let ScheduleOptions { cron, time_zone, keep_periods, selector } = options_in_force(spec);
    let [keep_daily, keep_weekly, keep_monthly] = keep_periods.map(|it| (it > 0).then_some(it));
    api::ScheduleOptions { cron, time_zone, keep_daily, keep_weekly, keep_monthly, selector }
}

/// A volume's schedules. They pause while its data is arriving.
pub(super) fn active(catalogue: &Catalogue, id: VolumeId) -> Vec<(ScheduleKey, ScheduleSpec)> {
    let volume = catalogue.volume(id).filter(|it| it.inflow().is_none());
    volume.into_iter().flat_map(Volume::all_schedules).collect()
}

/// Selects the snapshots or backups of a schedule that a controller must delete. `items` are in
/// creation order, each with its Unix time in milliseconds.
pub(super) fn expired<T>(
    cluster: &Cluster,
    volume: &Volume,
    key: &ScheduleKey,
    mut items: Vec<(T, u64)>,
) -> Vec<T> {
    let Some(spec) = volume.schedule(key).filter(|_| !volume.expires_by_count(key)) else {
        return Vec::new();
    };
    let (Ok(zone), Ok(cron)) = (Zone::named(spec.options.time_zone.as_deref()), stored_cron(&spec))
    else {
        return Vec::new();
    };
    let due_s = |at_s| latest_s(&spec, cron.as_ref(), at_s).unwrap_or(at_s);
    // Whatever precedes an item from before a recovery is from before it too, whatever its date.
    let recovered = items.iter().rposition(|(_, at_ms)| Some(*at_ms) <= volume.recovered_ms());
    items.drain(..recovered.map_or(0, |at| at + 1));
    let now_ms = cluster.clock.read().settled_s.saturating_add(TOLERANCE_S).saturating_mul(1000);
    let [daily, weekly, monthly] = spec.options.keep_periods;
    Retention { last: spec.schedule.keep, daily, weekly, monthly }
        .expired(&zone, now_ms, due_s, items)
}

/// Runs each of a volume's schedules that is due. One run stands for all that were missed.
pub(super) async fn run_due(cluster: &Cluster, id: VolumeId) -> Result<(), ScheduleError> {
    cluster.meta.read_barrier(PROPOSE_MAX).await?;
    let mut result = Ok(());
    let catalogue = cluster.catalogue();
    for (key, spec) in active(&catalogue, id) {
        let now_s = now_s();
        if due_s(&spec, now_s) <= now_s
            && let Some(volume) = catalogue.volume(id)
            && let Err(cause) = run(cluster, &catalogue, volume, &key, &spec).await
        {
            result = result.and(Err(ScheduleError::Run(key.0, cause)));
        }
    }
    result
}

async fn run(
    cluster: &Cluster,
    catalogue: &Catalogue,
    volume: &Volume,
    key: &ScheduleKey,
    spec: &ScheduleSpec,
) -> Result<(), RunError> {
    let name = timed_name(volume, &key.1, spec)?;
    match (key.clone(), spec.target.clone()) {
        (_, None) => take_snapshot(cluster, volume, key, free_name(catalogue, volume, name)).await,
        ((ScheduleAction::Drill, schedule), Some(target)) => {
            let change = DrillChange::Request(Some(schedule));
            let request =
                BackupChange::Drill { volume: volume.id, target, requested_ms: now_ms(), change };
            cluster.propose(Command::Backup(request)).await.map(drop).map_err(Into::into)
        }
        ((_, schedule), Some(target)) => {
            let kind = BackupKind::Scheduled(schedule);
            start_backup(cluster, volume.id, BackupRequest { target, name, kind, full: false })
                .await
        }
    }
}

async fn take_snapshot(
    cluster: &Cluster,
    before: &Volume,
    key: &ScheduleKey,
    name: SnapshotName,
) -> Result<(), RunError> {
    // Below level 6, the state machine would apply the outdated retention.
    if before.recovered_ms().is_some() && cluster.catalogue().feature_level() < FeatureLevel::V6 {
        return Err(RunError::OutdatedRetention);
    }
    let label = SnapshotLabel {
        name: Some(name.clone()),
        schedule: Some(key.1.clone()),
        ..Default::default()
    };
    create(cluster, &[before.id], &label).await?;
    let catalogue = cluster.catalogue();
    let Some(volume) = catalogue.volume(before.id) else { return Ok(()) };
    if volume.schedule(key).is_some_and(|it| Some(it) == before.schedule(key)) {
        return Err(RunError::NameTaken(name));
    }
    let own = catalogue.scheduled_snapshots(volume.id, &key.1);
    let own: Vec<_> = own.iter().map(|it| (it.id, it.label.created_ms)).collect();
    for id in expired(cluster, volume, key, own) {
        match snapshots::propose(cluster, SnapshotChange::Delete(vec![id])).await {
            // A snapshot that is in use stays until a later run.
            Ok(()) | Err(ProposeError::Rejected(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

async fn start_backup(
    cluster: &Cluster,
    volume: VolumeId,
    request: BackupRequest,
) -> Result<(), RunError> {
    // A backup that takes longer than the interval delays the next one.
    if cluster
        .catalogue()
        .backup_jobs(volume, &request.target)
        .iter()
        .any(|(_, job)| job.kind == request.kind)
    {
        return Err(RunError::StillUploading);
    }
    let Err(error) = start::from_volumes(cluster, &[volume], &request).await else { return Ok(()) };
    let note = BackupChange::NoteError { volume, target: request.target, error: error.to_string() };
    // If this proposal fails, the event still records the error.
    let _ = cluster.propose(Command::Backup(note)).await;
    Err(error.into())
}

/// Skips the names of finished snapshots, which runs under another clock may have taken. The name of
/// an unfinished snapshot stays, so that a new leader completes its predecessor's run.
fn free_name(catalogue: &Catalogue, volume: &Volume, mut name: SnapshotName) -> SnapshotName {
    while catalogue.snapshot_by_name(&volume.name.at(&name)).is_some_and(|it| it.lsn().is_some())
        && let Some(next) = next_name(name.as_str()).and_then(|next| next.parse().ok())
    {
        name = next;
    }
    name
}

/// `SCHEDULE-YYYYMMDD-HHMMSS`, with the latest time at which the schedule was due, in UTC.
fn timed_name(
    volume: &Volume,
    name: &SnapshotName,
    spec: &ScheduleSpec,
) -> Result<SnapshotName, CalendarError> {
    let now_s = now_s();
    let due_s =
        latest_s(spec, stored_cron(spec)?.as_ref(), now_s).ok_or(CalendarError::OutOfRange)?;
    // A recovered catalogue may have forgotten a run with this name, so the name's timestamp is
    // never earlier than the recovery.
    let recovered_s = volume.recovered_ms().map_or(0, |at_ms| now_s.min(at_ms.div_ceil(1000)));
    let name =
        compact_time(due_s.max(recovered_s)).and_then(|time| format!("{name}-{time}").parse().ok());
    name.ok_or(CalendarError::OutOfRange)
}
