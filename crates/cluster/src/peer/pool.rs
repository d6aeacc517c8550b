//! A connection pool for requests to other nodes. Each connection carries one request at a time,
//! which avoids head-of-line blocking. While the path to a node fails, another node forwards them.

use super::{
    NodeIdentity, PeerQuery, PeerResponse, QueryError, encoding, level_of,
    paths::{Endpoint, PathFault, PathTable},
    routes::Routes,
};
use bytes::{Buf, Bytes};
use holdfast_io::net::{Segments, Stream};
use holdfast_link::greeting::{self, GreetingError};
use holdfast_meta::{BoxFuture, FeatureLevel, Transport};
use holdfast_types::{ClusterId, NodeId};
use holdfast_wire::{
    Frame, KindSet,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION},
    plain,
};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{io::AsyncWriteExt as _, sync::oneshot, time::timeout};

/// The limit on idle connections per address. It covers a leader's concurrent requests to one
/// follower, and one or two API queries.
const IDLE_MAX: usize = 4;
/// How long a connection waits for an answer after its caller has given up.
const LATE_ANSWER_MAX: Duration = Duration::from_secs(1);
/// The limit on addresses with idle connections, which exceeds any cluster's size. When it is
/// reached, all idle connections are closed, and are reopened on demand.
const ADDRESSES_MAX: usize = 2048;

/// Connections to other nodes. Cloned handles share the same state.
#[derive(Clone)]
pub struct PeerPool {
    pub(super) identity: NodeIdentity,
    pub(crate) paths: Arc<Mutex<PathTable>>,
    pub(super) routes: Arc<Mutex<Routes>>,
    idle: IdleConnections,
    /// See [`Self::for_small_probes`].
    reserved: IdleConnections,
    segments: Segments,
}

type IdleConnections = Arc<Mutex<HashMap<String, Vec<IdleConnection>>>>;

/// A connection that has completed its handshake and has no request in flight.
struct IdleConnection {
    stream: Stream,
    node: NodeId,
    /// The highest level that the other node may support.
    level: FeatureLevel,
    /// The cluster id sent in the handshake. After joining a cluster, this node must reconnect.
    cluster: Option<ClusterId>,
}

impl PeerPool {
    pub fn new(identity: NodeIdentity) -> Self {
        let paths = Arc::new(Mutex::new(PathTable::new(identity.node)));
        let (routes, idle, reserved) = Default::default();
        Self { identity, paths, routes, idle, reserved, segments: Segments::Full }
    }

    /// A pool whose connections send only small packets, also in their TLS handshakes. A wrong MTU
    /// ends all other connections.
    pub(crate) fn for_small_probes(&self) -> Self {
        Self { idle: self.reserved.clone(), segments: Segments::Small, ..self.clone() }
    }

    /// The paths to running nodes that fail.
    pub(crate) fn path_faults(&self) -> Vec<PathFault> {
        self.paths.lock().faults()
    }

    /// Sends a query to `node` at `address`.
    ///
    /// # Errors
    /// The request fails, or no response arrives before `within` has elapsed.
    pub(crate) async fn query(
        &self,
        node: NodeId,
        address: &str,
        question: &PeerQuery,
        within: Duration,
    ) -> Result<PeerResponse, QueryError> {
        let request = encoding::encode_query(question);
        let exchange = self.exchange(Some(node), address, question.minimum_level(), request);
        match timeout(within, exchange).await {
            Ok(answer) => encoding::decode_response(&answer?),
            Err(_) => Err(QueryError::TimedOut { within_ms: within.as_millis() }),
        }
    }

    async fn exchange(
        &self,
        to: Option<NodeId>,
        address: &str,
        needs: FeatureLevel,
        request: impl Buf,
    ) -> Result<Vec<u8>, QueryError> {
        let detour = to.and_then(|to| self.paths.lock().detour(to, address));
        match to.zip(detour) {
            // The rare branch is boxed, to keep the future of every query small.
            Some((to, via)) => Box::pin(self.exchange_via(&via, to, needs, request)).await,
            None => self.exchange_directly(to, address, needs, request).await,
        }
    }

    /// Lets `via` pass a request on to the node `to`.
    pub(super) async fn exchange_via(
        &self,
        via: &Endpoint,
        to: NodeId,
        needs: FeatureLevel,
        request: impl Buf,
    ) -> Result<Vec<u8>, QueryError> {
        let request = encoding::encode_forward(to, needs, request);
        let answer = self.exchange_directly(Some(via.0), &via.1, FeatureLevel::V8, request).await?;
        encoding::decode_forwarded(&answer)
    }

    /// Returns a stream whose bytes `via` passes to and from the peer address of the node `to`.
    pub(super) async fn open_tunnel(&self, via: NodeId, to: NodeId) -> Result<Stream, QueryError> {
        let (_, address) = self.paths.lock().endpoint(via).ok_or(QueryError::NoNode(via))?;
        let frame = plain::encode_meta(encoding::encode_tunnel(to)).map_err(GreetingError::from)?;
        let mut connection = self.dial(Some(via), &address).await?;
        if connection.level < FeatureLevel::V8 {
            return Err(QueryError::Unsupported(FeatureLevel::V8));
        }
        encoding::decode_forwarded(&round_trip(&mut connection.stream, &frame).await?)?;
        Ok(connection.stream)
    }

    /// Passes on another node's request. The address comes from this node's own catalogue.
    pub(super) async fn forward(
        &self,
        to: NodeId,
        needs: FeatureLevel,
        request: Bytes,
    ) -> Result<Vec<u8>, QueryError> {
        let address = self.paths.lock().working_address(to).ok_or(QueryError::NoPath(to))?;
        self.exchange_directly(Some(to), &address, needs, request).await
    }

    /// Every request to another node is sent here, and only if that node supports what it `needs`.
    pub(super) async fn exchange_directly(
        &self,
        to: Option<NodeId>,
        address: &str,
        needs: FeatureLevel,
        request: impl Buf,
    ) -> Result<Vec<u8>, QueryError> {
        let frame = Bytes::from(plain::encode_meta(request).map_err(GreetingError::from)?);
        // The peer may have restarted, so a failure is retried once on a new connection.
        if let Some(idle) = self.take_idle(to, address) {
            match self.send(idle, address, needs, frame.clone()).await {
                Err(QueryError::Connection(_)) => {}
                answer => return answer,
            }
        }
        self.send(self.dial(to, address).await?, address, needs, frame).await
    }

    /// Sends a request. If the caller gives up, a late answer still returns the connection to the
    /// pool. Otherwise a busy peer would have to answer each of Raft's retries with a TLS handshake.
    async fn send(
        &self,
        mut connection: IdleConnection,
        address: &str,
        needs: FeatureLevel,
        frame: Bytes,
    ) -> Result<Vec<u8>, QueryError> {
        if connection.level < needs {
            self.put_idle(address, connection);
            return Err(QueryError::Unsupported(needs));
        }
        let (links, address, (mut sender, receiver)) =
            (self.clone(), address.to_owned(), oneshot::channel());
        tokio::spawn(async move {
            let abandoned = async {
                sender.closed().await;
                tokio::time::sleep(LATE_ANSWER_MAX).await;
            };
            let answer = tokio::select! {
                answer = round_trip(&mut connection.stream, &frame) => answer,
                () = abandoned => return,
            };
            if answer.is_ok() {
                links.put_idle(&address, connection);
            }
            // The caller may have given up.
            let _ = sender.send(answer);
        });
        receiver.await.map_err(|_| QueryError::ShuttingDown)?
    }

    /// Opens a connection. If the caller gives up, the attempt continues and the connection is
    /// pooled: Raft waits only one heartbeat, and a connection with TLS takes four round trips.
    async fn dial(&self, to: Option<NodeId>, address: &str) -> Result<IdleConnection, QueryError> {
        let cluster = self.identity.cluster();
        let (from, purpose) = (self.identity.node, HelloPurpose::Meta);
        let hello = Hello { version: PROTOCOL_VERSION, cluster, from, to, purpose };
        let (links, address, (sender, receiver)) =
            (self.clone(), address.to_owned(), oneshot::channel());
        tokio::spawn(async move {
            let dialled = links.identity.gate.negotiate(&address, &hello, links.segments).await;
            let dialled = dialled.map(|(stream, node, version)| {
                let level = level_of(version);
                IdleConnection { stream, node, level, cluster }
            });
            if let Err(Ok(unused)) = sender.send(dialled.map_err(QueryError::from)) {
                links.put_idle(&address, unused);
            }
        });
        receiver.await.map_err(|_| QueryError::ShuttingDown)?
    }

    /// How many connections to `address` are kept.
    #[cfg(test)]
    pub(super) fn idle_connections(&self, address: &str) -> usize {
        self.idle.lock().get(address).map_or(0, Vec::len)
    }

    /// Closes the idle connections to nodes that have left the cluster.
    pub(crate) fn close_departed(&self, is_known: impl Fn(NodeId) -> bool) {
        self.routes.lock().retain(|node, _| is_known(*node));
        for connections in [&self.idle, &self.reserved] {
            connections.lock().retain(|_, list| {
                list.retain(|idle| is_known(idle.node));
                !list.is_empty()
            });
        }
    }

    fn take_idle(&self, to: Option<NodeId>, address: &str) -> Option<IdleConnection> {
        let (cluster, version_min) = (self.identity.cluster(), self.identity.gate.version_min());
        let mut idle = self.idle.lock();
        let list = idle.get_mut(address)?;
        // A connection that does not match is obsolete, because the cluster id has been set or
        // another node now has the address.
        list.retain(|idle| idle.cluster == cluster && to.is_none_or(|to| to == idle.node));
        list.retain(|idle| idle.level >= level_of(version_min));
        list.pop()
    }

    fn put_idle(&self, address: &str, connection: IdleConnection) {
        let mut idle = self.idle.lock();
        if idle.len() >= ADDRESSES_MAX && !idle.contains_key(address) {
            idle.clear();
        }
        let list = idle.entry(address.to_owned()).or_default();
        if list.len() < IDLE_MAX {
            list.push(connection);
        }
    }
}

async fn round_trip(stream: &mut Stream, frame: &[u8]) -> Result<Vec<u8>, QueryError> {
    let exchanged = async {
        stream.write_all(frame).await?;
        greeting::receive(stream, KindSet::META).await
    };
    match exchanged.await {
        Ok(Frame::Meta(answer)) => Ok(answer),
        Ok(_) => unreachable!("the receiver filters frame kinds"),
        Err(error) => Err(error.into()),
    }
}

impl Transport for PeerPool {
    fn call(
        &self,
        to: Option<NodeId>,
        address: &str,
        needs: FeatureLevel,
        request: Vec<u8>,
    ) -> BoxFuture<'static, std::io::Result<Vec<u8>>> {
        let (links, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let answer = links.exchange(to, &address, needs, encoding::wrap_meta(request)).await;
            answer.map_err(std::io::Error::other)
        })
    }
}
