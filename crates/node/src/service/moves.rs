//! Where a volume is served: engines that go elsewhere while clients stay, and nodes that relay.

use super::{failure, volumes};
use crate::{member::Member, node::name_of};
use holdfast_api::types::{ErrorBody, ErrorCode, MoveVolume, Reason, RelayVolume};
use holdfast_meta::Command;
use std::time::{Duration, Instant};

/// Longest wait for an engine to have gone: its node has to answer what is under way, and tries
/// again every two seconds.
const MOVE_MAX: Duration = Duration::from_secs(20);
/// Between two looks at that.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Has a volume's engine go to another node; returns when it serves there.
pub(super) async fn move_engine(
    member: &Member,
    name: &str,
    wanted: MoveVolume,
) -> Result<(), ErrorBody> {
    failure::check_abilities(member).await?;
    let volume = volumes::current(member, name).await?;
    let to = failure::node(member, Some(&wanted.node))?;
    failure::check_key(member, to, &volume).await?;
    let moved = member.propose(Command::MoveEngine { volume: volume.id, to }).await;
    moved.map_err(|error| failure::refused(member, error))?;
    let began = Instant::now();
    loop {
        let attached = member.volume(volume.id).and_then(|now| now.attached);
        let there = attached.is_some_and(|attached| attached.node == to);
        if there
            && let Ok(report) = member.report(to).await
            && report.engine(volume.id).is_some_and(|engine| engine.serving)
        {
            return Ok(());
        }
        let goes = member.catalogue().moves_to(volume.id) == Some(to);
        if !there && !goes {
            let message = "the volume was attached elsewhere or detached meanwhile";
            let overtaken = ErrorBody::new(ErrorCode::Conflict, message, "");
            return Err(overtaken.because(Reason::Overtaken));
        }
        if began.elapsed() >= MOVE_MAX {
            let at = attached.map_or_else(String::new, |at| name_of(member, at.node));
            let message = match there {
                true => format!("the engine of {name} is on {at} and does not serve yet"),
                false => format!("the engine of {name} is still on {at}"),
            };
            let remedy = "it goes when both nodes answer and its requests are answered; see \
                          `holdfast events`";
            return Err(ErrorBody::new(ErrorCode::Timeout, message, remedy));
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Has a node relay a volume, or relay it no longer.
pub(super) async fn relay(
    member: &Member,
    name: &str,
    wanted: RelayVolume,
) -> Result<(), ErrorBody> {
    failure::check_abilities(member).await?;
    let volume = volumes::current(member, name).await?;
    let node = failure::node(member, Some(&wanted.node))?;
    let command = Command::Relay { volume: volume.id, node, relays: wanted.relays };
    member.propose(command).await.map_err(|error| failure::refused(member, error))?;
    Ok(())
}
