//! Moves engines between nodes while clients stay connected, and starts and ends relays.

pub(crate) mod observe;
mod plan;

use crate::attach::read_only;
use holdfast_api::types::{ApiResult, Expect, MoveVolume, RelayVolume};
use holdfast_cluster::{
    Cluster,
    api::{errors, preconditions},
    runner::Retry,
};
use holdfast_meta::{Command, CommandOutcome, ProposeError, Volume};
use holdfast_types::NodeId;
use plan::Relay;
use std::time::Duration;

/// The timeout for an engine move. The old node must first complete its in-flight requests, and
/// retries a failed handover with a backoff that starts at two seconds.
const MOVE_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Moves a volume's engine to another node, and waits until it serves there.
pub async fn move_engine(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: MoveVolume,
) -> ApiResult<()> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let to = errors::node(cluster, Some(&wanted.node))?;
    errors::check_key(cluster, to, &volume).await?;
    let needs = plan::needs_of_move(&cluster.catalogue(), &volume, to);
    observe::check(cluster, &volume, needs).await?;
    let command = Command::MoveEngine { volume: volume.id, to };
    preconditions::propose(cluster, &volume, expect, command).await?;
    let mut retry = Retry::every(POLL_INTERVAL).within(MOVE_MAX);
    while retry.next().await {
        if plan::has_arrived(&cluster.catalogue(), volume.id, to)?
            && observe::serving_engine(cluster, to, volume.id.first_stripe()).await.is_some()
        {
            return Ok(());
        }
    }
    let delay = Box::pin(observe::delay(cluster, &volume, to)).await;
    let withdrawal = match plan::withdrawal(&cluster.catalogue(), &volume, to, &delay) {
        Some(command) => withdraw(cluster, &volume, to, command).await,
        None => Ok(()),
    };
    Err(plan::timed_out(&cluster.catalogue(), &volume, to, &delay, withdrawal.is_err()).into())
}

async fn withdraw(
    cluster: &Cluster,
    volume: &Volume,
    to: NodeId,
    withdrawal: Command,
) -> Result<(), ProposeError> {
    if let CommandOutcome::Volume(now) = cluster.propose(withdrawal).await?
        && now.attached.is_some_and(|it| it.node == to)
    {
        // The handover came first, so the withdrawal would move the engine back.
        let _ = cluster.propose(Command::MoveEngine { volume: volume.id, to }).await;
    }
    Ok(())
}

/// Refuses to take a volume from an engine that serves it for a node that could not. Any node may
/// take a volume that is not being served.
pub(crate) async fn check_takeover(
    cluster: &Cluster,
    volume: &Volume,
    (user, engine): (NodeId, NodeId),
) -> ApiResult<()> {
    let needs = plan::needs_of_takeover(volume, user, engine);
    match Box::pin(observe::check(cluster, volume, needs)).await {
        Err(refusal) if observe::is_served(cluster, volume).await => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Refuses a further node for an attached volume if it or the engine's node would not admit its clients.
pub(crate) async fn check_new_user(
    cluster: &Cluster,
    volume: &Volume,
    node: NodeId,
) -> ApiResult<()> {
    let needs = plan::needs_of_new_user(&cluster.catalogue(), volume, node);
    Ok(Box::pin(observe::check(cluster, volume, needs)).await?)
}

/// Starts or ends a relay. Returns a notice if there was none to end.
pub async fn relay(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: RelayVolume,
) -> ApiResult<Option<String>> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let node = errors::node(cluster, Some(&wanted.node))?;
    let step = plan::relay(&volume, node, wanted.relays);
    match step {
        Relay::EndReader => {
            preconditions::compare(cluster, &volume, expect)?;
            return read_only::end(cluster, &volume, node).await.map(|()| None);
        }
        Relay::Start => check_new_user(cluster, &volume, node).await?,
        Relay::End | Relay::EndNone => {}
    }
    let command = Command::Relay { volume: volume.id, node, relays: wanted.relays };
    preconditions::propose(cluster, &volume, expect, command).await?;
    let notice = || format!("node {} was not relaying volume {name}", wanted.node);
    Ok((step == Relay::EndNone).then(notice))
}
