//! Attaches and detaches volumes: proposes the change, then waits for it to take effect.

use super::{
    errors, preconditions,
    read_only::{self, ReadOnlyOutcome},
    restricted,
    volumes::PollDeadline,
};
use crate::{
    cluster::{Cluster, PROPOSE_MAX, REPORT_MAX, name_of},
    peer::{NodeReport, PeerQuery},
};
use holdfast_api::types::{AttachVolume, ErrorBody, ErrorCode, Expect, Reason, ReplicaState};
use holdfast_engine::{runtime::INBOUND_MAX, shard::ATTACHED_VOLUMES_MAX};
use holdfast_meta::{Access, Catalogue, Command, CommandOutcome, FeatureLevel, StripeRef, Volume};
use holdfast_types::NodeId;
use std::time::{Duration, Instant};

/// The timeout for an attach. It allows for an old lease to expire, a recovery and one retry.
const ATTACH_MAX: Duration = Duration::from_secs(60);
/// How long an attach that is served waits for its last replicas, and how often it looks. A volume's
/// first engine has no data to copy, and no client that waits for a failover, so it gets longer.
const JOINING_MAX: Duration = Duration::from_millis(250);
const FIRST_JOINING_MAX: Duration = Duration::from_secs(3);
const JOINING_POLL: Duration = Duration::from_millis(5);
/// The timeout for an engine to complete its in-flight requests and stop.
const DETACH_MAX: Duration = Duration::from_secs(20);

/// Proposes an attachment without waiting for the volume to be served. Returns the chosen node and
/// the updated volume, whose epoch is a lower bound for that of the new engine.
pub(crate) async fn propose(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    attach: &AttachVolume,
) -> Result<(NodeId, Volume), ErrorBody> {
    let node = errors::node(cluster, attach.node.as_deref())?;
    let engine = restricted::engine_node(cluster, volume, node).await?;
    check_engine_limit(&cluster.catalogue(), volume, engine)?;
    let read_only = attach.read_only;
    // Below level 2, attachments have no numbers, and commands have no preconditions.
    let has_conditions = !Expect { if_id: None, ..expect.clone() }.is_empty();
    let is_numbered =
        has_conditions || cluster.meta.require_level(FeatureLevel::V2, PROPOSE_MAX).await.is_ok();
    let access = match is_numbered {
        _ if engine != node => Access::Restricted { engine, shared: false, read_only },
        true => Access::Exclusive { read_only },
        false => Access::Unnumbered { read_only },
    };
    let change = Command::Attach { volume: volume.id, node, access };
    if !is_repetition(&cluster.catalogue(), volume, &change) {
        Box::pin(super::moves::check_takeover(cluster, volume, (node, engine))).await?;
    }
    Ok((node, changed(cluster, volume, expect, change).await?))
}

/// Whether `attach` would leave the volume as it is, so that no node has to learn of it.
fn is_repetition(catalogue: &Catalogue, volume: &Volume, attach: &Command) -> bool {
    let mut after = catalogue.clone();
    after.apply(attach).is_ok() && after.volume(volume.id) == Some(volume)
}

/// Refuses an engine that the node's shard would refuse, which the caller would otherwise learn only
/// after [`ATTACH_MAX`].
fn check_engine_limit(
    catalogue: &Catalogue,
    volume: &Volume,
    node: NodeId,
) -> Result<(), ErrorBody> {
    if catalogue.stripe_engine_count(node) + volume.id.stripes().len() <= ATTACHED_VOLUMES_MAX
        || catalogue.engine_node(volume) == Some(node)
    {
        return check_stream_limit(catalogue, volume, node, INBOUND_MAX);
    }
    let message =
        format!("the node has reached its limit of {ATTACHED_VOLUMES_MAX} attached volumes");
    let remedy = "attach the volume to another node, or detach another volume first";
    Err(ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::NoPlace))
}

/// Refuses to attach a detached volume to `node` if one of its replicas is on another node that
/// already receives `limit` replication streams. An attached volume may always move.
fn check_stream_limit(
    catalogue: &Catalogue,
    volume: &Volume,
    node: NodeId,
    limit: usize,
) -> Result<(), ErrorBody> {
    let is_full = |host: &NodeId| {
        let disks = catalogue.parts().filter(|disk| disk.drive.node == *host);
        let replicas: usize = disks.map(|disk| catalogue.disk_totals(disk.id).volumes).sum();
        let streams = |other: &StripeRef<'_>| {
            catalogue.engine_node(other.volume).is_some_and(|engine| engine != *host)
                && other.set.all().any(|copy| copy.node == *host)
        };
        // Checking the totals first avoids a scan of the volumes on all but the largest nodes.
        let own = volume.copies().filter(|copy| copy.node == *host).count();
        replicas > limit && catalogue.stripes_on(*host).filter(streams).count() + own > limit
    };
    let mut hosts = volume.copies().map(|copy| copy.node).filter(|host| *host != node);
    let full = catalogue.engine_node(volume).is_none().then(|| hosts.find(is_full)).flatten();
    let Some(full) = full.and_then(|full| catalogue.node(full)) else { return Ok(()) };
    let message = format!(
        "node {} has a replica of the volume, and has reached its limit of {limit} replicas whose \
         engine is on another node",
        full.name
    );
    let remedy = "attach the volume to that node, or detach another volume first";
    Err(ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::NoPlace))
}

/// Proposes a change other than a deletion, and returns the updated volume.
async fn changed(
    cluster: &Cluster,
    volume: &Volume,
    expect: &Expect,
    change: Command,
) -> Result<Volume, ErrorBody> {
    match preconditions::propose(cluster, volume, expect, change.clone()).await? {
        CommandOutcome::Volume(changed) => {
            Ok(Volume { stripes: volume.stripes.clone(), ..changed.into() })
        }
        other => {
            let message = format!("the metadata group answered {change:?} with {other:?}");
            Err(ErrorBody::new(
                ErrorCode::Internal,
                message,
                "check that all nodes run the same release",
            ))
        }
    }
}

/// Attaches a volume; returns when it is served.
pub(super) async fn attach(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    attach: AttachVolume,
) -> Result<Option<String>, ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    if attach.read_only {
        let node = errors::node(cluster, attach.node.as_deref())?;
        if let ReadOnlyOutcome::Served(notice) =
            read_only::attach(cluster, &volume, expect, node).await?
        {
            return Ok(notice);
        }
    }
    let (node, attached) = propose(cluster, &volume, expect, &attach).await?;
    served(cluster, &attached, node, attach.read_only).await.map(|()| None)
}

/// Adds a node to a volume's shared attachment, and waits until the volume is served.
pub(super) async fn attach_shared(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    with: AttachVolume,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let (node, read_only) = (errors::node(cluster, with.node.as_deref())?, with.read_only);
    let engine = restricted::engine_node(cluster, &volume, node).await?;
    if volume.attached.is_none() {
        check_engine_limit(&cluster.catalogue(), &volume, engine)?;
    }
    super::moves::check_new_user(cluster, &volume, node).await?;
    let access = match engine == node {
        true => Access::Shared { read_only },
        false => Access::Restricted { engine, shared: true, read_only },
    };
    let share = Command::Attach { volume: volume.id, node, access };
    let shared = changed(cluster, &volume, expect, share).await?;
    served(cluster, &shared, node, read_only).await
}

/// Releases a node's attachment without contacting that node, which the next engine fences anyway.
/// If other nodes still use the volume, this waits until the engine has left the released node.
pub(super) async fn release(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    node: &str,
) -> Result<Option<String>, ErrorBody> {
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
    let is_leaving = || {
        let catalogue = cluster.catalogue();
        let at = catalogue.volume(volume.id).and_then(|now| now.attached);
        catalogue.moves_to(volume.id).is_some() && at.is_some_and(|at| at.node == node)
    };
    let deadline = PollDeadline::of(DETACH_MAX);
    while is_leaving() {
        if !deadline.wait_for_next_poll().await {
            let message = format!("the engine of {name} is still on {}", name_of(cluster, node));
            return Err(ErrorBody::new(ErrorCode::Timeout, message, "see `holdfast events`"));
        }
    }
    let had_none = !before.users(&volume).contains_key(&node);
    Ok(had_none.then(|| format!("volume {name} was not attached to {}", name_of(cluster, node))))
}

/// Waits until a volume that was just attached to `node` is served.
pub(super) async fn served(
    cluster: &Cluster,
    volume: &Volume,
    node: NodeId,
    read_only: bool,
) -> Result<(), ErrorBody> {
    let name = &volume.name;
    let mut last = "its node has not started attaching it yet".to_owned();
    let (deadline, mut serving_since) = (PollDeadline::of(ATTACH_MAX), None);
    loop {
        // During the wait, the engine may move, or another request may change the attachment.
        let catalogue = cluster.catalogue();
        let now = catalogue.volume(volume.id);
        let at =
            now.filter(|now| catalogue.users(now).contains_key(&node)).and_then(|now| now.attached);
        let Some(at) = at else {
            let message = "the volume was attached elsewhere or detached meanwhile";
            let overtaken = ErrorBody::new(ErrorCode::Conflict, message, "");
            return Err(overtaken.because(Reason::Overtaken));
        };
        match cluster.volume_report(at.node, volume.id).await {
            Err(error) => {
                last = format!("node {} does not answer: {error}", name_of(cluster, at.node));
            }
            Ok(report) => {
                if let Some(engine) = report.engine(volume.id.first_stripe()) {
                    // The engine of an earlier attachment may still be running.
                    let since = catalogue
                        .attachment_generation(volume.id)
                        .map(|attachment_generation| attachment_generation.since);
                    let new = engine.epoch >= volume.epoch
                        && since.is_none_or(|since| engine.epoch > since);
                    if engine.serving && new && engine.read_only == read_only {
                        // A quorum serves a moment before the last replica has joined, which would
                        // look like a rebuild in the answer.
                        let engines = volume.id.stripes().filter_map(|it| report.engine(it));
                        let is_joining = engines.flat_map(|it| &it.members).any(|it| {
                            matches!(it.state, ReplicaState::Joining | ReplicaState::CatchingUp)
                        });
                        let limit =
                            if engine.epoch.get() == 1 { FIRST_JOINING_MAX } else { JOINING_MAX };
                        if is_joining
                            && serving_since.get_or_insert_with(Instant::now).elapsed() < limit
                        {
                            tokio::time::sleep(JOINING_POLL).await;
                            continue;
                        }
                        return Ok(());
                    }
                    last = format!("its engine is {}", engine.state);
                }
                let mut waiting = report.waiting.into_iter();
                if let Some((_, reason)) = waiting.find(|(waits, _)| waits.volume() == volume.id) {
                    last = reason.to_string();
                }
            }
        }
        if !deadline.wait_for_next_poll().await {
            let node = name_of(cluster, at.node);
            return Err(ErrorBody::new(
                ErrorCode::Timeout,
                format!("volume {name} is attached to node {node} but not served yet: {last}"),
                "the node keeps retrying; see `holdfast status`",
            ));
        }
    }
}

/// Detaches a volume and waits for its engine to stop. Returns a notice if the stop is not
/// confirmed in time.
pub(super) async fn detach(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
) -> Result<Option<String>, ErrorBody> {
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
    let node = attached.node;
    let deadline = PollDeadline::of(DETACH_MAX);
    loop {
        let report = cluster.volume_report(node, volume.id).await;
        // An engine with a higher epoch belongs to a later attachment, so it is ignored.
        let runs = |report: &NodeReport| {
            volume
                .id
                .stripes()
                .filter_map(|it| report.engine(it))
                .any(|engine| engine.epoch <= epoch)
        };
        if report.as_ref().is_ok_and(|report| !runs(report)) {
            return Ok(None);
        }
        if !deadline.wait_for_next_poll().await {
            return Ok(Some(format!(
                "node {} has not confirmed that it stopped serving {name}; if it is \
                 partitioned or its metadata store hangs, it may keep serving until it learns of \
                 the detach or the volume is attached elsewhere",
                name_of(cluster, node)
            )));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::reconcile::tests::{VOLUME, copy, one_volume};
    use holdfast_meta::{Command, ReplicaMember};
    use holdfast_types::{HistoryId, ReplicaId, VolumeId};

    #[test]
    fn an_attach_is_refused_if_a_node_could_not_accept_its_stream() {
        let (mut catalogue, other) = (one_volume(), VolumeId::from_u128(2));
        let create = Command::create(holdfast_meta::NewVolume {
            id: other,
            name: "other".parse().unwrap(),
            size_bytes: 1 << 30,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(9),
            members: vec![ReplicaMember { replica: ReplicaId::from_u128(1), ..copy(2) }],
            replicas: 1,
            min_replicas: 1,
        });
        catalogue.apply(&create).unwrap();
        let check = |catalogue: &Catalogue, volume, node, limit| {
            check_stream_limit(catalogue, catalogue.volume(volume).unwrap(), copy(node).node, limit)
        };
        assert!(check(&catalogue, VOLUME, 1, 1).is_ok(), "a detached volume has no stream");
        let attach = Command::attach(other, copy(1).node);
        catalogue.apply(&attach).unwrap();
        let refused = check(&catalogue, VOLUME, 1, 1).unwrap_err();
        assert!(refused.message.starts_with("node n2 has a replica"), "{refused}");
        assert!(check(&catalogue, VOLUME, 1, 2).is_ok());
        assert!(check(&catalogue, VOLUME, 2, 1).is_ok(), "a local replica needs no stream");
        assert!(check(&catalogue, other, 3, 1).is_ok(), "an attached volume may move");
    }
}
