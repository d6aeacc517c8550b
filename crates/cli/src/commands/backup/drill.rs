//! `holdfast backup drill …`

use super::connect;
use crate::{
    args::{
        schedule::{DrillCommand, KeepArgs},
        time,
    },
    commands::{failing, schedule, show},
    failure::Failure,
    table::{Table, or_blank},
};
use holdfast_api::{
    client::Client,
    types::{DrillStatus, VolumeFilter},
};
use holdfast_meta::ScheduleAction;
use holdfast_types::text::printable;
use std::{slice, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(command: &DrillCommand) -> Result<(), Failure> {
    match command {
        DrillCommand::Run { volume, from, no_wait, only, call } => {
            let (client, target) = connect(&call.api, from.from.as_deref()).await?;
            let started =
                client.expecting(only.expect()).start_drill(volume.as_str(), &target).await?;
            let status = if *no_wait { started } else { succeeded(&client, &started).await? };
            show(&status, call.output, |it| table(slice::from_ref(it)))
        }
        DrillCommand::List { volume, call } => {
            let filter = VolumeFilter { volume: volume.as_ref().map(ToString::to_string) };
            show(&call.client().await?.drills(filter).await?, call.output, |found| table(found))
        }
        DrillCommand::Cancel { volume, from, api } => {
            let (client, target) = connect(api, from.from.as_deref()).await?;
            Ok(client.cancel_drill(volume.as_str(), &target).await?)
        }
        DrillCommand::Schedule(command) => {
            schedule::run(ScheduleAction::Drill, command, |it| {
                (it.from.as_deref(), KeepArgs::default())
            })
            .await
        }
    }
}

/// Waits for the end of a drill, and fails unless it has succeeded.
async fn succeeded(client: &Client, started: &DrillStatus) -> Result<DrillStatus, Failure> {
    let (mut status, was_running) = (started.clone(), started.requested_ms.is_some());
    while was_running && status.requested_ms == started.requested_ms {
        tokio::time::sleep(POLL_INTERVAL).await;
        let found = client.drills(VolumeFilter { volume: Some(started.volume.clone()) }).await;
        let found = found.map_err(|error| {
            format!("cannot follow the drill: {error}; see `holdfast backup drill list`")
        })?;
        status = found.into_iter().find(|it| it.target == started.target).unwrap_or_default();
    }
    let is_new = !was_running || status.last_success != started.last_success;
    match &status.error {
        Some(error) => Err(format!("the restore drill failed: {}", printable(error)).into()),
        None if is_new && status.last_success.is_some() => Ok(status),
        None => Err("the restore drill was cancelled".into()),
    }
}

fn table(drills: &[DrillStatus]) -> String {
    let state = |drill: &DrillStatus| match &drill.last_success {
        _ if drill.requested_ms.is_some() => "running",
        _ if drill.error.is_some() => "FAILED",
        Some(it) if it.compared => "equal to its snapshot",
        Some(_) => "restored, no snapshot to compare",
        None => "cancelled",
    };
    let took = |ms| humantime::format_duration(Duration::from_millis(ms));
    let table = Table::of(drills)
        .text("VOLUME", |it| &it.volume)
        .text("TARGET", |it| &it.target)
        .text("STATE", state)
        .text("LAST SUCCESS", |it| {
            or_blank(it.last_success.iter().map(|it| time::show(it.ended_ms)))
        })
        .number("TOOK", |it| or_blank(it.last_success.iter().map(|it| took(it.duration_ms))))
        .size("DATA", |it| it.last_success.as_ref().map(|it| it.data_bytes))
        .text("BACKUP", |it| or_blank(it.last_success.iter().map(|it| &it.backup)));
    let errors = drills.iter().filter_map(|it| Some(failing(&it.volume, it.error.as_ref()?)));
    table.to_string() + &String::from_iter(errors)
}
