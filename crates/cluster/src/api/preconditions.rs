//! Conditional changes to volumes. This module resolves names to ids, and the metadata group checks
//! the precondition atomically with the change.

use super::errors;
use crate::member::Cluster;
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, Reason};
use holdfast_meta::{
    Access, Catalogue, Command, CommandOutcome, FeatureLevel, Precondition, ProposeError, Volume,
};
use holdfast_types::{AttachmentNo, Epoch, VolumeId};

/// Looks up a volume in the current catalogue, and checks its id against `if_id`.
pub async fn volume(cluster: &Cluster, name: &str, expect: &Expect) -> Result<Volume, ErrorBody> {
    errors::catch_up(cluster).await?;
    let found = errors::volume(cluster, name)?;
    check_id(&found, expect)?;
    Ok(found)
}

/// Like [`volume`], and also checks the other conditions. This is for operations of several steps,
/// which cannot check them atomically with the change.
pub async fn require(cluster: &Cluster, name: &str, expect: &Expect) -> Result<Volume, ErrorBody> {
    let found = volume(cluster, name, expect).await?;
    compare(cluster, &found, expect)?;
    Ok(found)
}

/// Checks all conditions against the local catalogue.
pub fn check(cluster: &Cluster, volume: &Volume, expect: &Expect) -> Result<(), ErrorBody> {
    check_id(volume, expect)?;
    compare(cluster, volume, expect)
}

pub fn check_id(volume: &Volume, expect: &Expect) -> Result<(), ErrorBody> {
    match &expect.if_id {
        Some(id) if volume.shown_id() != *id => {
            let message = format!("there is no volume {} with the id {id}", volume.name);
            let remedy = "the name now belongs to a different volume; see `holdfast volume show`";
            Err(ErrorBody::new(ErrorCode::NotFound, message, remedy).because(Reason::NoVolume))
        }
        _ => Ok(()),
    }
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

/// Checks the conditions other than `if_id` against the local catalogue.
pub fn compare(cluster: &Cluster, volume: &Volume, expect: &Expect) -> Result<(), ErrorBody> {
    let compared = cluster.catalogue().compare(volume, &expected(cluster, expect)?);
    compared.map_err(|rejected| errors::refused(cluster, ProposeError::Rejected(rejected)))
}

/// Fails if the local catalogue would refuse `command`. An operation checks this before a step that can
/// make the trash give way.
pub fn rehearse(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    command: &Command,
) -> Result<(), ErrorBody> {
    compare(cluster, volume, expect)?;
    let applied = Catalogue::clone(&cluster.catalogue()).apply(command);
    applied.map(drop).map_err(|rejected| errors::refused(cluster, rejected.into()))
}

/// Proposes a command that changes `volume`, with the request's preconditions.
pub async fn propose(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    command: Command,
) -> Result<CommandOutcome, ErrorBody> {
    let expected = expected(cluster, expect)?;
    let (command, is_checked_here) =
        plan(command, volume.id, expected, cluster.meta.feature_level());
    if is_checked_here {
        compare(cluster, volume, expect)?;
    }
    errors::propose(cluster, command).await
}

/// The form of `command` that a cluster at `level` gets, and whether this node must check the conditions.
fn plan(
    command: Command,
    volume: VolumeId,
    expected: Precondition,
    level: FeatureLevel,
) -> (Command, bool) {
    let conditional = command.clone().only_if(volume, expected);
    let needed = conditional.minimum_level();
    // Only the conditional form of a share is idempotent, because each share takes a new number.
    let is_share =
        matches!(command, Command::Attach { access: Access::Restricted { shared: true, .. }, .. });
    let is_plain = expected == Precondition::default() && !is_share;
    if is_plain && command.minimum_level() <= needed {
        (command, false)
    } else if needed >= FeatureLevel::V7 && level < FeatureLevel::V7 {
        // Older nodes cannot apply a condition to this command, so only this node checks it.
        (command, true)
    } else {
        (conditional, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_meta::SnapshotChange;

    #[test]
    fn only_this_node_checks_a_condition_that_older_nodes_cannot_apply() {
        let volume = VolumeId::from_u128(1);
        let command = Command::Snapshot(SnapshotChange::RequestCheck(volume));
        for (free, level, is_conditional, is_checked_here) in [
            (false, FeatureLevel::V6, false, false),
            (false, FeatureLevel::V7, false, false),
            (true, FeatureLevel::V6, false, true),
            (true, FeatureLevel::V7, true, false),
        ] {
            let expected = Precondition { free, ..Precondition::default() };
            let (sent, here) = plan(command.clone(), volume, expected, level);
            assert_eq!(
                (matches!(sent, Command::If { .. }), here),
                (is_conditional, is_checked_here)
            );
        }
    }
}
