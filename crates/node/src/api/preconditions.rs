//! Conditional changes to volumes. This module resolves names to ids, and the metadata group checks
//! the precondition atomically with the change.

use super::{errors, volumes::current};
use crate::cluster::{Cluster, PROPOSE_MAX};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, Reason};
use holdfast_meta::{
    Command, CommandOutcome, FeatureLevel, Precondition, ProposeError, Volume, VolumeChange,
};
use holdfast_types::{AttachmentNo, Epoch, VolumeId};

/// Looks up a volume in the current catalogue, and checks its id against `if_id`.
pub(super) async fn volume(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
) -> Result<Volume, ErrorBody> {
    let found = current(cluster, name).await;
    let Some(id) = &expect.if_id else { return found };
    match found {
        Ok(volume) if shown_id(&volume) != *id => {
            let message = format!("there is no volume {name} with the id {id}");
            let remedy = "the name now belongs to a different volume; see `holdfast volume show`";
            Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoVolume))
        }
        found => found,
    }
}

/// The id that the API reports. A snapshot view uses its snapshot's id, which is stable across
/// views.
pub(super) fn shown_id(volume: &Volume) -> String {
    volume.view_origin().map_or_else(|| volume.id.to_string(), |origin| origin.snapshot.to_string())
}

fn expected(cluster: &Cluster, expect: &Expect) -> Result<Precondition, ErrorBody> {
    let node = expect.if_node.as_deref().map(|node| errors::node(cluster, Some(node)));
    Ok(Precondition {
        free: expect.if_free,
        node: node.transpose()?,
        attachment: expect.if_attachment.map(AttachmentNo::new),
        epoch: expect.if_epoch.map(Epoch::new),
    })
}

/// Checks the conditions against the local catalogue, for changes whose commands cannot carry them.
pub(super) fn compare(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
) -> Result<(), ErrorBody> {
    let compared = cluster.catalogue().compare(volume, &expected(cluster, expect)?);
    compared.map_err(|rejected| errors::refused(cluster, ProposeError::Rejected(rejected)))
}

/// Proposes a change with the request's preconditions.
pub(super) async fn propose(
    cluster: &Cluster,
    volume: VolumeId,
    expect: &Expect,
    change: VolumeChange,
) -> Result<CommandOutcome, ErrorBody> {
    let expected = expected(cluster, expect)?;
    let plain = match expected == Precondition::default() {
        true => legacy_command(cluster, volume, change).await,
        false => None,
    };
    let command = plain.unwrap_or(Command::Change { volume, expected, change });
    cluster.propose(command).await.map_err(|error| errors::refused(cluster, error))
}

/// The command for an unconditional change, which works at every feature level.
async fn legacy_command(
    cluster: &Cluster,
    volume: VolumeId,
    change: VolumeChange,
) -> Option<Command> {
    Some(match change {
        VolumeChange::Attach { node, read_only } => {
            // Below level 2, attachments have no numbers.
            match cluster.meta.require_level(FeatureLevel::V2, PROPOSE_MAX).await {
                Ok(()) => Command::AttachNumbered { volume, node, read_only },
                Err(_) => Command::Attach { volume, node, read_only },
            }
        }
        VolumeChange::Detach => Command::Detach { volume },
        VolumeChange::Delete => Command::DeleteVolume { volume },
        VolumeChange::Resize { size_bytes } => Command::Resize { volume, size_bytes },
        VolumeChange::Share { .. }
        | VolumeChange::Release { .. }
        | VolumeChange::AddPath { .. } => return None,
    })
}
