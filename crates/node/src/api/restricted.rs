//! Places the engines of restricted nodes, and carries out their authorized requests (ADR 0115).

use super::nodes::plan::{self, NameHolder, Refusal};
use crate::context::NodeContext;
use holdfast_api::{
    AuditEvent,
    types::{ApiResult, ChangeLabels, ErrorBody, ErrorCode, Expect, VolumePatch},
};
use holdfast_cluster::{
    Cluster, REPORT_MAX,
    api::errors,
    peer::restricted::{Contacts, Directory, Engine, Leader, Reply, Request},
    security::restricted::Permit,
};
use holdfast_health::view::{ClusterView, stale_reason};
use holdfast_meta::{Catalogue, Command, ComputeChange, Node, Volume};
use holdfast_trust::{Fingerprint, RestrictedCertificate, SigningRequest, now_s};
use holdfast_types::NodeId;
use holdfast_volumes::settings;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// Carries out a request. It takes the node and the volume from `permit`, so a request cannot reach
/// more than its rule has checked.
pub(crate) async fn answer(
    context: &NodeContext,
    catalogue: &Arc<Catalogue>,
    (key, from): (Fingerprint, SocketAddr),
    request: Request,
    permit: Permit<'_>,
) -> ApiResult<Reply> {
    let cluster = &context.cluster;
    let event = |who: String, what: String| AuditEvent { who, from: from.to_string(), what };
    match (request, permit) {
        (Request::Join { name, token }, Permit::Token(grant)) => {
            Box::pin(check_vacant(cluster, &name, (key, from))).await?;
            let event = event(format!("token {grant}"), format!("join as restricted node {name}"));
            let (id, token) = (NodeId::random(), token.fingerprint());
            let join = ComputeChange::Restrict { id, name, key, token };
            audited(context, event, errors::propose(cluster, Command::Compute(join))).await
        }
        (Request::Renew(request), Permit::Member(node)) => {
            let certificate = certify(context, catalogue, node.id, &request)?;
            let to = certificate.key;
            if to != key {
                let event =
                    event(format!("node {}", node.name), format!("renew key {key} as {to}"));
                let rekey = ComputeChange::Rekey { node: node.id, from: key, to };
                audited(context, event, errors::propose(cluster, Command::Compute(rekey))).await?;
            }
            Ok(Reply::Certificate(certificate))
        }
        (Request::Report { version, level_policy, .. }, Permit::Member(node)) => {
            cluster.meta.note_policy(node.id, level_policy);
            cluster.meta.note_presence(node.id, version);
            Ok(Reply::Directory(Box::new(directory(cluster, catalogue, node, key)?)))
        }
        (Request::Status, Permit::Member(node)) => {
            let volumes: Vec<_> = held_by(catalogue, node.id).collect();
            let status =
                ClusterView::for_restricted(&context.health, catalogue, node, &volumes).await;
            Ok(Reply::Status(Box::new(status)))
        }
        (Request::Volume { volume: name }, Permit::Holder(node, volume)) => {
            let mut status =
                ClusterView::for_restricted(&context.health, catalogue, node, &[volume]).await;
            let volume = status.volumes.pop().ok_or_else(|| errors::no_volume(&name))?;
            Ok(Reply::Volume(Box::new(volume)))
        }
        (Request::RecordReplay { attachment, .. }, Permit::Holder(node, volume)) => {
            let (expect, patch) = replay_record(catalogue, volume, attachment)?;
            let name = volume.name.as_str();
            let what = format!("record the journal replay of volume {name}");
            let event = event(format!("node {}", node.name), what);
            audited(context, event, settings::change(cluster, name, &expect, &patch)).await
        }
        (Request::Open { volume: name, .. }, Permit::Holder(_, volume)) => {
            let engine = engine(catalogue, volume).ok_or_else(|| errors::no_volume(&name))?;
            let is_here = volume.attached.is_some_and(|at| at.node == cluster.me.id);
            Ok(if is_here { Reply::Opened(engine) } else { Reply::Elsewhere(engine) })
        }
        _ => Err(ErrorBody::new(ErrorCode::Internal, "the request does not match its rule", "")),
    }
}

/// Refuses to replace a running node, because two machines with one token would take turns at writing
/// to its volumes.
async fn check_vacant(
    cluster: &Cluster,
    name: &str,
    (key, from): (Fingerprint, SocketAddr),
) -> ApiResult<()> {
    // A catalogue that is behind may list the token, but not the node that has joined with it.
    errors::catch_up(cluster).await?;
    let catalogue = cluster.catalogue();
    let holder = catalogue.node_by_name(name).filter(|it| it.restricted_key != Some(key));
    let Some(holder) = holder else { return Ok(()) };
    let state = if holder.is_restricted() {
        let presence = cluster.meta.presence(REPORT_MAX).await;
        NameHolder::Restricted { silent_ms: presence.get(&holder.id).map(|it| it.silent_ms) }
    } else if holder.is_compute {
        NameHolder::Compute { answers: cluster.summary_by_any_path(holder.id).await.is_ok() }
    } else {
        NameHolder::Storage
    };
    let vacant = plan::check_vacant(name, state);
    if let Err(Refusal::NameInUse(_, NameHolder::Restricted { silent_ms: Some(ms) })) = vacant {
        cluster.restricted_processes.refuse_join(holder.id, (key, from), Duration::from_millis(ms));
    }
    vacant.map_err(Refusal::into_error)
}

/// Signs a restricted node's new key.
fn certify(
    context: &NodeContext,
    catalogue: &Catalogue,
    node: NodeId,
    request: &SigningRequest,
) -> ApiResult<RestrictedCertificate> {
    let signed = context.security.gate.key_store().certify_restricted(node, request, now_s());
    let certificate = signed.map_err(|it| ErrorBody::new(ErrorCode::Invalid, it.0, ""))?;
    if catalogue.trust_store().authority().is_none_or(|it| it.key != certificate.authority) {
        let message = "the storage node is finishing a key rotation";
        return Err(ErrorBody::new(ErrorCode::Unavailable, message, "try again"));
    }
    Ok(certificate)
}

/// Plans the change of labels which records that a volume's journal was replayed.
fn replay_record(
    catalogue: &Catalogue,
    volume: &Volume,
    attachment: u64,
) -> ApiResult<(Expect, VolumePatch)> {
    if attachment != catalogue.attachment_no(volume.id).get() {
        return Err(ErrorBody::new(ErrorCode::Conflict, "the attachment has changed", ""));
    }
    let id = volume.shown_id();
    let labels = ChangeLabels::journal_replayed(&id, attachment).labels;
    let expect = Expect { if_id: Some(id), if_attachment: Some(attachment), ..Expect::default() };
    Ok((expect, VolumePatch { labels, ..VolumePatch::default() }))
}

async fn audited<T>(
    context: &NodeContext,
    event: AuditEvent,
    change: impl Future<Output = ApiResult<T>>,
) -> ApiResult<Reply> {
    let mut entry = context.security.audit.begun(event).await;
    let outcome = change.await.map(drop);
    entry.outcome = match &outcome {
        Ok(()) => "done".to_owned(),
        Err(error) => format!("failed: {}", error.message),
    };
    context.security.audit.ended(entry).await;
    outcome.map(|()| Reply::Done)
}

fn held_by(catalogue: &Catalogue, node: NodeId) -> impl Iterator<Item = &Volume> {
    catalogue.volumes_on(node).filter(move |it| catalogue.attachment_of(it, node).is_some())
}

fn engine(catalogue: &Catalogue, volume: &Volume) -> Option<Engine> {
    let address = catalogue.node(volume.attached?.node)?.peer.clone();
    Some(Engine { address, epoch: volume.epoch.get() })
}

/// The leader to which restricted nodes report.
pub(crate) fn leader(cluster: &Cluster) -> Option<NodeId> {
    let meta = cluster.meta.status();
    meta.leader.filter(|_| stale_reason(&meta).is_none())
}

fn directory(
    cluster: &Cluster,
    catalogue: &Catalogue,
    node: &Node,
    key: Fingerprint,
) -> ApiResult<Directory> {
    let (leader, trust_store) = (leader(cluster), catalogue.trust_store());
    Ok(Directory {
        node: node.id,
        name: node.name.clone(),
        key,
        contacts: Contacts {
            authority: trust_store.authority().ok_or_else(super::auth::not_secure)?.key,
            generation: trust_store.generation(),
            addresses: catalogue.storage_nodes().map(|it| it.peer.clone()).collect(),
        },
        leader: match leader.and_then(|id| catalogue.node(id)) {
            Some(leader) if leader.id == cluster.me.id => Leader::Here,
            Some(leader) => Leader::At(leader.peer.clone()),
            None => Leader::Unknown,
        },
        engines: held_by(catalogue, node.id)
            .filter_map(|it| Some((it.name.to_string(), engine(catalogue, it)?)))
            .collect(),
    })
}
