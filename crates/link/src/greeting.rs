//! The greeting that opens every connection between two nodes, on either side of it.
//!
//! The dialling node sends a [`Hello`] and waits for the [`Welcome`] before it sends anything else.
//! No data is therefore read ahead, and the socket can move to another thread between the two
//! frames.

use holdfast_dial::DialError;
use holdfast_io::net::Stream;
use holdfast_types::{ClusterId, NodeId};
use holdfast_wire::{
    Frame, FrameError, KindSet,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION, Welcome},
    plain,
};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout, timeout_at},
};

/// The timeout for connecting and greeting. It allows many round trips on any network that suits
/// replication, and is shorter than the timeout for a lost node.
pub const GREETING_MAX: Duration = Duration::from_secs(2);

/// Every release begins its refusal of an unknown version with these words and its own version.
/// Version negotiation parses them, so they must never change.
const VERSION_PREFIX: &str = "this node speaks version ";

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub enum GreetingError {
    /// The other node cannot be reached.
    #[error(transparent)]
    Io(io::Error),
    /// The stream ended before a whole message had arrived.
    #[error("the other node closed the connection")]
    Closed,
    /// The peer sent a malformed or unexpected frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// One side refused the connection. The text gives the cause and the remedy.
    #[error("refused: {0}")]
    Refused(String),
    /// A different node answered at the address.
    #[error("node {found} answered where node {wanted} should be; its address may have moved")]
    Other {
        /// The node that was dialled.
        wanted: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The lookup or the connection attempt did not end in time.
    #[error(transparent)]
    Unreached(DialError),
    /// The peer did not answer in time.
    #[error("no answer within {} s", GREETING_MAX.as_secs())]
    TimedOut,
}

impl From<io::Error> for GreetingError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Closed,
            _ => Self::Io(error),
        }
    }
}

impl GreetingError {
    /// The highest version that the other node speaks, if it has refused a different one.
    pub(crate) fn offered_version(&self) -> Option<u16> {
        let Self::Refused(reason) = self else { return None };
        reason.strip_prefix(VERSION_PREFIX)?.split(' ').next()?.parse().ok()
    }
}

/// Why a node refuses a [`Hello`]. The peer receives the text in [`Welcome::Refused`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloRefusal {
    /// The peer speaks this unsupported version.
    #[error(
        "{VERSION_PREFIX}{PROTOCOL_VERSION} of the protocol between nodes, not {0}; run the same \
         release of holdfast on every node"
    )]
    Version(u16),
    /// The peer dialled a node other than this one.
    #[error("this is node {0}; its data directory was replaced, or another node had the address")]
    OtherNode(NodeId),
    /// This node is in the first cluster, and the peer is in the second.
    #[error("this node is in cluster {0}, not in {1}; check the peers' addresses")]
    OtherCluster(ClusterId, ClusterId),
    /// The peer has no cluster.
    #[error("the connecting node must join the cluster first")]
    PeerNotJoined,
    /// This node has no cluster.
    #[error("this node has not joined a cluster yet; try again")]
    NotJoined,
}

/// Checks whether the node `me` of `cluster` accepts a connection that opened with `hello`.
pub fn check(hello: &Hello, me: NodeId, cluster: Option<ClusterId>) -> Result<(), HelloRefusal> {
    if !(1..=PROTOCOL_VERSION).contains(&hello.version) {
        return Err(HelloRefusal::Version(hello.version));
    }
    if hello.to.is_some_and(|to| to != me) {
        return Err(HelloRefusal::OtherNode(me));
    }
    match (hello.cluster, cluster) {
        (Some(theirs), Some(ours)) if theirs != ours => {
            Err(HelloRefusal::OtherCluster(ours, theirs))
        }
        // A node outside a cluster may connect only to the metadata service, in order to join.
        (Some(_), Some(_)) => Ok(()),
        _ if hello.purpose == HelloPurpose::Meta => Ok(()),
        (None, _) => Err(HelloRefusal::PeerNotJoined),
        (Some(_), None) => Err(HelloRefusal::NotJoined),
    }
}

/// Connects to `address` (`host:port`) over plain TCP and sends `hello`. Returns the stream, ready
/// for the purpose that `hello` names, and the id of the node that answered.
///
/// # Errors
/// The connection failed or was refused.
pub async fn dial(address: &str, hello: &Hello) -> Result<(Stream, NodeId), GreetingError> {
    let deadline = Instant::now() + GREETING_MAX;
    let mut stream = connect(address, Stream::dial(address)).await?;
    let node = finish_by(deadline, greet(&mut stream, hello)).await?;
    Ok((stream, node))
}

/// Waits up to [`GREETING_MAX`] for an attempt to connect to `address`.
///
/// # Errors
/// The attempt has failed, or has not ended. The error names the step.
pub async fn connect(
    address: &str,
    attempt: impl Future<Output = io::Result<Stream>>,
) -> Result<Stream, GreetingError> {
    let ended = timeout(GREETING_MAX, attempt).await;
    Ok(ended
        .map_err(|_| GreetingError::Unreached(DialError::cancelled(address, GREETING_MAX)))??)
}

/// Gives the exchange on a new connection the time that [`connect`] has left.
pub(crate) async fn finish_by<T>(
    deadline: Instant,
    exchange: impl Future<Output = Result<T, GreetingError>>,
) -> Result<T, GreetingError> {
    timeout_at(deadline, exchange).await.unwrap_or(Err(GreetingError::TimedOut))
}

/// Sends `hello`, and returns the id of the node that accepted it.
pub(crate) async fn greet(stream: &mut Stream, hello: &Hello) -> Result<NodeId, GreetingError> {
    let sent = send(stream, &Frame::Hello(hello.clone()));
    sent.await?;
    match receive(stream, KindSet::WELCOME).await? {
        Frame::Welcome(Welcome::Accepted { node }) => match hello.to {
            Some(wanted) if wanted != node => Err(GreetingError::Other { wanted, found: node }),
            _ => Ok(node),
        },
        Frame::Welcome(Welcome::Refused { reason }) => Err(GreetingError::Refused(reason)),
        _ => unreachable!("the receiver filters frame kinds"),
    }
}

/// Receives the `Hello` on an inbound connection.
///
/// # Errors
/// No valid `Hello` arrived in time.
pub async fn hello(stream: &mut Stream) -> Result<Hello, GreetingError> {
    let received = async {
        match receive(stream, KindSet::HELLO).await? {
            Frame::Hello(hello) => Ok(hello),
            _ => unreachable!("the receiver filters frame kinds"),
        }
    };
    timeout(GREETING_MAX, received).await.unwrap_or(Err(GreetingError::TimedOut))
}

/// Answers a greeting.
///
/// # Errors
/// The other side is gone.
pub async fn welcome(stream: &mut Stream, answer: Welcome) -> Result<(), GreetingError> {
    let sent = send(stream, &Frame::Welcome(answer));
    timeout(GREETING_MAX, sent).await.unwrap_or(Err(GreetingError::TimedOut))
}

/// Sends a frame that has no payload. The frame is not part of the future, which may
/// therefore move between threads.
///
/// # Errors
/// Fails on an I/O error, or if the message is too large for its frame kind.
pub fn send<'a, S: AsyncWrite + Unpin>(
    stream: &'a mut S,
    frame: &Frame,
) -> impl Future<Output = Result<(), GreetingError>> + use<'a, S> {
    let encoded = plain::encode(frame);
    async move {
        stream.write_all(&encoded?).await?;
        Ok(())
    }
}

/// Like [`send`], but encodes the frame into the reusable buffer `bytes`.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too large for its frame kind.
pub async fn send_with(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &Frame,
    bytes: &mut Vec<u8>,
) -> Result<(), GreetingError> {
    plain::encode_into(frame, bytes)?;
    stream.write_all(bytes).await?;
    Ok(())
}

/// Receives one frame without payload, of one of the given kinds. This is not cancel-safe, because
/// a partly read frame leaves the stream unusable.
///
/// # Errors
/// Fails on an I/O error, or if the data is not a valid frame of the given kinds.
pub async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    kinds: KindSet,
) -> Result<Frame, GreetingError> {
    receive_with(stream, kinds, &mut Vec::new()).await
}

/// Like [`receive`], but reads the body into the reusable buffer `body`.
///
/// # Errors
///
/// Fails on an I/O error, or if the data is not a valid frame of the given kinds.
pub async fn receive_with(
    stream: &mut (impl AsyncRead + Unpin),
    kinds: KindSet,
    body: &mut Vec<u8>,
) -> Result<Frame, GreetingError> {
    let mut header = [0; plain::HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let body_bytes = plain::body_bytes(&header, kinds)?;
    // Grow the buffer as data arrives, so that a claimed length alone allocates nothing.
    body.clear();
    stream.take(body_bytes as u64).read_to_end(body).await?;
    if body.len() < body_bytes {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(plain::decode(&header, body, kinds)?)
}
