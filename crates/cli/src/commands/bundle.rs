//! `holdfast support-bundle`. A bundle contains only API listings, which hold no secrets.

use super::cluster::write_output;
use crate::{args::ApiArgs, failure::Failure};
use holdfast_api::{GrantKind, client::ClientError, types::VolumeFilter};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::Path;

/// Records an error in place of a listing, because a broken cluster may not answer every request.
fn part(answer: Result<impl Serialize, ClientError>) -> Value {
    answer.map_or_else(|error| json!({ "missing": error.to_string() }), |answer| json!(answer))
}

pub(crate) async fn run(file: Option<&Path>, api: &ApiArgs) -> Result<(), Failure> {
    let client = api.client().await?;
    // A starting node delays each of these before it refuses them.
    let (orphans, targets, schedules, drills, transfers, tokens, clients) = tokio::join!(
        client.orphans(),
        client.backup_targets(),
        client.backup_schedules(),
        client.drills(Default::default()),
        client.transfers(VolumeFilter::default()),
        client.grants(GrantKind::Token),
        client.grants(GrantKind::Client)
    );
    let orphans = part(orphans);
    let bundle = json!({
        "version": client.version().await?,
        "status": part(client.status().await),
        "strays": orphans,
        "orphans": orphans,
        "events": part(client.events(0).await),
        "audit": part(client.audit(0).await.map(|it| it.items)),
        "backup_targets": part(targets),
        "backup_schedules": part(schedules),
        "drills": part(drills),
        "transfers": part(transfers),
        "tokens": part(tokens),
        "clients": part(clients),
    });
    write_output(file, &format!("{bundle:#}\n"))
}
