//! Evaluates and runs the schedules of snapshots, backups and drills (ADR 0067).

pub mod api;
mod plan;

use crate::{
    backups::start::{self, BackupRequest},
    snapshots::{
        self,
        create::{CreateError, create},
    },
};
use holdfast_api::types;
use holdfast_calendar::{CalendarError, Cron, Retention, Zone, earlier_meaning};
use holdfast_cluster::{Cluster, PROPOSE_MAX};
use holdfast_local::clock::{TOLERANCE_S, now_ms};
use holdfast_meta::{
    BackupChange, Catalogue, Command, ProposeError, Schedule, ScheduleAction, ScheduleKey,
    ScheduleOptions, ScheduleSpec, SnapshotChange, SnapshotLabel, SnapshotName, Volume,
};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use plan::Run;
use std::collections::BTreeMap;

/// The number of results that [`earlier_cron`] caches. Volumes share few distinct expressions.
const CACHED_MAX: usize = 1024;

/// Why a volume's schedules did not all run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScheduleError {
    #[error("a scheduled run failed, and is retried: {0}")]
    Barrier(#[from] ProposeError),
    #[error("a scheduled {0} failed, and is retried: {1}")]
    Run(ScheduleAction, RunError),
}

/// Why one run of a schedule failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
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
pub fn options_in_force(spec: &ScheduleSpec) -> ScheduleOptions {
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
pub(crate) fn due_s(spec: &ScheduleSpec, now_s: u64) -> u64 {
    next_s(spec, spec.schedule.last_s, now_s).unwrap_or(0)
}

pub(crate) fn to_api(spec: &ScheduleSpec) -> types::ScheduleOptions {
    let ScheduleOptions { cron, time_zone, keep_periods, selector } = options_in_force(spec);
    let [keep_daily, keep_weekly, keep_monthly] = keep_periods.map(|it| (it > 0).then_some(it));
    types::ScheduleOptions { cron, time_zone, keep_daily, keep_weekly, keep_monthly, selector }
}

/// A volume's schedules. They pause while its data is arriving.
pub(crate) fn active(catalogue: &Catalogue, id: VolumeId) -> Vec<(ScheduleKey, ScheduleSpec)> {
    let volume = catalogue.volume(id).filter(|it| it.inflow().is_none());
    volume.into_iter().flat_map(Volume::all_schedules).collect()
}

/// Selects the snapshots or backups of a schedule that a controller must delete. `items` are in
/// creation order, each with its Unix time in milliseconds.
pub(crate) fn expired<T>(
    settled_s: u64,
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
    let now_ms = settled_s.saturating_add(TOLERANCE_S).saturating_mul(1000);
    let [daily, weekly, monthly] = spec.options.keep_periods;
    Retention { last: spec.schedule.keep, daily, weekly, monthly }
        .expired(&zone, now_ms, due_s, items)
}

/// Runs each of a volume's schedules that is due. One run stands for all that were missed.
pub(crate) async fn run_due(cluster: &Cluster, id: VolumeId) -> Result<(), ScheduleError> {
    cluster.meta.read_barrier(PROPOSE_MAX).await?;
    let mut result = Ok(());
    let catalogue = cluster.catalogue();
    for (key, _) in active(&catalogue, id) {
        // The previous run may have taken seconds.
        let catalogue = cluster.catalogue();
        let found = catalogue.volume(id).and_then(|it| Some((it, it.schedule(&key)?)));
        let Some((volume, spec)) = found else { continue };
        let ran = match plan::run(&catalogue, volume, (&key, &spec), now_ms()) {
            Ok(None) => Ok(()),
            Ok(Some(Run::Snapshot(name))) => take_snapshot(cluster, volume, &key, name).await,
            Ok(Some(Run::Backup(request))) => start_backup(cluster, id, request).await,
            Ok(Some(Run::Drill(request))) => {
                cluster.propose(Command::Backup(*request)).await.map(drop).map_err(Into::into)
            }
            Err(refusal) => Err(refusal),
        };
        result = result.and(ran.map_err(|cause| ScheduleError::Run(key.0, cause)));
    }
    result
}

async fn take_snapshot(
    cluster: &Cluster,
    before: &Volume,
    key: &ScheduleKey,
    name: SnapshotName,
) -> Result<(), RunError> {
    let label = SnapshotLabel {
        name: Some(name.clone()),
        schedule: Some(key.1.clone()),
        ..Default::default()
    };
    create(cluster, &[before.id], &label).await?;
    let settled_s = cluster.clock.read().settled_s;
    for id in plan::after_snapshot(&cluster.catalogue(), before, key, name, settled_s)? {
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
    let Err(error) = start::from_volumes(cluster, &[volume], &request).await else { return Ok(()) };
    let note = BackupChange::NoteError { volume, target: request.target, error: error.to_string() };
    // If this proposal fails, the event still records the error.
    let _ = cluster.propose(Command::Backup(note)).await;
    Err(error.into())
}
