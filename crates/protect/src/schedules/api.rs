//! Sets, lists and removes the schedules of snapshots, backups and drills. The leader runs them.

pub mod drills;
pub mod missing;
pub mod released;
pub(crate) mod restored;

use crate::{refusals::invalid, schedules};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, PutSchedule, Reason, ScheduleDetail};
use holdfast_calendar::Cron;
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
};
use holdfast_local::clock::{format_time, now_s};
use holdfast_meta::{
    BackupChange, Catalogue, Command, FeatureLevel, LifecyclePhase, Schedule,
    ScheduleAction::{self, Backup, Drill, Snapshot},
    ScheduleKey, ScheduleOptions, ScheduleSpec, Volume,
};
use holdfast_values::{cron, selector, trim};

pub fn parse_action(text: &str) -> Result<ScheduleAction, ErrorBody> {
    let found = [Snapshot, Backup, Drill].into_iter().find(|it| it.to_string() == text);
    found.ok_or_else(|| invalid("a schedule's action is snapshot, backup or drill"))
}

pub fn list(catalogue: &Catalogue, action: ScheduleAction) -> Vec<ScheduleDetail> {
    let selecting = catalogue.selecting_schedules().filter(|(key, _)| key.0 == action);
    let mut all: Vec<_> = selecting.map(|(key, it)| describe(catalogue, None, key, it)).collect();
    for volume in catalogue.volumes() {
        let own = volume.all_schedules().filter(|(key, _)| key.0 == action);
        all.extend(own.map(|(key, it)| describe(catalogue, Some(volume), &key, &it)));
    }
    all.sort_by(|a, b| (&a.volume, &a.name).cmp(&(&b.volume, &b.name)));
    all
}

/// The current record of the named volume, if there is a name.
async fn find(
    cluster: &Cluster,
    name: Option<String>,
    expect: &Expect,
) -> Result<Option<Volume>, ErrorBody> {
    match name {
        Some(name) => preconditions::volume(cluster, &name, expect).await.map(Some),
        None if *expect != Expect::default() => Err(invalid(
            "a schedule with a selector has no volume that a precondition could apply to",
        )),
        None => errors::catch_up(cluster).await.map(|_| None),
    }
}

pub async fn set(
    cluster: &Cluster,
    action: ScheduleAction,
    expect: &Expect,
    put: PutSchedule,
) -> Result<ScheduleDetail, ErrorBody> {
    let (key, spec) = parse(cluster, action, &put)?;
    let volume = find(cluster, put.volume, expect).await?;
    store(cluster, volume.as_ref(), expect, key.clone(), Some(spec.clone())).await?;
    let catalogue = cluster.catalogue();
    let volume = volume.and_then(|it| catalogue.volume(it.id));
    Ok(describe(&catalogue, volume, &key, &volume.and_then(|it| it.schedule(&key)).unwrap_or(spec)))
}

fn parse(
    cluster: &Cluster,
    action: ScheduleAction,
    put: &PutSchedule,
) -> Result<(ScheduleKey, ScheduleSpec), ErrorBody> {
    let (key, mut spec) = ((action, errors::parse(&put.name)?), build_spec(action, put)?);
    // A node of release 0.6 would misread `*/1`, and so would this one if the gap fits both meanings.
    if cluster.meta.feature_level() < FeatureLevel::V7
        || schedules::options_in_force(&spec) != spec.options
    {
        spec.options.cron = spec.options.cron.as_deref().map(Cron::with_plain_wildcards);
    }
    Ok((key, spec))
}

/// Builds a schedule and validates the parts that the state machine cannot, because the state
/// machine does not evaluate calendars.
fn build_spec(action: ScheduleAction, put: &PutSchedule) -> Result<ScheduleSpec, ErrorBody> {
    let keep_periods =
        [put.keep_daily, put.keep_weekly, put.keep_monthly].map(|it| it.unwrap_or(0));
    let (keep, has_periods) = (put.keep.unwrap_or(0), keep_periods != [0; 3]);
    match (action, keep > 0 || has_periods) {
        (Drill, true) => return Err(invalid("a drill has nothing to keep")),
        (Snapshot | Backup, false) => {
            return Err(invalid("a schedule must keep at least one snapshot or backup"));
        }
        _ => {}
    }
    let options = ScheduleOptions {
        cron: put.cron.as_deref().map(cron::expression).transpose().map_err(invalid)?,
        time_zone: put.time_zone.as_deref().map(|name| trim(name).to_owned()),
        keep_periods,
        selector: put.selector.clone(),
    };
    options.check().map_err(|error| invalid(error.to_string()))?;
    let cron = schedules::cron(&options).map_err(|error| invalid(error.to_string()))?;
    let interval_s = match (cron, put.interval_s) {
        (None, Some(_)) if put.time_zone.is_some() && !has_periods => {
            return Err(invalid(
                "a time zone has no effect on an interval; give a time of day or a cron expression",
            ));
        }
        (None, Some(interval_s)) => interval_s,
        (Some(cron), None) => cron
            .longest_gap_s(now_s())
            .ok_or_else(|| invalid("the cron expression matches no date"))?,
        _ => return Err(invalid("a schedule needs either an interval or a cron expression")),
    };
    let schedule = Schedule { interval_s, keep: keep.max(1), last_s: now_s() };
    let target = put.target.as_deref().map(errors::parse).transpose()?;
    Ok(ScheduleSpec { target, schedule, options })
}

pub async fn remove(
    cluster: &Cluster,
    action: ScheduleAction,
    volume: Option<String>,
    expect: &Expect,
    name: &str,
) -> Result<(), ErrorBody> {
    let volume = find(cluster, volume, expect).await?;
    let key = removable(&cluster.catalogue(), volume.as_ref(), action, name)?;
    store(cluster, volume.as_ref(), expect, key, None).await
}

/// Finds a schedule of `volume`, or else one with a selector, and checks that it may be removed there.
fn removable(
    catalogue: &Catalogue,
    volume: Option<&Volume>,
    action: ScheduleAction,
    name: &str,
) -> Result<ScheduleKey, ErrorBody> {
    let exists = |key: &ScheduleKey| match volume {
        Some(volume) => volume.schedule(key).is_some(),
        None => catalogue.selecting_schedules().any(|(it, _)| it == key),
    };
    let Some(key) = name.parse().ok().map(|name| (action, name)).filter(exists) else {
        let owner =
            volume.map_or("with a selector".to_owned(), |it| format!("for volume {}", it.name));
        let message = format!("there is no {action} schedule {name} {owner}");
        let reason = if action == Snapshot { Reason::NoSnapshot } else { Reason::NoBackup };
        return Err(ErrorBody::new(ErrorCode::NotFound, message, "").because(reason));
    };
    if volume.and_then(|it| it.schedule(&key)).is_some_and(|it| !it.options.selector.is_empty()) {
        let message = format!("schedule {name} selects the volume by its labels");
        let remedy =
            "remove the label from the volume, or name the selector in place of the volume";
        return Err(ErrorBody::new(ErrorCode::Conflict, message, remedy));
    }
    Ok(key)
}

/// Below feature level 6, this uses the older commands for the schedules that they can express.
async fn store(
    cluster: &Cluster,
    owner: Option<&Volume>,
    expect: &Expect,
    key: ScheduleKey,
    spec: Option<ScheduleSpec>,
) -> Result<(), ErrorBody> {
    let (volume, spec) = (owner.map(|it| it.id), spec.map(Box::new));
    let command = Command::Backup(BackupChange::PutSchedule { volume, key, spec })
        .for_level(cluster.catalogue().feature_level());
    match owner {
        Some(owner) => preconditions::propose(cluster, owner, expect, command).await,
        None => errors::propose(cluster, command).await,
    }
    .map(drop)
}

/// The Unix time of the newest snapshot, backup or successful drill that a schedule is shown with.
pub fn last_success_ms(
    catalogue: &Catalogue,
    volume: &Volume,
    (action, name): &ScheduleKey,
    spec: &ScheduleSpec,
) -> Option<u64> {
    match &spec.target {
        None => catalogue.scheduled_snapshots(volume.id, name).last().map(|it| it.label.created_ms),
        Some(target) if *action == Drill => Some(volume.drill(target)?.success.as_ref()?.ended_ms),
        Some(target) => volume.last_backup_ms(target),
    }
}

/// Warns if a schedule with a selector applies to no volume, or misses one only because of spaces.
fn idle_notice(catalogue: &Catalogue, key: &ScheduleKey, spec: &ScheduleSpec) -> Option<String> {
    let (name, wanted) = (&key.1, &spec.options.selector);
    let labels = selector::show(wanted);
    let is_selected = |volume: &Volume| selector::selects(wanted, &volume.settings.labels);
    let is_missed = |volume: &Volume| {
        let has_trimmed = |(key, value): (&String, &String)| {
            let mut held = volume.settings.labels.iter();
            held.any(|it| trim(it.0) == trim(key) && trim(it.1) == trim(value))
        };
        wanted.iter().all(has_trimmed)
            && !is_selected(volume)
            && volume.phase == LifecyclePhase::Active
            && volume.schedule(key).is_none()
    };
    if let Some(missed) = catalogue.volumes().find(|it| is_missed(it)) {
        return Some(format!(
            "schedule {name} misses volume {}, because the spaces in its labels differ from \
             {labels:?}; label the volume again with exactly that spelling",
            missed.name
        ));
    }
    let mut cause = "none has";
    for held in catalogue.volumes().filter(|it| is_selected(it)).filter_map(|it| it.schedule(key)) {
        if !held.options.selector.is_empty() {
            return None;
        }
        cause = "a schedule of the same name overrides it on each that has";
    }
    let doubt = selector::notice(wanted).map(|it| format!(" ({it})")).unwrap_or_default();
    Some(format!(
        "schedule {name} selects no volume, because {cause} the labels {labels:?}; give a \
         volume these labels, or remove the schedule and set it with other labels{doubt}"
    ))
}

fn describe(
    catalogue: &Catalogue,
    volume: Option<&Volume>,
    key @ (action, name): &ScheduleKey,
    spec: &ScheduleSpec,
) -> ScheduleDetail {
    let own = volume.filter(|_| spec.target.is_none());
    let snapshots = own.map(|it| catalogue.scheduled_snapshots(it.id, name).len() as u32);
    let error = volume.zip(spec.target.as_ref()).and_then(|(volume, target)| match action {
        Drill => volume.drill_failure(target).cloned(),
        _ => catalogue.backup_failure(volume, target).map(str::to_owned),
    });
    let last_ms = volume.and_then(|it| last_success_ms(catalogue, it, key, spec));
    let next_s =
        schedules::next_s(spec, volume.map_or_else(now_s, |_| spec.schedule.last_s), now_s());
    let next_ms = next_s.as_ref().ok().map(|at_s| at_s.saturating_mul(1000));
    ScheduleDetail {
        volume: volume.map(|it| it.name.to_string()).unwrap_or_default(),
        name: name.to_string(),
        target: spec.target.as_ref().map(ToString::to_string),
        interval_s: spec.schedule.interval_s,
        keep: if *action == Drill { 0 } else { spec.schedule.keep },
        options: schedules::to_api(spec),
        snapshots,
        last_ms,
        last: last_ms.map(format_time),
        next_ms,
        notice: if volume.is_none() { idle_notice(catalogue, key, spec) } else { None },
        next: next_ms.map(format_time),
        error: next_s.err().map(|it| it.to_string()).or(error),
        recovered_ms: volume.and_then(Volume::recovered_ms),
    }
}
