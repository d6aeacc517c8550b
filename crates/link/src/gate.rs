//! Access control and TLS for connections between nodes. Every such connection is dialled or
//! admitted here, and is closed from here when its peer's key is no longer trusted.

pub mod admission;
mod connections;
pub mod restricted;

use crate::greeting::{self, GREETING_MAX, GreetingError};
use admission::{AdmissionReply, AdmissionRequest, Applicant};
use connections::{OpenConnections, TrackedConnection};
use holdfast_io::net::{Segments, Stream, tls};
use holdfast_trust::{
    Fingerprint, KeyPossessionVerifier, KeyStore, SERVER_NAME, TrustError, check_issuer, key_of,
    now_s,
};
use holdfast_types::NodeId;
use holdfast_wire::peer::{Hello, Welcome};
use parking_lot::{Mutex, MutexGuard};
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// The node reissues its certificate when the wall clock has moved this far in either direction.
const RENEW_S: u64 = 600;
/// The timeout for a join request, which allows for an election in the metadata group.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval within which each distinct refusal is logged only once.
const REFUSAL_LOG_SPAN_S: u64 = 60;
/// The limit on logged refusals per interval.
const REFUSALS_MAX: usize = 256;
/// The limit per peer and interval, because a peer can vary the text of its refusals.
const PEER_REFUSALS_MAX: usize = 8;
const TLS_REQUIRED: &str = "this cluster is secure, and its nodes speak TLS only; a new node needs a token (holdfast token create, --join-token-file)";

/// Why an established connection is not trusted.
#[derive(Debug, thiserror::Error)]
enum Untrusted {
    #[error("{TLS_REQUIRED}")]
    Plain,
    #[error("the certificate's key {0} does not belong to node {1}")]
    Key(Fingerprint, NodeId),
}

/// Opens and admits all connections between nodes, and closes those whose key is no longer trusted.
/// Clones share state.
#[derive(Clone, Debug)]
pub struct PeerGate(Arc<Mutex<GateState>>);

#[derive(Debug)]
struct GateState {
    key_store: Arc<KeyStore>,
    /// Plaintext connections are refused, regardless of the trust store.
    closed: bool,
    hosts: Vec<String>,
    certificate: Option<OwnCertificate>,
    open: OpenConnections,
    /// The start of the current logging interval, and the refusals logged in it.
    logged: (u64, BTreeSet<[String; 3]>),
    met_stranger: bool,
    /// The lowest protocol version that a dialled node may speak.
    version_min: u16,
}

/// This node's certificate.
#[derive(Clone, Debug)]
struct OwnCertificate {
    issued_s: u64,
    key: Fingerprint,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    nbd: Arc<ServerConfig>,
}

/// The peer of an admitted connection.
#[derive(Debug)]
pub enum InboundPeer {
    /// An admitted node that is waiting for its `Welcome`.
    Node(Hello),
    /// A peer with this key that requests the cluster's keys, and waits for an [`AdmissionReply`].
    Applicant(Fingerprint, Option<Box<Applicant>>),
    /// The holder of this key, which may be unknown, with its request as a restricted node.
    Restricted(Fingerprint, Vec<u8>),
}

impl From<TrustError> for GreetingError {
    fn from(refusal: TrustError) -> Self {
        Self::Refused(refusal.0)
    }
}

impl PeerGate {
    /// Creates a gate. `hosts` are the names by which clients reach this node. A `closed` gate
    /// refuses plain TCP even before the node has joined a cluster.
    #[must_use]
    pub fn new(key_store: KeyStore, hosts: Vec<String>, closed: bool) -> Self {
        let (key_store, open, logged) =
            (Arc::new(key_store), OpenConnections::default(), Default::default());
        Self(Arc::new(Mutex::new(GateState {
            key_store,
            closed,
            hosts,
            certificate: None,
            open,
            logged,
            met_stranger: false,
            version_min: 1,
        })))
    }

    fn state(&self) -> MutexGuard<'_, GateState> {
        self.0.lock()
    }

    /// Returns the current key store.
    #[must_use]
    pub fn key_store(&self) -> Arc<KeyStore> {
        self.state().key_store.clone()
    }

    /// Replaces the key store, and closes the connections that the new one does not trust.
    pub fn set_key_store(&self, key_store: KeyStore) {
        let mut state = self.state();
        state.open.cut(|connection| !connection.is_trusted(key_store.trust_store()));
        (state.key_store, state.certificate) = (Arc::new(key_store), None);
    }

    /// Returns whether every peer must authenticate with a key or a token.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        let state = self.state();
        state.closed || state.key_store.trust_store().is_secure()
    }

    /// Returns whether a certificate was refused since the last call, which may mean that this
    /// node's trust store is stale.
    #[must_use]
    pub fn take_saw_unknown_certificate(&self) -> bool {
        std::mem::take(&mut self.state().met_stranger)
    }

    /// Resets the connections with `peer` that are in TCP's retransmission backoff, which lasts up
    /// to two minutes. Call it while the path works, so that their owners reconnect at once.
    pub fn reset_backed_off(&self, peer: NodeId) {
        let connections = self.state().open.with_peer(peer);
        for connection in connections.iter().filter(|it| it.is_backing_off()) {
            connection.reset();
        }
    }

    /// Closes the connections that `me` dialled to `peer` without the next generation's keys.
    /// Returns whether there were any.
    #[must_use]
    pub fn close_old_key_connections(&self, me: NodeId, peer: NodeId) -> bool {
        let mut state = self.state();
        let next = state
            .key_store
            .trust_store()
            .next_key(me)
            .zip(state.key_store.trust_store().next_key(peer));
        state.open.cut(|it| it.dialled && it.peer == peer && it.keys != next)
    }

    /// Returns the TLS configuration for NBD clients. The caller must validate their certificates.
    ///
    /// # Errors
    /// The node's certificate could not be issued.
    pub fn nbd_config(&self) -> Result<Arc<ServerConfig>, TrustError> {
        self.certificate().map(|certificate| certificate.nbd)
    }

    /// Returns the TLS configuration for API clients.
    ///
    /// # Errors
    /// The node's certificate could not be issued.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, TrustError> {
        self.certificate().map(|certificate| certificate.server)
    }

    fn certificate(&self) -> Result<OwnCertificate, TrustError> {
        let (mut state, issued_s) = (self.state(), now_s());
        if let Some(certificate) =
            state.certificate.as_ref().filter(|it| it.issued_s.abs_diff(issued_s) < RENEW_S)
        {
            return Ok(certificate.clone());
        }
        let own = Arc::new(state.key_store.certify(&state.hosts, issued_s)?);
        let key = key_of(&own.cert)?;
        let client = tls::client_config(Arc::new(KeyPossessionVerifier), Some(own.clone()));
        let nbd = tls::nbd_server_config(Arc::new(KeyPossessionVerifier), own.clone());
        let server = tls::server_config(Arc::new(KeyPossessionVerifier), own);
        Ok(state.certificate.insert(OwnCertificate { issued_s, key, client, server, nbd }).clone())
    }

    /// Like [`greeting::dial`], but connects through this gate.
    ///
    /// # Errors
    ///
    /// Fails if the node cannot be reached, or if either side refuses the connection.
    pub async fn dial(
        &self,
        address: &str,
        hello: &Hello,
    ) -> Result<(Stream, NodeId), GreetingError> {
        self.negotiate(address, hello, Segments::Full).await.map(|(stream, node, _)| (stream, node))
    }

    /// Like [`dial`](Self::dial), and also returns the connection's protocol version. A node that
    /// refuses the version in `hello` is dialled again with the version that it names.
    ///
    /// # Errors
    ///
    /// Also fails if that version is below the [minimum](Self::set_version_min).
    pub async fn negotiate(
        &self,
        address: &str,
        hello: &Hello,
        segments: Segments,
    ) -> Result<(Stream, NodeId, u16), GreetingError> {
        let refused = match self.open(Stream::dial_with(address, segments), address, hello).await {
            Ok((stream, node)) => return Ok((stream, node, hello.version)),
            Err(refused) => refused,
        };
        let lower = refused.offered_version().filter(|version| *version < hello.version);
        let Some(version) = lower else { return Err(refused) };
        let level = self.state().version_min;
        if version < level {
            let cause = format!(
                "the cluster is at feature level {level}, and the node runs an older release that \
                 does not support it; upgrade that node"
            );
            return Err(self.refuse(address, &cause));
        }
        let hello = Hello { version, ..hello.clone() };
        let (stream, node) =
            self.open(Stream::dial_with(address, segments), address, &hello).await?;
        Ok((stream, node, version))
    }

    /// The lowest protocol version that a dialled node may speak.
    #[must_use]
    pub fn version_min(&self) -> u16 {
        self.state().version_min
    }

    /// Stops dialling nodes that speak only lower protocol versions than `version`.
    pub fn set_version_min(&self, version: u16) {
        self.state().version_min = version;
    }

    /// Authenticates and greets the node at `address`, on the stream that `connect` yields.
    ///
    /// # Errors
    /// The node cannot be reached, or either side refuses the connection.
    pub async fn open(
        &self,
        connect: impl Future<Output = io::Result<Stream>>,
        address: &str,
        hello: &Hello,
    ) -> Result<(Stream, NodeId), GreetingError> {
        self.check_joined()?;
        let deadline = Instant::now() + GREETING_MAX;
        let mut stream = greeting::connect(address, connect).await?;
        let greeted = async {
            let mut keys = None;
            if self.is_secure() || self.key_store().trust_store().presents_next_keys() {
                keys = Some(self.start_tls(&mut stream, address, None).await?);
                admission::send(&mut stream, &AdmissionRequest::Node(hello.from)).await?;
                if let AdmissionReply::No(cause) = admission::reply(&mut stream).await? {
                    return Err(self.was_refused(address, cause));
                }
            }
            let peer = match greeting::greet(&mut stream, hello).await {
                Err(GreetingError::Refused(cause)) if cause == TLS_REQUIRED => {
                    Err(self.was_refused(address, cause))
                }
                greeted => greeted,
            }?;
            let kept = self.register(TrackedConnection {
                cutter: stream.cutter(),
                dialled: true,
                peer,
                keys,
            });
            kept.map_err(|cause| self.refuse(address, &cause.to_string()))?;
            Ok(peer)
        };
        let peer = greeting::finish_by(deadline, greeted).await?;
        Ok((stream, peer))
    }

    /// Requests the trust store and the authority's key, as an enrolled node or with a join token.
    ///
    /// # Errors
    /// No node of the expected cluster answers at `address`.
    pub async fn apply(
        &self,
        address: &str,
        applicant: Option<Applicant>,
    ) -> Result<AdmissionReply, GreetingError> {
        let authority = applicant.as_ref().map(|applicant| applicant.token.authority());
        let deadline = Instant::now() + GREETING_MAX;
        let mut stream = greeting::connect(address, Stream::dial(address)).await?;
        let called = async {
            self.start_tls(&mut stream, address, authority).await?;
            let request = match applicant.map(Box::new) {
                Some(applicant) if applicant.is_compute => {
                    AdmissionRequest::ComputeApplication(applicant)
                }
                applicant => AdmissionRequest::Application(applicant),
            };
            Ok(admission::send(&mut stream, &request).await?)
        };
        greeting::finish_by(deadline, called).await?;
        Ok(timeout(JOIN_TIMEOUT, admission::reply(&mut stream))
            .await
            .map_err(io::Error::from)??)
    }

    /// Starts TLS with an enrolled node, or with any node certified by `authority` if it is given.
    /// Returns this node's key and the peer's.
    async fn start_tls(
        &self,
        stream: &mut Stream,
        address: &str,
        authority: Option<Fingerprint>,
    ) -> Result<(Fingerprint, Fingerprint), GreetingError> {
        let certificate = self.certificate()?;
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        stream.connect_tls(certificate.client, name).await?;
        let verified = match authority {
            Some(authority) => check_issuer(stream.peer_certificates(), &[authority], now_s()),
            None => self.identify(stream).map(drop),
        };
        if let Err(TrustError(cause)) = verified {
            let refused = self.refuse(address, &cause);
            // Sending the reason is best effort, here and in `admit`.
            let _ = admission::send(stream, &AdmissionRequest::Refusal(cause)).await;
            return Err(refused);
        }
        Ok((certificate.key, key_of(stream.peer_certificates())?))
    }

    /// Authenticates an inbound connection from the address `from`.
    ///
    /// # Errors
    /// The connection failed or was refused. A refused peer is sent the reason.
    pub async fn admit(
        &self,
        stream: &mut Stream,
        from: &str,
    ) -> Result<InboundPeer, GreetingError> {
        self.check_joined()?;
        // Strip the port, which changes with each attempt, so that log entries deduplicate.
        let host = from.rsplit_once(':').map_or(from, |(host, _)| host);
        let admitted = async {
            let mut keys = None;
            if stream.begins_with_tls().await? {
                let certificate = self.certificate()?;
                stream.accept_tls(certificate.server).await?;
                let verified = match key_of(stream.peer_certificates()) {
                    Ok(key) => match admission::opening(stream).await? {
                        AdmissionRequest::Refusal(cause) => {
                            return Err(self.was_refused(host, cause));
                        }
                        AdmissionRequest::Application(applicant) => {
                            return Ok(InboundPeer::Applicant(key, applicant));
                        }
                        AdmissionRequest::ComputeApplication(mut applicant) => {
                            applicant.is_compute = true;
                            return Ok(InboundPeer::Applicant(key, Some(applicant)));
                        }
                        AdmissionRequest::Restricted(request) => {
                            return Ok(InboundPeer::Restricted(key, request));
                        }
                        AdmissionRequest::Node(claimed) => {
                            self.confirm(stream, claimed).map(|()| key)
                        }
                    },
                    none => none,
                };
                let reply = verified
                    .clone()
                    .map_or_else(|cause| AdmissionReply::No(cause.0), |_| AdmissionReply::Yes);
                let _ = admission::send(stream, &reply).await;
                keys =
                    Some((certificate.key, verified.map_err(|cause| self.refuse(host, &cause.0))?));
            }
            let hello = greeting::hello(stream).await?;
            let connection = TrackedConnection {
                cutter: stream.cutter(),
                dialled: false,
                peer: hello.from,
                keys,
            };
            if let Err(untrusted) = self.register(connection) {
                let reason = untrusted.to_string();
                let refused = self.refuse(host, &reason);
                let _ = greeting::welcome(stream, Welcome::Refused { reason }).await;
                return Err(refused);
            }
            Ok(InboundPeer::Node(hello))
        };
        timeout(GREETING_MAX, admitted).await.unwrap_or(Err(GreetingError::TimedOut))
    }

    /// Fails if this node has yet to join its secure cluster. That is expected, so it is not
    /// logged.
    fn check_joined(&self) -> Result<(), TrustError> {
        match self.is_secure() && !self.key_store().trust_store().is_secure() {
            true => Err(TrustError("this node has not joined yet".to_owned())),
            false => Ok(()),
        }
    }

    fn identify(&self, stream: &Stream) -> Result<NodeId, TrustError> {
        let found = self.key_store().trust_store().identify(stream.peer_certificates(), now_s());
        found.inspect_err(|_| self.state().met_stranger = true)
    }

    fn confirm(&self, stream: &Stream, claimed: NodeId) -> Result<(), TrustError> {
        match self.identify(stream)? {
            node if node == claimed => Ok(()),
            node => Err(TrustError(format!(
                "the certificate belongs to node {node}, but the peer claims to be node \
                 {claimed}; each node needs its own key, and a new node joins with a token"
            ))),
        }
    }

    /// Rechecks and registers a connection under the lock. A trust store that arrived during the
    /// handshake could not close it, because it was not tracked yet.
    fn register(&self, connection: TrackedConnection) -> Result<(), Untrusted> {
        let mut state = self.state();
        match (connection.keys, connection.is_trusted(state.key_store.trust_store())) {
            (None, trusted) if state.closed || !trusted => Err(Untrusted::Plain),
            (Some((_, key)), false) => Err(Untrusted::Key(key, connection.peer)),
            _ => {
                state.open.add(connection);
                Ok(())
            }
        }
    }

    fn refuse(&self, peer: &str, cause: &str) -> GreetingError {
        self.log_refusal("refused a connection with another node", peer, cause);
        GreetingError::Refused(cause.to_owned())
    }

    fn was_refused(&self, peer: &str, cause: String) -> GreetingError {
        self.log_refusal("another node refused this node's connection", peer, &cause);
        GreetingError::Refused(cause)
    }

    fn log_refusal(&self, what: &str, peer: &str, cause: &str) {
        let (mut state, now_s) = (self.state(), now_s());
        if state.logged.0.abs_diff(now_s) >= REFUSAL_LOG_SPAN_S {
            state.logged = (now_s, BTreeSet::new());
        }
        let logged = &mut state.logged.1;
        let has_space = logged.len() < REFUSALS_MAX
            && logged.iter().filter(|[of, ..]| of == peer).count() < PEER_REFUSALS_MAX;
        let is_new = has_space && logged.insert([peer, what, cause].map(str::to_owned));
        drop(state);
        if is_new {
            tracing::warn!(peer, cause, "{what}");
        }
    }
}
