//! Attaches and detaches volumes: proposes the change, then waits for it to take effect.

mod plan;
pub(crate) mod read_only;
mod refusal;

use crate::moves;
use holdfast_api::types::{ApiResult, AttachVolume, ErrorBody, ErrorCode, Expect};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX, REPORT_MAX, Scope,
    api::{errors, preconditions},
    name_of,
    peer::PeerQuery,
    runner::Retry,
};
use holdfast_meta::{Catalogue, Command, CommandOutcome, FeatureLevel, Volume};
use holdfast_types::NodeId;
use plan::{Progress, Wanted};
use refusal::Refusal;
use std::{collections::BTreeSet, ops::ControlFlow, time::Duration};

/// The timeout for an attach. It allows for an old lease to expire, a recovery and one retry.
const ATTACH_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const JOINING_POLL: Duration = Duration::from_millis(5);
/// A node reports within this time that its metadata store hangs.
const STALL_REPORT_MAX: Duration = Duration::from_secs(11);
/// The timeout for an engine to complete its in-flight requests and stop.
const DETACH_MAX: Duration = Duration::from_secs(20);

/// Proposes an attachment without waiting for the volume to be served. Returns the chosen node and
/// the updated volume, whose epoch is a lower bound for that of the new engine.
pub async fn propose(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    attach: &AttachVolume,
) -> ApiResult<(NodeId, Volume)> {
    let wanted = resolve(cluster, volume, attach).await?;
    // Below level 2, attachments have no numbers, and commands have no preconditions.
    let has_conditions = !Expect { if_id: None, ..expect.clone() }.is_empty();
    let is_numbered =
        has_conditions || cluster.meta.require_level(FeatureLevel::V2, PROPOSE_MAX).await.is_ok();
    let command = plan::exclusive(&cluster.catalogue(), volume, wanted, is_numbered)?;
    if !plan::is_repetition(&cluster.catalogue(), volume, &command) {
        Box::pin(moves::check_takeover(cluster, volume, (wanted.user, wanted.engine))).await?;
    }
    Ok((wanted.user, changed(cluster, volume, expect, command).await?))
}

async fn resolve(cluster: &Cluster, volume: &Volume, attach: &AttachVolume) -> ApiResult<Wanted> {
    let user = errors::node(cluster, attach.node.as_deref())?;
    let engine = engine_node(cluster, volume, user).await?;
    Ok(Wanted { user, engine, read_only: attach.read_only })
}

/// Proposes a change other than a deletion, and returns the updated volume.
async fn changed(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    change: Command,
) -> ApiResult<Volume> {
    match preconditions::propose(cluster, volume, expect, change.clone()).await? {
        CommandOutcome::Volume(changed) => {
            Ok(Volume { stripes: volume.stripes.clone(), ..changed.into() })
        }
        other => {
            let message = format!("the metadata group answered {change:?} with {other:?}");
            let remedy = "check that all nodes run the same release";
            Err(ErrorBody::new(ErrorCode::Internal, message, remedy))
        }
    }
}

/// Attaches a volume; returns when it is served.
pub async fn attach(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    attach: AttachVolume,
) -> ApiResult<Option<String>> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    if attach.read_only {
        let node = errors::node(cluster, attach.node.as_deref())?;
        if let ControlFlow::Break(notice) =
            read_only::attach(cluster, &volume, expect, node).await?
        {
            return Ok(notice);
        }
    }
    let (node, attached) = propose(cluster, &volume, expect, &attach).await?;
    served(cluster, &attached, node, attach.read_only).await.map(|()| None)
}

/// Adds a node to a volume's shared attachment, and waits until the volume is served.
pub async fn attach_shared(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    with: AttachVolume,
) -> ApiResult<()> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let wanted = resolve(cluster, &volume, &with).await?;
    let command = plan::shared(&cluster.catalogue(), &volume, wanted)?;
    moves::check_new_user(cluster, &volume, wanted.user).await?;
    let shared = changed(cluster, &volume, expect, command).await?;
    if let Some(engine) = volume.attached.map(|it| it.node)
        && !volume.serving_nodes().chain(volume.remote_users()).any(|it| it == wanted.user)
    {
        Box::pin(await_catalogue(cluster, engine)).await;
    }
    served(cluster, &shared, wanted.user, wanted.read_only).await
}

/// Waits until `node` has applied the committed changes, or has had the time to report that it cannot.
async fn await_catalogue(cluster: &Cluster, node: NodeId) {
    let is_current =
        || async move { cluster.lagging_among(vec![node]).await.is_empty().then_some(()) };
    Retry::every(POLL_INTERVAL).within(STALL_REPORT_MAX).until(is_current).await;
}

/// Releases a node's attachment without contacting that node, which the next engine fences anyway.
/// If other nodes still use the volume, this waits until the engine has left the released node.
pub async fn release(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    node: &str,
) -> ApiResult<Option<String>> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let node = errors::node(cluster, Some(node))?;
    let before = cluster.catalogue();
    if volume.readers.contains(&node) {
        preconditions::compare(cluster, &volume, expect)?;
        return read_only::end(cluster, &volume, node).await.map(|()| None);
    }
    changed(cluster, &volume, expect, Command::Release { volume: volume.id, node }).await?;
    if let Some(at) = volume.attached.filter(|_| before.is_restricted(node)) {
        // The engine's node closes the connections. If this query fails, it does so later.
        let _ = cluster.query(at.node, PeerQuery::CatchUp, REPORT_MAX).await;
    }
    let has_left = || async { plan::has_left(&cluster.catalogue(), volume.id, node).then_some(()) };
    let left = Retry::every(POLL_INTERVAL).within(DETACH_MAX).until(has_left).await;
    let (had_none, node) = (!before.users(&volume).contains_key(&node), name_of(cluster, node));
    left.ok_or_else(|| Refusal::EngineStays { volume: name.to_owned(), node: node.clone() })?;
    Ok(had_none.then(|| format!("volume {name} was not attached to {node}")))
}

/// Waits until a volume that was just attached to `node` is served.
async fn served(
    cluster: &Cluster,
    volume: &Volume,
    node: NodeId,
    read_only: bool,
) -> ApiResult<()> {
    let mut cause = "its node has not started attaching it yet".to_owned();
    let mut waiting = Retry::every(POLL_INTERVAL).within(ATTACH_MAX).pausing_first();
    let mut joining = None;
    loop {
        // During the wait, the engine may move, or another request may change the attachment.
        let catalogue = cluster.catalogue();
        let engine = plan::engine_of(&catalogue, volume.id, node)?;
        let (access, node) = ((node, read_only), name_of(cluster, engine));
        let progress = match cluster.volume_report(engine, volume.id).await {
            Ok(report) => plan::progress(&catalogue, volume, access, &report),
            Err(error) => Progress::Waiting(Some(format!("node {node} does not answer: {error}"))),
        };
        match progress {
            Progress::Served => return Ok(()),
            Progress::Joining(limit) => {
                let begin = || Retry::every(JOINING_POLL).within(limit).pausing_first();
                if !joining.get_or_insert_with(begin).next().await {
                    return Ok(());
                }
            }
            Progress::Waiting(newer) => {
                cause = newer.unwrap_or(cause);
                if !waiting.next().await {
                    let volume = volume.name.clone();
                    return Err(Refusal::NotServed { volume, node, cause }.into());
                }
            }
        }
    }
}

/// Detaches a volume and waits for its engine to stop. Returns a notice if the stop is not
/// confirmed in time.
pub async fn detach(cluster: &Cluster, name: &str, expect: &Expect) -> ApiResult<Option<String>> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let detach = Command::Detach { volume: volume.id };
    let (now, epoch) = match preconditions::propose(cluster, &volume, expect, detach).await? {
        CommandOutcome::Volume(now) => (now.attached, now.epoch),
        _ => (None, volume.epoch),
    };
    if let Some(now) = now {
        let node = name_of(cluster, now.node);
        let number = expect.if_attachment.unwrap_or_default();
        return Ok(Some(format!(
            "attachment {number} is over already; a later attachment holds the volume on node {node}"
        )));
    }
    let Some(attached) = volume.attached else {
        return Ok(Some(format!("volume {name} was not attached")));
    };
    let has_stopped = || async {
        let report = cluster.volume_report(attached.node, volume.id).await.ok()?;
        plan::has_stopped(&report, volume.id, epoch).then_some(())
    };
    let stopped = Retry::every(POLL_INTERVAL).within(DETACH_MAX).until(has_stopped).await;
    Ok(stopped.is_none().then(|| {
        format!(
            "node {} has not confirmed that it stopped serving {name}; if it is partitioned or its \
             metadata store hangs, it may keep serving until it learns of the detach or the volume \
             is attached elsewhere",
            name_of(cluster, attached.node)
        )
    }))
}

/// Chooses the node that runs the engine when a volume is attached to `user`, and checks that it has
/// the volume's key. Only a restricted node does not run the engine itself.
pub async fn engine_node(cluster: &Cluster, volume: &Volume, user: NodeId) -> ApiResult<NodeId> {
    let catalogue = cluster.catalogue();
    let nodes = match catalogue.is_restricted(user) {
        true => Box::pin(ranked_hosts(cluster, &catalogue, volume)).await,
        false => vec![user],
    };
    let mut failure = Refusal::NoHost(volume.name.clone()).into();
    for node in nodes {
        match errors::check_key(cluster, node, volume).await {
            Ok(()) => return Ok(node),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// The nodes with a voter of `volume` that answer, the best host for its engine first.
async fn ranked_hosts(cluster: &Cluster, catalogue: &Catalogue, volume: &Volume) -> Vec<NodeId> {
    let hosts: BTreeSet<NodeId> = volume.voters().map(|copy| copy.node).collect();
    let answers = cluster.reports(&Scope::disks(hosts.clone())).await;
    let nodes: Vec<NodeId> = hosts.into_iter().filter(|it| answers.contains_key(it)).collect();
    let states = cluster.engine_hosts(nodes.clone()).await;
    plan::rank_hosts(catalogue, volume, nodes, &states)
}
