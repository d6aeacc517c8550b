//! Changes that are made only if a volume is as expected. Names become ids here; the metadata group compares, where it makes the change.

use super::{failure, volumes::current};
use crate::{abilities::all_understand, member::Member};
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, Reason};
use holdfast_meta::{Command, Expected, Outcome, ProposeError, Volume, VolumeChange};
use holdfast_types::{AttachmentNo, Epoch, VolumeId};

/// The volume that is meant, as of now.
pub(super) async fn volume(
    member: &Member,
    name: &str,
    expect: &Expect,
) -> Result<Volume, ErrorBody> {
    let found = current(member, name).await;
    let Some(id) = &expect.if_id else { return found };
    match found {
        Ok(volume) if volume.id.to_string() != *id => {
            let message = format!("there is no volume {name} with the id {id}");
            let remedy = "the name now belongs to a different volume; see `holdfast volume show`";
            Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoVolume))
        }
        found => found,
    }
}

fn expected(member: &Member, expect: &Expect) -> Result<Expected, ErrorBody> {
    let node = expect.if_node.as_deref().map(|node| failure::node(member, Some(node)));
    Ok(Expected {
        free: expect.if_free,
        node: node.transpose()?,
        attachment: expect.if_attachment.map(AttachmentNo::new),
        epoch: expect.if_epoch.map(Epoch::new),
    })
}

/// Checks the conditions against the local catalogue, for changes whose commands cannot carry them.
pub(super) fn compare(member: &Member, volume: &Volume, expect: &Expect) -> Result<(), ErrorBody> {
    let compared = member.catalogue().compare(volume, &expected(member, expect)?);
    compared.map_err(|rejected| failure::refused(member, ProposeError::Rejected(rejected)))
}

/// Has the metadata group make a change.
pub(super) async fn propose(
    member: &Member,
    volume: VolumeId,
    expect: &Expect,
    change: VolumeChange,
) -> Result<Outcome, ErrorBody> {
    let expected = expected(member, expect)?;
    let plain = match expected == Expected::default() {
        true => plain(member, volume, change).await,
        false => None,
    };
    let command = match plain {
        Some(command) => command,
        None => {
            can_count(member).await.map_err(failure::old_release)?;
            Command::Change { volume, expected, change }
        }
    };
    member.propose(command).await.map_err(|error| failure::refused(member, error))
}

/// In words that earlier releases know, where there may be some.
async fn plain(member: &Member, volume: VolumeId, change: VolumeChange) -> Option<Command> {
    Some(match change {
        VolumeChange::Attach { node, read_only } => match can_count(member).await {
            Ok(()) => Command::Take { volume, node, read_only },
            Err(_) => Command::Attach { volume, node, read_only },
        },
        VolumeChange::Detach => Command::Detach { volume },
        VolumeChange::Delete => Command::DeleteVolume { volume },
        VolumeChange::Resize { size_bytes } => Command::Resize { volume, size_bytes },
        VolumeChange::Share { .. } | VolumeChange::Release { .. } => return None,
    })
}

/// Whether every node can count attachments; else which release cannot.
async fn can_count(member: &Member) -> Result<(), String> {
    // Once one was counted, they all can, and nobody is asked.
    match member.catalogue().last_attachment_no() {
        AttachmentNo::ZERO => all_understand(member.reports().await.values()),
        _ => Ok(()),
    }
}
