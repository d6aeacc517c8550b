//! Both ends of a relay, which forwards I/O from a client's node to the engine's node.
//!
//! Each stripe has its own relay and connection, on its own shard at both ends. All requests for one address
//! therefore pass through one relay, which keeps their order (ADR 0100).

mod uplink;

use crate::{
    ServingContext, acceptor::spawn_on_shard, handover::is_attached_to, reservations, shard_exports,
};
use holdfast_block::{ArrivalOrder, BlockDevice, ClientIdentity, Geometry, StripedDevice, channel};
use holdfast_cluster::{
    Cluster,
    peer::{QueryError, RelayOrigin, Router},
};
use holdfast_engine::runtime::{Shard, ShardGone};
use holdfast_frontend::{
    Export, Relay,
    nbd::{self, Contexts, Mode, Negotiated},
};
use holdfast_io::net::Stream;
use holdfast_link::greeting;
use holdfast_types::{AttachmentNo, NodeId, StripeId, VolumeId};
use holdfast_wire::peer::{HelloPurpose, Welcome};
use std::{
    cell::RefCell,
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};
use tokio::{
    net::UnixStream,
    sync::oneshot,
    task::spawn_local,
    time::{Instant, sleep, timeout},
};
use uplink::Uplink;

/// How long an incoming relay waits for the engine to serve. It is below the handshake timeout.
const SERVED_WAIT: Duration = Duration::from_millis(1500);
/// The poll interval during that wait, in the absence of change notifications.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval at which a withdrawn relay is checked for remaining users.
const USAGE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Why a relay gets no connection to an engine.
#[derive(Debug, thiserror::Error)]
enum RelayError {
    #[error("the volume is served by another attachment")]
    AttachmentEnded,
    #[error("the engine does not serve yet")]
    NoEngine,
    #[error("the volume is not served yet")]
    NotServed,
    #[error("the node does not relay the volume")]
    NotARelay,
    #[error("the volume is attached elsewhere")]
    AttachedElsewhere,
    #[error(transparent)]
    Connection(#[from] greeting::GreetingError),
    #[error(transparent)]
    Tunnel(#[from] QueryError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Where the relays of an attachment forward its requests.
#[derive(Clone)]
struct Route {
    router: Router,
    me: NodeId,
    engine: NodeId,
    attachment: AttachmentNo,
}

/// A relay of this node.
struct ActiveRelay {
    relay: Rc<Relay>,
    /// The attachment under which the relay's clients may use the volume.
    attachment: AttachmentNo,
    uplink: Rc<Uplink>,
    /// Dropping this sender signals that the relay was withdrawn.
    _offered: oneshot::Sender<()>,
}

std::thread_local! {
    /// The relays of the current shard.
    static ACTIVE_RELAYS: RefCell<BTreeMap<StripeId, ActiveRelay>> = const { RefCell::new(BTreeMap::new()) };
    /// The devices through which this shard's clients reach the relays of striped volumes.
    static STRIPED: RefCell<BTreeMap<VolumeId, Weak<StripedDevice>>> =
        const { RefCell::new(BTreeMap::new()) };
}

/// Starts or redirects the relay that forwards a volume's local clients to `engine`.
pub(crate) async fn relay_to(
    cluster: &Cluster,
    id: VolumeId,
    engine: NodeId,
    geometry: Geometry,
    attachment: AttachmentNo,
) -> Result<(), ShardGone> {
    let route = Route { router: cluster.router(), me: cluster.me.id, engine, attachment };
    let shared = shard_exports::shared(&cluster.shard, id).await?;
    if !id.is_striped() {
        let begin = move |shard| async move {
            if let Some(relay) = start_or_redirect(shard, route, id.first_stripe(), geometry) {
                shard_exports::publish(id, (relay, Vec::new()), attachment, shared);
            }
        };
        return cluster.shard.of_volume(id).run(begin).await;
    }
    let mut by_shard = Vec::from_iter(cluster.shard.all().iter().map(|_| Vec::new()));
    let mut is_new = false;
    for stripe in id.stripes() {
        // A shard reaches even its own relay through a channel, because a completion may submit another request.
        let (clients, servers): (Vec<_>, Vec<_>) = by_shard.iter().map(|_| channel()).unzip();
        by_shard.iter_mut().zip(clients).for_each(|(ends, end)| ends.push(end));
        let (geometry, route) = (geometry.clone(), route.clone());
        let begin = move |shard: Shard| async move {
            let relay = start_or_redirect(shard.clone(), route, stripe, geometry)?;
            servers.into_iter().for_each(|end| shard.serve_device(end, relay.clone()));
            Some(())
        };
        is_new = cluster.shard.of_stripe(stripe).run(begin).await?.is_some();
    }
    for (thread, ends) in cluster.shard.all().iter().zip(by_shard) {
        let (geometry, shared) = (geometry.clone(), shared.clone());
        let publish = move |shard: Shard| async move {
            if is_new {
                let remote = |end| shard.remote_device(end, geometry.clone());
                let stripes = ends.into_iter().map(remote).collect();
                let device = Rc::new(StripedDevice::new(stripes, geometry));
                STRIPED.with_borrow_mut(|all| {
                    all.retain(|_, it| it.strong_count() > 0);
                    all.insert(id, Rc::downgrade(&device))
                });
                shard_exports::publish(id, (device, Vec::new()), attachment, shared);
            } else if let Some(device) = STRIPED.with_borrow(|all| all.get(&id)?.upgrade()) {
                device.set_geometry(geometry);
            }
        };
        thread.run(publish).await?;
    }
    Ok(())
}

/// Returns the relay of a stripe if it is new.
fn start_or_redirect(
    shard: Shard,
    Route { router, me, engine, attachment }: Route,
    stripe: StripeId,
    geometry: Geometry,
) -> Option<Rc<dyn BlockDevice>> {
    let known = ACTIVE_RELAYS.with_borrow(|all| {
        let active = all.get(&stripe).filter(|active| active.attachment == attachment)?;
        active.relay.set_geometry(geometry.clone());
        Some((active.relay.clone(), active.uplink.clone()))
    });
    if let Some((relay, uplink)) = known {
        uplink.redirect(&relay, engine);
        return None;
    }
    let relay = Relay::new(shard.pool(), geometry, ClientIdentity::random());
    let uplink = Uplink::new(router, engine);
    let ((_offered, withdrawn), device) = (oneshot::channel(), relay.clone());
    let active = ActiveRelay { relay: relay.clone(), attachment, uplink: uplink.clone(), _offered };
    ACTIVE_RELAYS.with_borrow_mut(|all| all.insert(stripe, active));
    spawn_local(async move {
        let watcher = spawn_local(uplink.clone().watch(Rc::downgrade(&relay)));
        let connect = || connect(shard.clone(), me, uplink.clone(), (stripe, attachment));
        tokio::select! {
            () = relay.run(connect) => {}
            () = unused(&relay, withdrawn) => {}
        }
        watcher.abort();
    });
    Some(device)
}

/// Redirects a relay's in-flight requests to the local engine. Its clients switch to the next
/// device that is published.
pub(crate) async fn switch_to_local_engine(
    cluster: &Cluster,
    volume: VolumeId,
) -> Result<(), ShardGone> {
    let me = cluster.me.id;
    let end = move |_, stripe| async move {
        if let Some(active) = ACTIVE_RELAYS.with_borrow_mut(|all| all.remove(&stripe)) {
            active.uplink.redirect(&active.relay, me);
        }
    };
    cluster.shard.each_stripe(volume, end).await.map(drop)
}

/// Whether the engine of a volume that is relayed here can be reached; `None` if it is not relayed.
pub(crate) async fn is_connected(cluster: &Cluster, volume: VolumeId) -> Option<bool> {
    let check = move |_, stripe| async move {
        ACTIVE_RELAYS.with_borrow(|all| all.get(&stripe).map(|active| active.relay.is_connected()))
    };
    cluster.shard.each_stripe(volume, check).await.ok()?.into_iter().min()?
}

/// Lists the current shard's relays at which a request has waited for `at_least`, with that wait and
/// the time since the relay was last known to reach its engine.
pub fn long_waits(at_least: Duration) -> Vec<(StripeId, Duration, Duration)> {
    let now = std::time::Instant::now();
    ACTIVE_RELAYS.with_borrow(|all| {
        let waits = all.iter().map(|(id, it)| {
            let waited = it.relay.core().borrow().longest_wait(now);
            (*id, waited, it.uplink.worked_at.get().elapsed())
        });
        waits.filter(|(_, waited, _)| *waited >= at_least).collect()
    })
}

/// Resolves when the relay has been withdrawn and only its own task still refers to it.
async fn unused(relay: &Rc<Relay>, withdrawn: oneshot::Receiver<()>) {
    let _ = withdrawn.await;
    while Rc::strong_count(relay) > 1 {
        sleep(USAGE_POLL_INTERVAL).await;
    }
}

/// Connects to the engine of a volume or a stripe, which may be on this node.
async fn connect(
    shard: Shard,
    me: NodeId,
    uplink: Rc<Uplink>,
    (stripe, attachment): (StripeId, AttachmentNo),
) -> Result<Stream, RelayError> {
    let engine = uplink.engine.get();
    if engine != me {
        let purpose = match (attachment, reservations::node_fence(stripe.volume())) {
            (AttachmentNo::ZERO, 0) => HelloPurpose::Volume { stripe },
            (attachment, fence) => HelloPurpose::Reserved { stripe, fence, attachment },
        };
        return Ok(match uplink.via.get() {
            Some(via) => uplink.router.tunnel(via, engine, purpose).await?.attach()?,
            None => shard.connect(engine, purpose).await?,
        });
    }
    if !shard_exports::matches_attachment(stripe.volume(), attachment) {
        return Err(RelayError::AttachmentEnded);
    }
    let device = shard_exports::stripe_device(stripe).ok_or(RelayError::NoEngine)?;
    let pair = UnixStream::pair().and_then(|(a, b)| Ok((Stream::unix(a)?, Stream::unix(b)?)));
    let (ours, theirs) = pair?;
    let negotiated = negotiated(stripe.to_string(), device.geometry());
    spawn_local(async move {
        let connections = shard_exports::connections();
        nbd::serve(theirs, negotiated, device, &connections, shard.pool()).await
    });
    Ok(ours)
}

/// The fixed NBD parameters between nodes, which skip negotiation. The size is unlimited, because
/// the client's node and the engine both check bounds.
fn negotiated(export: String, geometry: Geometry) -> Negotiated {
    Negotiated {
        export,
        geometry: Geometry { size_bytes: u64::MAX, ..geometry },
        mode: Mode::Extended,
        contexts: Contexts { allocation: true },
        by_node: true,
        arrival: ArrivalOrder::next(),
        leftover: Vec::new(),
    }
}

/// Serves a node that relays a volume or a stripe whose engine is here.
pub async fn admit(
    context: &ServingContext,
    mut stream: Stream,
    origin: RelayOrigin,
    stripe: StripeId,
) {
    let ServingContext { cluster, connections, .. } = context;
    let RelayOrigin { node: from, attachment, fence } = origin;
    let export = match served_here(context, from, stripe.volume()).await {
        Ok(export) => export,
        Err(error) => return refuse(&mut stream, error.to_string()).await,
    };
    let (me, socket, connections) = (cluster.me.id, stream.detach(), connections.clone());
    let serve = move |shard: Shard| async move {
        let mut stream = match socket.attach() {
            Ok(stream) => stream,
            Err(error) => return tracing::warn!(node = %from, %error, "cannot serve a relay"),
        };
        if reservations::fence(stripe.volume()) > fence {
            // The relay might forward I/O that a newer reservation forbids. It reconnects once it
            // has applied the change.
            let reason = "the volume's reservations have changed".to_owned();
            return refuse(&mut stream, reason).await;
        }
        if !shard_exports::matches_attachment(stripe.volume(), attachment) {
            // The relay's clients belong to an earlier attachment, or to a later one that this node
            // has not applied yet.
            return refuse(&mut stream, RelayError::AttachmentEnded.to_string()).await;
        }
        let Some(target) = shard_exports::relay_target(stripe, from) else { return };
        // The slot is taken after closing the node's previous connection, which held one too.
        let _slot = match connections.enter().await {
            Ok(slot) => slot,
            Err(error) => {
                let reason = error.to_string();
                tracing::warn!(node = %from, reason, "relay refused");
                return refuse(&mut stream, reason).await;
            }
        };
        if greeting::welcome(&mut stream, Welcome::Accepted { node: me }).await.is_err() {
            return;
        }
        let negotiated = negotiated(export.name, export.geometry);
        tracing::debug!(volume = %stripe, node = %from, "relay connected");
        let end =
            nbd::serve(stream, negotiated, target.device, &target.connections, shard.pool()).await;
        tracing::debug!(volume = %stripe, node = %from, ?end, "relay disconnected");
    };
    spawn_on_shard(cluster, stripe, "connection", serve).await;
}

async fn refuse(stream: &mut Stream, reason: String) {
    // The peer may disconnect without reading the reason.
    let _ = greeting::welcome(stream, Welcome::Refused { reason }).await;
}

/// Waits until the volume's engine serves here and the catalogue lists `from` as a relay.
async fn served_here(
    context: &ServingContext,
    from: NodeId,
    volume: VolumeId,
) -> Result<Export, RelayError> {
    let ServingContext { cluster, exports, .. } = context;
    let mut changes = exports.changes();
    let until = Instant::now() + SERVED_WAIT;
    loop {
        changes.mark_unchanged();
        let catalogue = cluster.catalogue();
        let export = if !is_attached_to(&catalogue, volume, cluster.me.id) {
            Err(RelayError::AttachedElsewhere)
        } else if !catalogue.relays(volume).any(|node| node == from) {
            Err(RelayError::NotARelay)
        } else {
            exports.get(volume, catalogue.attachment_no(volume)).ok_or(RelayError::NotServed)
        };
        if export.is_ok() || Instant::now() >= until {
            return export;
        }
        // The loop checks again after either a change or a timeout.
        let _ = timeout(POLL_INTERVAL, changes.changed()).await;
    }
}
