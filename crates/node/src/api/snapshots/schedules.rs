//! Sets, lists and removes snapshot schedules. The leader runs them.

use super::{not_found, propose};
use crate::{
    api::{errors, volumes},
    clock::{format_time, now_s},
    context::NodeContext,
};
use holdfast_api::types::{ErrorBody, ScheduleStatus, SetSchedule};
use holdfast_meta::{Catalogue, Schedule, SnapshotChange, SnapshotName, Volume};

pub(super) fn list(catalogue: &Catalogue) -> Vec<ScheduleStatus> {
    let mut all = Vec::new();
    for volume in catalogue.volumes() {
        all.extend(volume.schedules.iter().map(|(name, it)| describe(catalogue, volume, name, it)));
    }
    all.sort_by(|a, b| (&a.volume, &a.name).cmp(&(&b.volume, &b.name)));
    all
}

pub(super) async fn set(
    member: &NodeContext,
    volume: &str,
    set: SetSchedule,
) -> Result<ScheduleStatus, ErrorBody> {
    let name: SnapshotName = errors::parse(&set.name)?;
    let volume = volumes::current(member, volume).await?;
    let new = Schedule { interval_s: set.interval_s, keep: set.keep, last_s: now_s() };
    propose(
        member,
        SnapshotChange::SetSchedule { volume: volume.id, name: name.clone(), schedule: Some(new) },
    )
    .await?;
    let catalogue = member.catalogue();
    let stored = catalogue.volume(volume.id).and_then(|it| it.schedules.get(&name));
    Ok(describe(&catalogue, &volume, &name, stored.unwrap_or(&new)))
}

pub(super) async fn delete(
    member: &NodeContext,
    volume: &str,
    text: &str,
) -> Result<(), ErrorBody> {
    let volume = volumes::current(member, volume).await?;
    let name = text.parse().ok().filter(|name| volume.schedules.contains_key(name));
    let name = name
        .ok_or_else(|| not_found("schedule", &format!("{text} for volume {}", volume.name), ""))?;
    propose(member, SnapshotChange::SetSchedule { volume: volume.id, name, schedule: None }).await
}

fn describe(
    catalogue: &Catalogue,
    volume: &Volume,
    name: &SnapshotName,
    schedule: &Schedule,
) -> ScheduleStatus {
    let own = catalogue.scheduled_snapshots(volume.id, name);
    ScheduleStatus {
        volume: volume.name.to_string(),
        name: name.to_string(),
        interval_s: schedule.interval_s,
        keep: schedule.keep,
        snapshots: own.len() as u32,
        last: own.last().map(|newest| format_time(newest.label.created_ms)),
        next: format_time(schedule.due_s().saturating_mul(1000)),
    }
}
