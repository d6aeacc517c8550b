//! Moves engines between nodes while clients stay connected, and starts and ends relays.

use super::{errors, preconditions, read_only, restricted::DOWN_AFTER_MS};
use crate::cluster::{Cluster, REPORT_MAX, Scope, name_of};
use crate::peer::Topic;
use holdfast_api::types::{ErrorBody, ErrorCode, Expect, MoveVolume, Reason, RelayVolume};
use holdfast_meta::{Command, Volume};
use holdfast_types::NodeId;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// How long a takeover waits for its node, which may be restarting.
const RESTART_MAX: Duration = Duration::from_secs(10);
/// The timeout for an engine move. The old node must first complete its in-flight requests, and
/// retries a failed handover with a backoff that starts at two seconds.
const MOVE_MAX: Duration = Duration::from_secs(20);
const VOLUME_STAYS: &str = "the volume stays where it is; see `holdfast status`";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Moves a volume's engine to another node, and waits until it serves there.
pub(super) async fn move_engine(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: MoveVolume,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let to = errors::node(cluster, Some(&wanted.node))?;
    errors::check_key(cluster, to, &volume).await?;
    require_quorum(cluster, &volume, to).await?;
    if !volume.relays.is_empty() && volume.attached.is_some_and(|it| it.node != to) {
        let change = format!("the move of volume {}, which it relays", volume.name);
        Box::pin(require_working_stores(cluster, volume.relays.iter().copied().collect(), change))
            .await?;
    }
    let command = Command::MoveEngine { volume: volume.id, to };
    preconditions::propose(cluster, &volume, expect, command).await?;
    let began = Instant::now();
    loop {
        // Both facts come from one version, because the handover changes them together.
        let catalogue = cluster.catalogue();
        let attached = catalogue.volume(volume.id).and_then(|now| now.attached);
        let has_arrived = attached.is_some_and(|attached| attached.node == to);
        if has_arrived
            && let Ok(report) = cluster.volume_report(to, volume.id).await
            && report.engine(volume.id.first_stripe()).is_some_and(|engine| engine.serving)
        {
            return Ok(());
        }
        let is_moving = catalogue.moves_to(volume.id) == Some(to);
        if !has_arrived && !is_moving {
            let message = match catalogue.moves_to(volume.id).or(attached.map(|it| it.node)) {
                Some(other) => format!(
                    "a later request or a failover has chosen node {} for the engine instead of {}",
                    name_of(cluster, other),
                    wanted.node
                ),
                None => "the volume was detached meanwhile".to_owned(),
            };
            let overtaken = ErrorBody::new(ErrorCode::Conflict, message, "see `holdfast events`");
            return Err(overtaken.because(Reason::Overtaken));
        }
        if began.elapsed() >= MOVE_MAX {
            let at = attached.map_or_else(String::new, |at| name_of(cluster, at.node));
            let message = match has_arrived {
                true => format!("the engine of {name} is on {at} but is not serving yet"),
                false => format!("the engine of {name} is still on {at}"),
            };
            let remedy = "the engine moves once both nodes are reachable and its in-flight requests have \
                 completed; see `holdfast events`";
            let ends: Vec<NodeId> = vec![to, attached.map_or(to, |at| at.node)];
            let remedy = match cluster.lagging_among(ends).await.pop_first() {
                Some(node) => format!(
                    "the metadata store of {} hangs or lags; see `holdfast explain`",
                    name_of(cluster, node)
                ),
                None => remedy.to_owned(),
            };
            return Err(ErrorBody::new(ErrorCode::Timeout, message, remedy));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A relay finds its engine, and an engine admits a relay, through their own catalogues. A change that
/// one of `nodes` cannot apply would therefore strand clients.
async fn require_working_stores(
    cluster: &Cluster,
    nodes: Vec<NodeId>,
    change: String,
) -> Result<(), ErrorBody> {
    let states = cluster.states(&Scope::disks(nodes.clone()), &[Topic::Faults]).await;
    let unfit = nodes.into_iter().find_map(|it| Some((name_of(cluster, it), states.unfit(it)?)));
    let Some((node, fault)) = unfit else { return Ok(()) };
    let message = format!(
        "node {node} would not learn of {change}, because its metadata store hangs or is full \
         ({fault})"
    );
    Err(ErrorBody::new(
        ErrorCode::Unavailable,
        message,
        "repair its data directory; see `holdfast status`",
    ))
}

async fn require_quorum(cluster: &Cluster, volume: &Volume, to: NodeId) -> Result<(), ErrorBody> {
    if !cluster.move_loses_quorum(volume.id, to).await {
        return Ok(());
    }
    let hosts: BTreeSet<_> = volume.voters().map(|it| name_of(cluster, it.node)).collect();
    let message = format!(
        "node {} cannot reach a majority of the replicas of {}, which are on {}",
        name_of(cluster, to),
        volume.name,
        Vec::from_iter(hosts).join(", ")
    );
    let remedy = "repair the network, or choose another node; see `holdfast status`";
    Err(ErrorBody::new(ErrorCode::Conflict, message, remedy))
}

/// Refuses to take a volume from an engine that serves it for a node that could not. Any node may
/// take a volume that is not being served.
pub(super) async fn check_takeover(
    cluster: &Cluster,
    volume: &Volume,
    (user, engine): (NodeId, NodeId),
) -> Result<(), ErrorBody> {
    let Some(from) = volume.attached.map(|it| it.node) else { return Ok(()) };
    let checks = async {
        if user != engine && !volume.restricted_users.contains(&user) {
            require_present(cluster, user).await?;
        }
        if from != engine {
            require_answer(cluster, engine).await?;
            require_quorum(cluster, volume, engine).await?;
        }
        let change = format!("the attachment of volume {}", volume.name);
        Box::pin(require_working_stores(cluster, vec![engine], change)).await
    };
    let Err(refusal) = Box::pin(checks).await else { return Ok(()) };
    let scope = volume
        .stripes()
        .fold(Scope::default(), |scope, it| scope.with_stripe(&cluster.catalogue(), it));
    let is_served = cluster.reports(&scope).await.get(&from).is_some_and(|report| {
        volume.stripes().all(|it| report.engine(it.id).is_some_and(|it| it.serving))
    });
    if is_served { Err(refusal) } else { Ok(()) }
}

/// Nobody can query a restricted node, so the leader says when it has last heard from it.
async fn require_present(cluster: &Cluster, restricted: NodeId) -> Result<(), ErrorBody> {
    let deadline = super::volumes::PollDeadline::of(RESTART_MAX);
    let is_down = |it: &holdfast_meta::Presence| it.silent_ms >= DOWN_AFTER_MS;
    while cluster.meta.presence(REPORT_MAX).await.get(&restricted).is_some_and(is_down) {
        if !deadline.wait_for_next_poll().await {
            let node = name_of(cluster, restricted);
            let message = format!("node {node} is down, or cannot reach the cluster");
            return Err(ErrorBody::new(ErrorCode::Unavailable, message, VOLUME_STAYS));
        }
    }
    Ok(())
}

async fn require_answer(cluster: &Cluster, engine: NodeId) -> Result<(), ErrorBody> {
    let deadline = super::volumes::PollDeadline::of(RESTART_MAX);
    while let Err(cause) = cluster.summary(engine).await {
        if !deadline.wait_for_next_poll().await {
            let message = format!("node {} does not answer: {cause}", name_of(cluster, engine));
            return Err(ErrorBody::new(ErrorCode::Unavailable, message, VOLUME_STAYS));
        }
    }
    Ok(())
}

/// Refuses a further node for an attached volume if it or the engine's node would not admit its clients.
pub(super) async fn check_new_user(
    cluster: &Cluster,
    volume: &Volume,
    node: NodeId,
) -> Result<(), ErrorBody> {
    let is_known =
        volume.serving_nodes().any(|it| it == node) || volume.restricted_users.contains(&node);
    let Some(engine) = volume.attached.map(|it| it.node).filter(|_| !is_known) else {
        return Ok(());
    };
    let change = format!("a further node for volume {}", volume.name);
    let nodes = [engine, node].into_iter().filter(|it| !cluster.catalogue().is_restricted(*it));
    Box::pin(require_working_stores(cluster, nodes.collect(), change)).await
}

/// Starts or ends a relay. Returns a notice if there was none to end.
pub(super) async fn relay(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    wanted: RelayVolume,
) -> Result<Option<String>, ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let node = errors::node(cluster, Some(&wanted.node))?;
    if !wanted.relays && volume.readers.contains(&node) {
        preconditions::compare(cluster, &volume, expect)?;
        return read_only::end(cluster, &volume, node).await.map(|()| None);
    }
    if wanted.relays {
        check_new_user(cluster, &volume, node).await?;
    }
    set_relay(cluster, &volume, expect, node, wanted.relays).await?;
    let had_none = !wanted.relays && volume.serving_nodes().all(|at| at != node);
    Ok(had_none.then(|| format!("node {} was not relaying volume {name}", wanted.node)))
}

pub(super) async fn set_relay(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    node: NodeId,
    relays: bool,
) -> Result<(), ErrorBody> {
    let command = Command::Relay { volume: volume.id, node, relays };
    preconditions::propose(cluster, volume, expect, command).await.map(drop)
}
