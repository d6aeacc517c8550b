//! The greeting that opens every connection between two nodes, on either side of it.
//!
//! The one who connects sends a [`Hello`] and then waits; the other answers with a
//! [`Welcome`], and only then does what the connection is for begin. Nothing
//! follows a greeting before it is answered, so that a socket can move
//! to another thread between the two frames with nothing read ahead.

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
    time::timeout,
};

/// A connection and its greeting take no longer than this: many round trips of any
/// network that a quorum is worth waiting for on, less than what a lost node is given.
pub const GREETING_MAX: Duration = Duration::from_secs(2);

/// Every release begins its refusal of an unknown version with these words and its own version.
/// Version negotiation parses them, so they must never change.
const SPEAKS: &str = "this node speaks version ";

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum GreetingError {
    /// The other node cannot be reached, or has closed the connection.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// What came is no frame, or not the right one.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The other node does not want it: cause and remedy.
    #[error("refused: {0}")]
    Refused(String),
    /// Somebody else answered.
    #[error("node {found} answered where node {wanted} should be; its address may have moved")]
    Other {
        /// Who it should be.
        wanted: NodeId,
        /// Who it is.
        found: NodeId,
    },
    /// Nobody answered in time.
    #[error("no answer within {} s", GREETING_MAX.as_secs())]
    TimedOut,
}

impl GreetingError {
    /// The highest version that the other node speaks, if it has refused a different one.
    pub(crate) fn offered_version(&self) -> Option<u16> {
        let Self::Refused(reason) = self else { return None };
        reason.strip_prefix(SPEAKS)?.split(' ').next()?.parse().ok()
    }
}

/// Whether the node `me` of `cluster` takes a connection that opened with `hello`.
///
/// # Errors
/// Cause and remedy, for [`Welcome::Refused`].
pub fn check(hello: &Hello, me: NodeId, cluster: Option<ClusterId>) -> Result<(), String> {
    if !(1..=PROTOCOL_VERSION).contains(&hello.version) {
        return Err(format!(
            "{SPEAKS}{PROTOCOL_VERSION} of the protocol between nodes, not {}; run the same \
             release of holdfast on every node",
            hello.version
        ));
    }
    if hello.to.is_some_and(|to| to != me) {
        return Err(format!(
            "this is node {me}; its data directory was replaced, or another node had the address"
        ));
    }
    match (hello.cluster, cluster) {
        (Some(theirs), Some(ours)) if theirs != ours => Err(format!(
            "this node is in cluster {ours}, not in {theirs}; check the peers' addresses"
        )),
        // Who is in no cluster may ask to join one; everything else is between members.
        (Some(_), Some(_)) => Ok(()),
        _ if hello.purpose == HelloPurpose::Meta => Ok(()),
        (None, _) => Err("the connecting node must join the cluster first".to_owned()),
        (Some(_), None) => Err("this node has not joined a cluster yet; try again".to_owned()),
    }
}

/// Connects to `address` (`host:port`) by plain TCP and greets. The stream carries what `hello` says from
/// here on; also says who answered.
///
/// # Errors
/// No connection, or a refusal.
pub async fn dial(address: &str, hello: &Hello) -> Result<(Stream, NodeId), GreetingError> {
    let greeted = async {
        let mut stream = Stream::dial(address).await?;
        let node = greet(&mut stream, hello).await?;
        Ok((stream, node))
    };
    timeout(GREETING_MAX, greeted).await.unwrap_or(Err(GreetingError::TimedOut))
}

/// Greets, and says who answered.
pub(crate) async fn greet(stream: &mut Stream, hello: &Hello) -> Result<NodeId, GreetingError> {
    let sent = send(stream, &Frame::Hello(hello.clone()));
    sent.await?;
    match receive(stream, KindSet::WELCOME).await? {
        Frame::Welcome(Welcome::Accepted { node }) => match hello.to {
            Some(wanted) if wanted != node => Err(GreetingError::Other { wanted, found: node }),
            _ => Ok(node),
        },
        Frame::Welcome(Welcome::Refused { reason }) => Err(GreetingError::Refused(reason)),
        _ => unreachable!("no other kind was asked for"),
    }
}

/// Receives the greeting of whoever connected.
///
/// # Errors
/// None came, or something else did.
pub async fn hello(stream: &mut Stream) -> Result<Hello, GreetingError> {
    let received = async {
        match receive(stream, KindSet::HELLO).await? {
            Frame::Hello(hello) => Ok(hello),
            _ => unreachable!("no other kind was asked for"),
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
/// Those of the stream; the message is larger than a frame of its kind may be.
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

/// Receives one frame without payload, of one of the given kinds. Not cancel-safe:
/// a stream of which half a frame was read is of no more use.
///
/// # Errors
/// Those of the stream; what came is no such frame.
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
    // Grows as bytes come: a length alone gets no memory.
    body.clear();
    stream.take(body_bytes as u64).read_to_end(body).await?;
    if body.len() < body_bytes {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    Ok(plain::decode(&header, body, kinds)?)
}
