//! The API's operations on backups, restores, protection and standbys (ADR 0054).

mod cost;
pub mod create;
mod lines;
pub mod promotion;
pub mod protection;
pub mod purge;
pub mod restore;
mod source;
pub mod stored;
pub mod targets;
pub mod transfers;
pub mod verify;

pub use stored::stored_volume;

use super::Backups;
use crate::refusals::{conflict, invalid};
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_backup::{Error, Target};
use holdfast_cluster::{Cluster, api::errors};
use holdfast_meta::{BackupChange, BackupRejection, BackupTarget, Rejected, TargetName};

/// An open backup target from the current catalogue.
pub struct Opened<'a> {
    backups: &'a Backups,
    cluster: &'a Cluster,
    pub name: TargetName,
    target: Target,
}

pub async fn open<'a>(backups: &'a Backups, name: &str) -> Result<Opened<'a>, ErrorBody> {
    let (cluster, name) = (&backups.cluster, errors::parse(name)?);
    errors::catch_up(cluster).await?;
    cluster.catalogue().backup_target(&name).map_err(|no| rejected(cluster, no))?;
    let target = backups.targets.open(&name).await.map_err(failed)?;
    Ok(Opened { backups, cluster, name, target })
}

impl Opened<'_> {
    /// The target's record, unless the target is read-only.
    pub fn writable(&self) -> Result<BackupTarget, ErrorBody> {
        let catalogue = self.cluster.catalogue();
        catalogue.writable_target(&self.name).cloned().map_err(|no| rejected(self.cluster, no))
    }
}

pub async fn propose(backups: &Backups, change: BackupChange) -> Result<(), ErrorBody> {
    backups.propose(change).await.map_err(|error| errors::refused(&backups.cluster, error))
}

fn rejected(cluster: &Cluster, rejection: BackupRejection) -> ErrorBody {
    errors::refused(cluster, Rejected::Backup(rejection).into())
}

/// Converts a backup error into an API error. It adds no remedy, because the text includes one.
pub fn failed(error: Error) -> ErrorBody {
    let (code, reason) = match error {
        Error::Unreachable(..) | Error::Unreadable(..) | Error::Volume(_) | Error::Superseded => {
            (ErrorCode::Unavailable, Reason::Other)
        }
        Error::NotRestorable(_) => (ErrorCode::NotFound, Reason::NoBackup),
        Error::NameTaken(_) => (ErrorCode::Conflict, Reason::Exists),
        _ => (ErrorCode::Conflict, Reason::Other),
    };
    ErrorBody::new(code, error.to_string(), "").because(reason)
}
