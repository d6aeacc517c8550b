//! `holdfast backup drill …`

use super::connect;
use crate::{
    args::{
        schedule::{DrillCommand, KeepArgs},
        time,
    },
    commands::{schedule, show},
    failure::Failure,
    table::Table,
};
use holdfast_api::{
    client::Client,
    types::{DrillStatus, VolumeFilter},
};
use holdfast_meta::ScheduleAction;
use holdfast_types::{size, text::printable};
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
        None => Err("the restore drill was cancelled".to_owned().into()),
    }
}

fn table(drills: &[DrillStatus]) -> String {
    let headings = ["VOLUME", "TARGET", "STATE", "LAST SUCCESS", "TOOK", "DATA", "BACKUP"];
    let (mut table, mut errors) = (Table::new(&headings, &[4, 5]), Vec::new());
    for drill in drills {
        let state = match &drill.last_success {
            _ if drill.requested_ms.is_some() => "running",
            _ if drill.error.is_some() => "FAILED",
            Some(it) if it.compared => "equal to its snapshot",
            Some(_) => "restored, no snapshot to compare",
            None => "cancelled",
        };
        let cells = drill.last_success.as_ref().map(|it| {
            let took = humantime::format_duration(Duration::from_millis(it.duration_ms));
            [
                time::show(it.ended_ms),
                took.to_string(),
                size::show(it.data_bytes),
                it.backup.clone(),
            ]
        });
        let [ended, took, data, backup] = cells.unwrap_or_default();
        table.row([
            drill.volume.clone(),
            drill.target.clone(),
            state.to_owned(),
            ended,
            took,
            data,
            backup,
        ]);
        errors.extend(drill.error.iter().map(|error| super::tables::failing(&drill.volume, error)));
    }
    table.to_string() + &errors.concat()
}
