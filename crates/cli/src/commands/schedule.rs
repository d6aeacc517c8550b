//! The `schedule` subcommands of snapshots, backups and drills.

use super::{backup::connect, failing, labels, show, unless_gone};
use crate::{
    args::{
        schedule::{KeepArgs, ScheduleCommand, Scope, WhenArgs},
        time,
    },
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{PutSchedule, Reason, ScheduleDetail, SetBackupSchedule, SetSchedule, VolumeFilter},
};
use holdfast_meta::ScheduleAction::{self, Backup, Drill, Snapshot};
use holdfast_values::selector::{self, Selector};
use serde::{Serialize, de::DeserializeOwned};
use std::{slice, time::Duration};

/// Runs a subcommand. `split` takes the target and the retention from the action's options.
pub(super) async fn run<T: clap::Args>(
    action: ScheduleAction,
    command: &ScheduleCommand<T>,
    split: fn(&T) -> (Option<&str>, KeepArgs),
) -> Result<(), Failure> {
    match command {
        ScheduleCommand::Set { scope, name, when, options, only, if_unset, call } => {
            let (interval_s, cron) = times(name, when)?;
            let (target, KeepArgs { keep, keep_daily, keep_weekly, keep_monthly }) = split(options);
            let (client, target) = match action {
                Snapshot => (call.client().await?, None),
                Backup | Drill => {
                    connect(&call.api, target).await.map(|(client, it)| (client, Some(it)))?
                }
            };
            let (volume, time_zone) = (scope.volume.clone(), when.time_zone.clone());
            let is_same = |it: &ScheduleDetail| {
                it.name == *name && it.volume == volume.as_deref().unwrap_or_default()
            };
            if *if_unset && list(&client, action).await?.iter().any(is_same) {
                return Err(format!(
                    "precondition failed: schedule {name} exists, and is left as it is"
                )
                .into());
            }
            let selector = selector_to_set(&client, action, scope, name).await?;
            let put = PutSchedule {
                name: name.clone(),
                volume,
                selector,
                target,
                interval_s,
                cron,
                time_zone,
                keep,
                keep_daily,
                keep_weekly,
                keep_monthly,
            };
            let saved = set(&client.expecting(only.expect()), action, put).await?;
            if let Some(notice) = &saved.notice {
                remark(notice);
            }
            show(&saved, call.output, |it| table(action, slice::from_ref(it)))
        }
        ScheduleCommand::List { volume, call } => {
            let mut found = list(&call.client().await?, action).await?;
            found.retain(|it| volume.as_ref().is_none_or(|volume| it.volume == volume.as_str()));
            labels::remark_unconfirmed(
                found.iter().filter(|it| it.recovered_ms.is_some()).map(|it| &it.volume),
            );
            show(&found, call.output, |found| table(action, found))
        }
        ScheduleCommand::Remove { scope, name, api } => {
            let client = api.client().await?;
            let scope = match scope.parse::<Scope>() {
                Ok(parsed) => parsed,
                Err(cause) => match stored_selector(&client, action, scope, name).await? {
                    Some(selector) => Scope { volume: None, selector, typed: scope.clone() },
                    None => return Err(Failure::usage(cause)),
                },
            };
            remove(&client, action, &scope, name).await
        }
    }
}

/// The interval or the cron expression, from the options or else from the schedule's name.
fn times(name: &str, when: &WhenArgs) -> Result<(Option<u64>, Option<String>), Failure> {
    if when.every.is_some() || when.cron.is_some() {
        return Ok((when.every.map(|it| it.as_secs()), when.cron.clone()));
    }
    let named = SetSchedule::NAMED_INTERVALS.iter().find(|(known, _)| *known == name);
    if let (Some((_, interval_s)), None, None) = (named, when.at, &when.time_zone) {
        return Ok((Some(*interval_s), None));
    }
    let days = match (name, when.at) {
        ("hourly", None) => return Ok((None, Some("0 * * * *".to_owned()))),
        ("hourly", Some(_)) => {
            return Err(Failure::usage("an hourly schedule has no time of day; use --cron"));
        }
        ("weekly", _) => "* * MON",
        ("monthly", _) => "1 * *",
        ("daily", _) | (_, Some(_)) => "* * *",
        (_, None) => {
            return Err(Failure::usage(format!(
                "schedule {name:?} needs --every, --at or --cron, because it is not hourly, daily, \
                 weekly or monthly"
            )));
        }
    };
    let at = when.at.unwrap_or_default();
    Ok((None, Some(format!("{} {} {days}", at.minute(), at.hour()))))
}

/// Converts the answer of an older route, whose fields are a subset of the current ones.
fn widen<T: DeserializeOwned>(older: impl Serialize) -> Result<T, Failure> {
    serde_json::to_value(older).and_then(serde_json::from_value).map_err(|it| it.to_string().into())
}

/// Uses the older routes where they suffice, because the node may still run release 0.5.
async fn set(
    client: &Client,
    action: ScheduleAction,
    put: PutSchedule,
) -> Result<ScheduleDetail, Failure> {
    let is_plain = put.time_zone.is_none()
        && put.keep_daily.or(put.keep_weekly).or(put.keep_monthly).is_none();
    let (Some(volume), Some(interval_s), Some(keep), true) =
        (&put.volume, put.interval_s, put.keep, is_plain)
    else {
        return Ok(client.put_schedule(&action.to_string(), &put).await?);
    };
    let name = put.name;
    match put.target {
        Some(target) => {
            let set = SetBackupSchedule { name, target, interval_s, keep };
            widen(client.set_backup_schedule(volume, &set).await?)
        }
        None => widen(client.set_schedule(volume, &SetSchedule { name, interval_s, keep }).await?),
    }
}

async fn list(client: &Client, action: ScheduleAction) -> Result<Vec<ScheduleDetail>, Failure> {
    match (client.schedules_of(&action.to_string()).await, action) {
        (Err(ClientError::Refused(_)), Snapshot) => widen(client.schedules().await?),
        (Err(ClientError::Refused(_)), Backup) => widen(client.backup_schedules().await?),
        (found, _) => Ok(found?),
    }
}

/// The selectors of the schedules of all actions.
pub(super) async fn selectors(client: &Client) -> Result<Vec<Selector>, Failure> {
    let mut all = Vec::new();
    for action in [Snapshot, Backup, Drill] {
        all.extend(list(client, action).await?);
    }
    Ok(all.into_iter().filter(|it| it.volume.is_empty()).map(|it| it.options.selector).collect())
}

async fn remove(
    client: &Client,
    action: ScheduleAction,
    scope: &Scope,
    name: &str,
) -> Result<(), Failure> {
    let differs = |it: &&ScheduleDetail| {
        it.volume.is_empty()
            && it.name == name
            && !selector::can_mean(&scope.typed, &it.options.selector)
    };
    if scope.volume.is_none()
        && let Some(other) = list(client, action).await?.iter().find(differs)
    {
        let labels = selector::show(&other.options.selector);
        return Err(
            format!("schedule {name} selects {labels}; name those labels to remove it").into()
        );
    }
    let removed = match (scope.volume.clone(), action) {
        (Some(volume), Snapshot) => client.delete_schedule(&volume, name).await,
        (Some(volume), Backup) => client.delete_backup_schedule(&volume, name).await,
        (volume, _) => {
            client.remove_schedule(&action.to_string(), name, VolumeFilter { volume }).await
        }
    };
    unless_gone(removed, &[Reason::NoSnapshot, Reason::NoBackup, Reason::NoVolume]).map(drop)
}

/// The reading of the typed selector that the schedule already has, or else the one that is in use. A
/// repeated command thus never changes which volumes a schedule selects.
async fn selector_to_set(
    client: &Client,
    action: ScheduleAction,
    scope: &Scope,
    name: &str,
) -> Result<Selector, Failure> {
    let (typed, parsed) = (&scope.typed, &scope.selector);
    if scope.volume.is_some() || selector::is_literally(typed, parsed) {
        return Ok(parsed.clone());
    }
    if let Some(stored) = stored_selector(client, action, typed, name).await? {
        return Ok(stored);
    }
    let volumes = Vec::from_iter(client.volumes().await?.into_iter().map(|it| it.labels));
    let chosen = selector::reading_in_use(typed, &volumes, &selectors(client).await?);
    let chosen = chosen.unwrap_or_else(|| parsed.clone());
    let is_missed = |labels: &&Selector| {
        !selector::selects(&chosen, labels)
            && selector::readings(typed).iter().any(|it| selector::selects(it, labels))
    };
    if let Some(labels) = volumes.iter().find(is_missed) {
        remark(&format!(
            "schedule {name} selects {chosen:?}, and misses the volumes that spell this as in \
             {labels:?}; label them again"
        ));
    }
    Ok(chosen)
}

/// The selector of the schedule `name`, if `typed` can mean it.
async fn stored_selector(
    client: &Client,
    action: ScheduleAction,
    typed: &str,
    name: &str,
) -> Result<Option<Selector>, Failure> {
    let mut all = list(client, action).await?.into_iter();
    let stored = all.find(|it| it.volume.is_empty() && it.name == name);
    Ok(stored.map(|it| it.options.selector).filter(|it| selector::can_mean(typed, it)))
}

fn table(action: ScheduleAction, schedules: &[ScheduleDetail]) -> String {
    let last = if action == Backup { "LAST BACKUP" } else { "LAST" };
    let shown = |text: &Option<String>, at_ms: Option<u64>| match action {
        Snapshot => or_blank(text),
        Backup | Drill => or_blank(at_ms.map(time::show)),
    };
    let every =
        |it: &ScheduleDetail| humantime::format_duration(Duration::from_secs(it.interval_s));
    let default_zone = |it: &ScheduleDetail| if it.options.cron.is_some() { "UTC" } else { "" };
    let table = Table::of(schedules)
        .text("VOLUME", |it| if it.volume.is_empty() { "*" } else { &it.volume })
        .text("SCHEDULE", |it| &it.name)
        .text("SELECTOR", |it| selector::show(&it.options.selector))
        .unless_empty()
        .text("TARGET", |it| or_blank(&it.target))
        .unless_empty()
        .text("EVERY", |it| or_blank(it.options.cron.is_none().then(|| every(it))))
        .unless_empty()
        .text("CRON", |it| or_blank(&it.options.cron))
        .unless_empty()
        .text("ZONE", |it| it.options.time_zone.as_deref().unwrap_or(default_zone(it)))
        .unless_empty()
        .number("KEEP", retention)
        .unless_empty()
        .number("SNAPSHOTS", |it| or_blank(it.snapshots))
        .unless_empty()
        .text(last, |it| shown(&it.last, it.last_ms))
        .text("NEXT", |it| shown(&it.next, it.next_ms));
    let errors = schedules.iter().filter_map(|it| Some(failing(&it.volume, it.error.as_ref()?)));
    let mut errors: Vec<_> = errors.collect();
    errors.dedup();
    table.to_string() + &errors.concat()
}

fn retention(schedule: &ScheduleDetail) -> String {
    let counts = [
        (Some(schedule.keep).filter(|count| *count > 0), ""),
        (schedule.options.keep_daily, " daily"),
        (schedule.options.keep_weekly, " weekly"),
        (schedule.options.keep_monthly, " monthly"),
    ];
    let parts = counts.into_iter().filter_map(|(count, unit)| Some(format!("{}{unit}", count?)));
    parts.collect::<Vec<_>>().join(", ")
}
