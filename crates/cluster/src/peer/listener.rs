//! Accepts and dispatches connections from other nodes.

use super::{
    PeerPool, PeerQuery, PeerResponse, QueryError,
    encoding::{self, PeerRequest},
    level_of, tunnel,
};
use bytes::Bytes;
use holdfast_engine::runtime::ShardHandle;
use holdfast_io::net::{Address, Listener, Stream};
use holdfast_link::{
    gate::{
        InboundPeer,
        admission::{self, AdmissionReply, Applicant},
    },
    greeting,
    handshakes::HandshakeLimiter,
};
use holdfast_meta::{BoxFuture, FeatureLevel, OutdatedPeer};
use holdfast_trust::Fingerprint;
use holdfast_types::{AttachmentNo, NodeId, StripeId};
use holdfast_wire::{
    Frame, KindSet,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION, Welcome},
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::AsyncReadExt as _,
    sync::{Semaphore, watch},
};

/// The limit on concurrent peer connections. It allows a stream and a catch-up for a thousand
/// volumes from each of a few nodes, with headroom for connections that are closing.
const CONNECTIONS_MAX: usize = 8192;
/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A relaying node and its view of the volume.
#[derive(Clone, Copy, Debug)]
pub struct RelayOrigin {
    pub node: NodeId,
    /// The attachment under which the relay's clients connected, or zero if it is unnumbered.
    pub attachment: AttachmentNo,
    /// The fence number of the reservations that the relay has applied.
    pub fence: u64,
}

/// Handles other nodes' requests on the control plane.
pub trait PeerHandler: Send + Sync + 'static {
    /// Whether other nodes' engines and replicas may not connect yet.
    fn hides_replicas(&self) -> bool {
        false
    }

    /// Checks that a node that supports feature levels up to `supported` may take part.
    fn check_peer(&self, node: NodeId, supported: FeatureLevel) -> Result<(), OutdatedPeer>;
    /// Passes a message to the metadata group, which checks the sender's level itself.
    fn meta(&self, supported: FeatureLevel, request: Bytes) -> BoxFuture<'_, Vec<u8>>;
    /// Answers a query from a member of this cluster.
    fn ask(&self, question: PeerQuery) -> BoxFuture<'_, PeerResponse>;
    /// Answers a request for the cluster's keys from a peer that holds `key`.
    fn apply(
        &self,
        key: Fingerprint,
        applicant: Option<Box<Applicant>>,
        from: SocketAddr,
    ) -> BoxFuture<'_, AdmissionReply>;
    /// Serves the holder of a key that has sent `request` as a restricted node.
    fn serve_restricted(
        &self,
        _stream: Stream,
        _sender: (Fingerprint, SocketAddr),
        _request: Vec<u8>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Admits or refuses a relay connection. The peer is still waiting for the handshake's reply.
    fn admit_relay(&self, stream: Stream, from: RelayOrigin, stripe: StripeId)
    -> BoxFuture<'_, ()>;
}

/// Accepts connections until the node stops.
#[derive(Clone)]
pub struct PeerListener {
    links: PeerPool,
    shard: ShardHandle,
    handler: Arc<dyn PeerHandler>,
    slots: Arc<Semaphore>,
    handshakes: HandshakeLimiter,
    stopped: watch::Receiver<bool>,
}

impl PeerListener {
    pub fn new(
        links: PeerPool,
        shard: ShardHandle,
        handler: Arc<dyn PeerHandler>,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self { links, shard, handler, slots, handshakes: HandshakeLimiter::default(), stopped }
    }

    pub async fn accept(self, listener: Listener) {
        loop {
            // New connections wait in the listen backlog while all slots are in use.
            let Ok(slot) = self.slots.clone().acquire_owned().await else { return };
            tokio::select! {
                () = until_stopped(self.stopped.clone()) => return,
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let this = self.clone();
                        tokio::spawn(async move {
                            let stopped = this.stopped.clone();
                            tokio::select! {
                                () = until_stopped(stopped) => {}
                                () = this.connection(stream, peer) => {}
                            }
                            drop(slot);
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection from another node");
                        tokio::time::sleep(ACCEPT_RETRY).await;
                    }
                },
            }
        }
    }

    async fn connection(&self, mut stream: Stream, from: Address) {
        let Address::Tcp(from) = from else { return };
        let peer = from.to_string();
        // Only a secure cluster evicts pending handshakes. A plain cluster cannot tell strangers
        // from members, which open thousands of connections at once.
        let (gate, mut handshake) = (&self.links.identity.gate, self.handshakes.enter());
        let arrival = tokio::select! {
            arrival = gate.admit(&mut stream, &peer) => arrival,
            () = handshake.lost(), if gate.is_secure() => return,
        };
        drop(handshake);
        let hello = match arrival {
            Ok(InboundPeer::Node(hello)) => hello,
            Ok(InboundPeer::Restricted(key, request)) => {
                return self.handler.serve_restricted(stream, (key, from), request).await;
            }
            Ok(InboundPeer::Applicant(key, applicant)) => {
                let reply = self.handler.apply(key, applicant, from).await;
                // An applicant that gets no reply retries.
                let sent = admission::send(&mut stream, &reply);
                let _ = tokio::time::timeout(greeting::GREETING_MAX, sent).await;
                return;
            }
            Err(error) => return tracing::debug!(peer, %error, "peer handshake failed"),
        };
        let checked =
            greeting::check(&hello, self.links.identity.node, self.links.identity.cluster());
        // A node without a cluster must be able to discover this one, whatever its release.
        let refusal = checked.err().map(|it| it.to_string()).or_else(|| {
            hello.cluster?;
            Some(self.handler.check_peer(hello.from, level_of(hello.version)).err()?.to_string())
        });
        if let Some(reason) = refusal {
            tracing::debug!(peer, from = %hello.from, reason, "refused a connection");
            return refuse(stream, reason).await;
        }
        let node = hello.from;
        let origin = |attachment, fence| RelayOrigin { node, attachment, fence };
        match hello.purpose {
            HelloPurpose::Meta => self.serve_requests(stream, hello, peer).await,
            HelloPurpose::Volume { stripe } => {
                self.handler.admit_relay(stream, origin(AttachmentNo::ZERO, 0), stripe).await;
            }
            HelloPurpose::Reserved { stripe, fence, attachment } => {
                self.handler.admit_relay(stream, origin(attachment, fence), stripe).await;
            }
            _ if self.handler.hides_replicas() => {
                let reason = "the node was rolled back, and is fetching the current metadata";
                refuse(stream, reason.to_owned()).await;
            }
            _ => {
                if self.shard.accept(stream.detach(), hello).await.is_err() {
                    tracing::debug!(peer, "the shard stopped before a connection reached it");
                }
            }
        }
    }

    /// Serves requests one at a time until the peer closes the connection.
    async fn serve_requests(&self, mut stream: Stream, hello: Hello, peer: String) {
        let me: NodeId = self.links.identity.node;
        if greeting::welcome(&mut stream, Welcome::Accepted { node: me }).await.is_err() {
            return;
        }
        loop {
            let request = match greeting::receive(&mut stream, KindSet::META).await {
                Ok(Frame::Meta(request)) => request,
                Ok(_) => unreachable!("the receiver filters frame kinds"),
                Err(error) => return tracing::trace!(peer, %error, "peer request stream ended"),
            };
            let supported = level_of(hello.version);
            if hello.cluster.is_some() && self.handler.check_peer(hello.from, supported).is_err() {
                // The feature level has risen since the handshake. The peer learns the reason when
                // it reconnects.
                return;
            }
            let answer = match encoding::decode_request(request.into()) {
                PeerRequest::Meta(request) => self.handler.meta(supported, request).await,
                // Only members of the cluster may send queries.
                PeerRequest::Query(question) if hello.cluster.is_some() => {
                    encoding::encode_response(&self.handler.ask(question).await)
                }
                PeerRequest::Query(_) => {
                    let reason = "the node must join the cluster first".to_owned();
                    encoding::encode_response(&PeerResponse::Failed(reason))
                }
                PeerRequest::Echo { padding_bytes, is_late } => {
                    if is_late {
                        self.links.paths.lock().record_late(hello.from);
                    }
                    let path = self.links.paths.lock().probed_by(hello.from);
                    encoding::encode_echo_answer(path, padding_bytes)
                }
                // The receiver takes this node's membership and release for those of the sender.
                PeerRequest::Forward { to, needs, request }
                    if hello.cluster.is_some() && hello.version == PROTOCOL_VERSION =>
                {
                    tokio::select! {
                        answer = self.links.forward(to, needs, request) => {
                            encoding::encode_forwarded(answer)
                        }
                        // The sender closes the connection at its own deadline.
                        _ = stream.read_u8() => return,
                    }
                }
                PeerRequest::Tunnel { to } if hello.cluster.is_some() => {
                    return tunnel::serve(&self.links, stream, to).await;
                }
                PeerRequest::Forward { .. } | PeerRequest::Tunnel { .. } => {
                    let reason = "a node forwards only for members that run its release";
                    encoding::encode_forwarded(Err(QueryError::Failed(reason.to_owned())))
                }
                PeerRequest::Malformed(error) => {
                    return tracing::warn!(peer, from = %hello.from, error, "cannot decode a peer request");
                }
            };
            let sent = greeting::send(&mut stream, &Frame::Meta(answer));
            if sent.await.is_err() {
                return;
            }
        }
    }
}

async fn refuse(mut stream: Stream, reason: String) {
    // The peer may disconnect without reading the reason.
    let _ = greeting::welcome(&mut stream, Welcome::Refused { reason }).await;
}

/// Resolves when the node stops.
pub async fn until_stopped(mut stopped: watch::Receiver<bool>) {
    // An error means that the sender is gone, and so is the node.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}
