//! `holdfast support-bundle`. A bundle contains only API listings, which hold no secrets.

use super::cluster::write_output;
use crate::{args::ApiArgs, failure::Failure};
use holdfast_api::{GrantKind, client::ClientError, types::VolumeFilter};
use serde::Serialize;
use serde_json::{Value, json};
use std::{path::Path, process::ExitCode};

/// Records an error in place of a listing, because a broken cluster may not answer every request.
fn part(answer: Result<impl Serialize, ClientError>) -> Value {
    answer.map_or_else(|error| json!({ "missing": error.to_string() }), |answer| json!(answer))
}

pub(crate) async fn run(file: Option<&Path>, api: &ApiArgs) -> Result<ExitCode, Failure> {
    let client = api.client().await?;
    let orphans = part(client.orphans().await);
    let bundle = json!({
        "version": client.version().await?,
        "status": part(client.status().await),
        "strays": orphans,
        "orphans": orphans,
        "events": part(client.events(0).await),
        "audit": part(client.audit(0).await),
        "backup_targets": part(client.backup_targets().await),
        "backup_schedules": part(client.backup_schedules().await),
        "drills": part(client.drills(Default::default()).await),
        "transfers": part(client.transfers(VolumeFilter::default()).await),
        "tokens": part(client.grants(GrantKind::Token).await),
        "clients": part(client.grants(GrantKind::Client).await),
    });
    write_output(file, &format!("{bundle:#}\n"))
}
