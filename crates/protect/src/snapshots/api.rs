//! The API's operations on snapshots, groups, schedules and clones (ADR 0053).

pub mod clones;
pub mod diff;
pub mod groups;
pub mod lifecycle;
pub mod listing;
mod plan;
pub mod preview;
pub mod status;
pub mod views;

use super::create::CreateError;
use crate::refusals::{conflict, invalid};
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{Catalogue, Snapshot, Volume, VolumeName};

/// The snapshot that `text` names, as `VOLUME@NAME` or by id, and its volume.
pub(crate) fn find(catalogue: &Catalogue, text: &str) -> Result<(Snapshot, Volume), ErrorBody> {
    let snapshot = match text.parse() {
        Ok(id) => catalogue.snapshot(id).filter(|it| it.is_listed()),
        Err(_) => {
            VolumeName::parse_with_snapshot(text).and_then(|name| catalogue.snapshot_by_name(&name))
        }
    };
    let found = snapshot.and_then(|it| Some((it.clone(), catalogue.volume(it.volume)?.clone())));
    found.ok_or_else(|| {
        not_found("snapshot", text, "name it as VOLUME@SNAPSHOT; see `holdfast snapshot list`")
    })
}

/// Like [`find`], in the current catalogue.
async fn current(cluster: &Cluster, text: &str) -> Result<(Snapshot, Volume), ErrorBody> {
    errors::catch_up(cluster).await?;
    find(&cluster.catalogue(), text)
}

fn not_found(kind: &str, name: &str, remedy: &str) -> ErrorBody {
    let message = format!("there is no {kind} {name}");
    ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoSnapshot)
}

pub(crate) fn failed(cluster: &Cluster, error: CreateError) -> ErrorBody {
    let message = error.to_string();
    match error {
        CreateError::Propose(error) => errors::refused(cluster, error),
        CreateError::NoSpace(_) => {
            let remedy = "delete snapshots or add disks; see `holdfast disk list`";
            conflict(message, remedy).because(Reason::NoSpace)
        }
        CreateError::Reserved(_) => conflict(message, "").because(Reason::NoSpace),
        CreateError::TooManyReplicas(_) => {
            conflict(message, "delete other volumes").because(Reason::NoPlace)
        }
        CreateError::NoHolder(_)
        | CreateError::NoQuorum(..)
        | CreateError::BelowMinimum(..)
        | CreateError::NotServing(..)
        | CreateError::Engine(..)
        | CreateError::Interrupted(_) => {
            let remedy = "nothing was changed; see `holdfast volume show`, and try again";
            ErrorBody::new(ErrorCode::Unavailable, message, remedy)
        }
    }
}
