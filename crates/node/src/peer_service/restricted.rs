//! Serves one connection of a restricted node (ADR 0115).

use super::{NodeContext, NodePeerHandler};
use crate::api::restricted::{answer, leader};
use holdfast_api::{
    AuditEvent,
    types::{ErrorBody, ErrorCode, Reason},
};
use holdfast_cluster::{
    Cluster,
    peer::{
        restricted::{Needs, PROBE_BYTES, Process, ProcessId, Reply, Request, Standing},
        splice,
    },
    restricted_processes::Verdict,
    security::restricted::{Basis, Permit, authorize},
};
use holdfast_io::net::{ShutdownHandle, Stream};
use holdfast_link::gate::admission::{self, AdmissionRequest};
use holdfast_meta::{Catalogue, Node};
use holdfast_serving::admission::RestrictedClient;
use holdfast_trust::Fingerprint;
use holdfast_types::NodeId;
use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

/// The time for a node to read a reply, and to send its next report, which is due every second.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The timeout for reaching the far end of a tunnel. The sender waits no longer either.
const DIAL_MAX: Duration = Duration::from_secs(3);

/// Answers `message`. The connection stays open for another request only after a report.
pub(super) async fn serve(
    handler: &NodePeerHandler,
    mut stream: Stream,
    (key, from): (Fingerprint, SocketAddr),
    mut message: Vec<u8>,
) -> io::Result<()> {
    let (context, mut watched) = (&handler.context, None::<Basis>);
    let (cluster, security) = (&context.cluster, &context.security);
    let mut unlisted = Some(stream.cutter());
    loop {
        let Ok(request) = serde_json::from_slice::<Request>(&message) else {
            let cause = "the storage node does not know this request";
            let error =
                ErrorBody::new(ErrorCode::Invalid, cause, "upgrade the storage nodes first");
            return send(&mut stream, &Reply::Refused(error)).await;
        };
        if cluster.hides_replicas() {
            // A catalogue that was rolled back may list a node or an attachment that has ended.
            let error = ErrorBody::starting("is fetching the current metadata", "");
            return send(&mut stream, &Reply::Refused(error)).await;
        }
        let now_s = cluster.clock.read().reached_s();
        let has_unknown_token = matches!(request.needs(), Needs::Token(..))
            && authorize(&cluster.catalogue(), key, request.needs(), now_s).is_err();
        if has_unknown_token && let Err(error) = security.refresh_grants().await {
            let error = ErrorBody::new(ErrorCode::Unavailable, error.to_string(), "");
            return send(&mut stream, &Reply::Refused(error)).await;
        }
        let catalogue = cluster.catalogue();
        let permit = match authorize(&catalogue, key, request.needs(), now_s) {
            Ok(permit) => permit,
            Err(error) => {
                if let Some(event) = refusal_event(&catalogue, (key, from), &request, watched) {
                    security.audit.refused(event, &error.message);
                }
                return send(&mut stream, &Reply::Refused(error)).await;
            }
        };
        let basis = basis(cluster, &catalogue, &request, permit);
        if let Some(basis) = basis.filter(|it| watched != Some(*it)) {
            security.restricted.watch(cluster, basis, &stream);
            watched = Some(basis);
        }
        if let (Request::Probe, Permit::Member(node)) = (&request, permit) {
            let node = node.id;
            // The connection lasts, and must not keep an old catalogue in memory.
            drop(catalogue);
            return Box::pin(echo(context, stream, node, from)).await;
        }
        if let Err(error) = admit(cluster, &request, permit, from, &mut unlisted) {
            return send(&mut stream, &Reply::Refused(error)).await;
        }
        if let Request::Tunnel { address } = &request {
            return match check_tunnel(cluster, &catalogue, address) {
                Ok(()) => Box::pin(tunnel(stream, address)).await,
                Err(error) => send(&mut stream, &Reply::Refused(error)).await,
            };
        }
        let reply = answer(context, &catalogue, (key, from), request, permit).await;
        let reply = reply.unwrap_or_else(Reply::Refused);
        send(&mut stream, &reply).await?;
        match (reply, permit) {
            (Reply::Opened(_), Permit::Holder(node, volume)) => {
                let client = RestrictedClient { node: node.name.clone(), volume: volume.id };
                handler.acceptor.clone().serve_restricted(stream, from, client).await;
                return Ok(());
            }
            (Reply::Directory(_), _) => {}
            _ => return Ok(()),
        }
        match timeout(IDLE_MAX, admission::opening(&mut stream)).await?? {
            AdmissionRequest::Restricted(next) => message = next,
            _ => return Ok(()),
        }
    }
}

/// The audit event for an unauthorized request on a connection that has been `watched` so far.
fn refusal_event(
    catalogue: &Catalogue,
    (key, from): (Fingerprint, SocketAddr),
    request: &Request,
    watched: Option<Basis>,
) -> Option<AuditEvent> {
    // Every renewal ends a series of reports with a refusal, which is therefore not audited.
    let ends_reports = watched.is_some() && matches!(request, Request::Report { .. });
    let node = catalogue.restricted_node(key);
    let who = node.map_or_else(|| "anybody".to_owned(), |it| format!("node {}", it.name));
    let from = from.to_string();
    (!ends_reports).then(|| AuditEvent { who, from, what: format!("{request:?}") })
}

/// What must stay true in the catalogue for the connection of this request to stay open.
fn basis(
    cluster: &Cluster,
    catalogue: &Catalogue,
    request: &Request,
    permit: Permit<'_>,
) -> Option<Basis> {
    match permit {
        Permit::Token(_) => None,
        Permit::Holder(node, volume) if matches!(request, Request::Open { .. }) => {
            let is_here = volume.attached.is_some_and(|at| at.node == cluster.me.id);
            let number = catalogue.attachment_of(volume, node.id).filter(|_| is_here);
            Some(Basis::new(node, number.map(|it| (volume.id, it))))
        }
        Permit::Member(node) if matches!(request, Request::Tunnel { .. }) => {
            Some(Basis::of_tunnel(node))
        }
        Permit::Member(node) | Permit::Holder(node, _) => Some(Basis::new(node, None)),
    }
}

fn check_tunnel(cluster: &Cluster, catalogue: &Catalogue, address: &str) -> Result<(), ErrorBody> {
    let is_listed =
        catalogue.storage_nodes().any(|it| it.peer == address && it.id != cluster.me.id);
    let cause = "a tunnel can lead only to another storage node";
    is_listed.then_some(()).ok_or_else(|| ErrorBody::new(ErrorCode::Forbidden, cause, ""))
}

/// Refuses all but one of the processes that have a node's key (ADR 0124). The engine's node guards its
/// volumes. Only the leader calls a process a duplicate, so two nodes cannot each stop the other's choice.
fn admit(
    cluster: &Cluster,
    request: &Request,
    permit: Permit<'_>,
    from: SocketAddr,
    connection: &mut Option<ShutdownHandle>,
) -> Result<(), ErrorBody> {
    let leads = || leader(cluster) == Some(cluster.me.id);
    let (node, process, is_final) = match (request, permit) {
        (Request::Report { process, .. }, Permit::Member(node))
            if process.standing == Standing::Duplicate || leads() =>
        {
            (node, *process, true)
        }
        (Request::Open { process, .. }, Permit::Holder(node, volume))
            if volume.attached.is_some_and(|at| at.node == cluster.me.id) =>
        {
            (node, *process, false)
        }
        _ => return Ok(()),
    };
    let Node { id, name, .. } = node;
    let verdict = cluster.restricted_processes.admit(*id, (process, from), connection);
    let (message, remedy, reason) = match verdict {
        Verdict::Served => {
            if matches!(request, Request::Open { .. }) {
                cluster.restricted_processes.record_use(*id, process.id);
            }
            return Ok(());
        }
        Verdict::Duplicate if is_final => (
            format!(
                "another machine runs as node {name} with a copy of the same data directory, so this one is not served"
            ),
            "give this machine its own name, token and data directory; or stop the other one, and restart this node",
            Reason::Exists,
        ),
        Verdict::Duplicate | Verdict::Waits => (
            format!("another process of node {name} may still be running"),
            "this one is served when the other one has ended",
            Reason::InProgress,
        ),
    };
    Err(ErrorBody::new(ErrorCode::Conflict, message, remedy).because(reason))
}

/// Echoes probes. They also tell the node of an engine which process is running.
async fn echo(
    context: &NodeContext,
    mut stream: Stream,
    node: NodeId,
    from: SocketAddr,
) -> io::Result<()> {
    send(&mut stream, &Reply::Done).await?;
    let (cluster, mut unlisted) = (&context.cluster, Some(stream.cutter()));
    loop {
        let mut id = None;
        for bytes in PROBE_BYTES {
            let mut padding = vec![0_u8; bytes];
            timeout(IDLE_MAX, stream.read_exact(&mut padding)).await??;
            timeout(IDLE_MAX, stream.write_all(&padding)).await??;
            id = id.or(padding.first_chunk().copied().map(ProcessId));
        }
        let sender = (Process { id: id.unwrap_or_default(), standing: Standing::Unused }, from);
        if cluster.restricted_processes.admit(node, sender, &mut unlisted) == Verdict::Served {
            context.health.diagnostics.restricted_users.record_probe(cluster, node);
        }
    }
}

async fn tunnel(mut near: Stream, address: &str) -> io::Result<()> {
    let far = timeout(DIAL_MAX, Stream::dial(address)).await??;
    send(&mut near, &Reply::Done).await?;
    splice(near, far).await;
    Ok(())
}

async fn send(stream: &mut Stream, reply: &Reply) -> io::Result<()> {
    let body = serde_json::to_vec(reply)?;
    timeout(IDLE_MAX, admission::send(stream, &body)).await?
}
