//! Accepts client connections. Negotiation runs on the control plane, and the socket then moves
//! permanently to its volume's shard. The iSCSI-specific parts are in
//! `iscsi_sessions`.

use crate::{
    ServingContext,
    admission::{Admission, AdmissionPermit, RestrictedClient},
    nvme_controllers::AdmittedHosts,
    partition_check::SectorSizeMismatches,
    shard_exports::{self, ConnectionTarget},
};
use futures_util::FutureExt as _;
use holdfast_cluster::{
    Cluster,
    peer::until_stopped,
    security::clients::{self, ClientCertificate},
};
use holdfast_engine::runtime::{Shard, ShardGone};
use holdfast_frontend::{
    Exports as _,
    nbd::{
        self, ConnectionEnd, Connections, HandshakeEnd, HandshakeLimits, Negotiated, NodeMemory,
        PAYLOAD_BYTES_MAX, StartTls,
    },
    nvme::Controllers,
};
use holdfast_io::net::{Address, DetachedStream, Listener, Stream};
use holdfast_link::handshakes::{HandshakeLimiter, HandshakeSlot};
use holdfast_local::{Config, IscsiConfig};
use holdfast_types::StripeId;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{sync::watch, time::MissedTickBehavior};

/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The interval between checks for dead or stalled clients.
const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a shutdown waits for clients to read their pending replies.
const CLOSE_MAX: Duration = Duration::from_secs(5);

/// The protocol that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    Nbd,
    Iscsi,
    Nvme,
}

/// Accepts connections until the node stops.
#[derive(Clone)]
pub struct Acceptor {
    pub(crate) context: Arc<ServingContext>,
    handshakes: HandshakeLimiter,
    /// The time after which a waiting request fails.
    io_timeout: Option<Duration>,
    pub(crate) iscsi: IscsiConfig,
    pub(crate) nvme_hosts: AdmittedHosts,
    pub(crate) nvme_controllers: Controllers,
    pub(crate) stopped: watch::Receiver<bool>,
}

impl Acceptor {
    /// `nvme` is the node's NVMe listener, whose address is published for this machine's devices.
    pub fn new(
        context: Arc<ServingContext>,
        config: &Config,
        nvme: Option<&Listener>,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        let io_timeout = Duration::from_millis(config.timing.io_timeout_ms);
        Self {
            context,
            handshakes: HandshakeLimiter::default(),
            io_timeout: Some(io_timeout).filter(|it| !it.is_zero()),
            iscsi: config.iscsi.clone(),
            nvme_hosts: AdmittedHosts::new(config, nvme),
            nvme_controllers: Controllers::default(),
            stopped,
        }
    }

    /// Initialises each shard's client memory budget and starts its client monitor. This must be
    /// called before any volume is served.
    pub async fn monitor_clients(&self) -> Result<(), ShardGone> {
        let (bytes, io_timeout) = (self.context.connections.client_bytes(), self.io_timeout);
        let shards = &self.context.cluster.shard;
        let memory = NodeMemory::new(bytes, shards.count(), PAYLOAD_BYTES_MAX as usize);
        let begin = move |_| async move {
            shard_exports::init(memory.pool(), io_timeout);
            tokio::task::spawn_local(monitor_clients());
        };
        shards.each(begin).await.map(drop)
    }

    pub async fn accept(self, listener: Listener, protocol: ClientProtocol) {
        loop {
            let accepted = tokio::select! {
                () = until_stopped(self.stopped.clone()) => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, peer)) => {
                    // The slot is taken before the spawn, because tasks do not start in arrival order.
                    let (slot, acceptor) = (self.handshakes.enter(), self.clone());
                    tokio::spawn(match protocol {
                        ClientProtocol::Nbd => acceptor.serve_nbd(stream, peer, slot, None).boxed(),
                        ClientProtocol::Iscsi => acceptor.serve_iscsi(stream, peer, slot).boxed(),
                        ClientProtocol::Nvme => acceptor.serve_nvme(stream, peer, slot).boxed(),
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, ?protocol, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Serves NBD on a restricted node's connection, which already has TLS and is authorized.
    pub async fn serve_restricted(
        self,
        stream: Stream,
        from: SocketAddr,
        client: RestrictedClient,
    ) {
        let slot = self.handshakes.enter();
        self.serve_nbd(stream, Address::Tcp(from), slot, Some(client)).boxed().await;
    }

    async fn serve_nbd(
        self,
        mut stream: Stream,
        peer: Address,
        mut slot: HandshakeSlot,
        restricted: Option<RestrictedClient>,
    ) {
        let (is_restricted, limits) = (restricted.is_some(), HandshakeLimits::default());
        let security = &self.context.security;
        let admission = Admission::new(&self.context, &slot, &stream, &peer).limited_to(restricted);
        let (required, is_local_peer) = (clients::needs_tls(security, &peer), peer.is_local());
        let peer = peer.to_string();
        let upgraded =
            |stream: &Stream| drop(admission.certificate.set(ClientCertificate::of(stream)));
        let offers_tls = security.gate.is_secure() && !is_restricted;
        let tls = match offers_tls.then(|| security.gate.nbd_config()).transpose() {
            Ok(config) => config.map(|config| StartTls { config, required, upgraded: &upgraded }),
            Err(error) => return tracing::warn!(peer, %error, "cannot serve a connection"),
        };
        let negotiated = tokio::select! {
            () = until_stopped(self.stopped.clone()) => return,
            () = slot.lost() => return tracing::debug!(peer, "dropping a slow NBD handshake because other connections are waiting"),
            negotiated = nbd::negotiate_tls(&mut stream, &admission, &limits, tls) => negotiated,
        };
        drop(slot);
        let negotiated = match negotiated {
            Ok(negotiated) => negotiated,
            // The client received no reason, so it is logged here.
            Err(HandshakeEnd::UnknownExport(name)) => {
                let reason = admission.not_found_reason(&name);
                return tracing::info!(peer, reason, "client refused");
            }
            Err(end @ (HandshakeEnd::Tls(_) | HandshakeEnd::TlsRequired)) => {
                let event = admission.audit_event("connect by NBD".to_owned());
                return security.audit.refused(event, &end.to_string());
            }
            Err(end) => {
                return tracing::debug!(peer, %end, "NBD handshake ended without opening an export");
            }
        };
        let Some(permit) = admission.into_permit() else { return };
        if !is_local_peer && !stream.is_tls() {
            security.exposure.track_unauthenticated(&peer, &stream);
        }
        if !is_restricted {
            clients::watch(security, &stream);
        }
        let (socket, stripe) = (stream.detach(), permit.presence.stripe);
        let mismatches = self.context.sector_mismatches.clone();
        let serve = move |shard| async move {
            serve_here(&shard, &permit, socket, negotiated, &peer, &mismatches).await;
            drop(permit);
        };
        spawn_on_shard(&self.context.cluster, stripe, "connection", serve).await;
    }

    /// Closes every connection after its pending requests are answered. This waits at most
    /// `CLOSE_MAX` for clients that do not read their replies.
    pub async fn close_connections(&self) {
        let closing = self.context.cluster.shard.each(|_| async {
            let all = shard_exports::all_connections();
            all.iter().for_each(Connections::stop);
            for connections in &all {
                connections.idle().await;
            }
        });
        if tokio::time::timeout(CLOSE_MAX, closing).await.is_err() {
            tracing::warn!("dropping the connections of clients that did not read their replies");
        }
    }
}

/// Moves a connection or a session, as `what` says, to the shard of `stripe`.
pub(crate) async fn spawn_on_shard<F: Future<Output = ()> + 'static>(
    cluster: &Cluster,
    stripe: StripeId,
    what: &str,
    serve: impl FnOnce(Shard) -> F + Send + 'static,
) {
    if cluster.shard.of_stripe(stripe).spawn(serve).await.is_err() {
        tracing::debug!("the shard stopped before a {what} reached it");
    }
}

/// Periodically checks the clients of the current shard.
async fn monitor_clients() {
    let mut ticks = tokio::time::interval(CLIENT_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        shard_exports::check_clients(ticks.tick().await.into_std());
    }
}

async fn serve_here(
    shard: &Shard,
    permit: &AdmissionPermit,
    socket: DetachedStream,
    negotiated: Negotiated,
    peer: &str,
    mismatches: &SectorSizeMismatches,
) {
    let volume = permit.volume;
    let target = shard_exports::nbd_target(volume)
        .filter(|_| shard_exports::matches_attachment(volume, permit.attachment));
    let Some(ConnectionTarget { device, connections }) = target else {
        return tracing::debug!(peer, %volume, "volume was detached during a handshake");
    };
    let (advertised, now) = (&negotiated.geometry, device.geometry());
    if advertised.size_bytes > now.size_bytes || now.read_only && !advertised.read_only {
        // The client learns the new geometry when it reconnects.
        return tracing::debug!(peer, %volume, "volume changed during a handshake");
    }
    let name = negotiated.export.clone();
    let stream = match socket.attach() {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(peer, %error, "cannot serve a connection"),
    };
    tracing::debug!(peer, %volume, "client connected");
    let end = nbd::serve(stream, negotiated, device, &connections, shard.pool()).await;
    match end {
        ConnectionEnd::Vanished | ConnectionEnd::Stalled => {
            tracing::warn!(peer, %volume, reason = %end, "client connection terminated");
        }
        _ => tracing::debug!(peer, %volume, ?end, "client left"),
    }
    if matches!(end, ConnectionEnd::Disconnected | ConnectionEnd::Closed)
        && connections.is_empty()
        && let Some(engine) = shard.device(volume)
    {
        mismatches.check(volume, &name, &engine).await;
    }
}
