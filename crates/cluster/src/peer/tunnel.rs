//! Carries a connection between two nodes through a third one (ADR 0107).
//!
//! The two ends authenticate and greet each other as usual, so the third node only copies bytes.

use super::{PeerPool, QueryError, encoding};
use holdfast_io::net::{DetachedStream, Hangup, Stream};
use holdfast_link::greeting::{self};
use holdfast_types::NodeId;
use holdfast_wire::{
    Frame,
    peer::{Hello, HelloPurpose, PROTOCOL_VERSION},
};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader, copy_buf, split},
    net::UnixStream,
    time::sleep,
};

/// The buffer of each direction. It is small, because each relayed stripe has its own tunnel.
const BUFFER_BYTES: usize = 64 << 10;
/// The interval between checks for a tunnel that is stuck or abandoned.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to the node `to` through the node `via`.
pub(super) async fn connect(
    links: PeerPool,
    via: NodeId,
    to: NodeId,
    purpose: HelloPurpose,
) -> Result<DetachedStream, QueryError> {
    let (_, address) = links.paths.lock().endpoint(to).ok_or(QueryError::NoNode(to))?;
    let (cluster, from) = (links.identity.cluster(), links.identity.node);
    let hello = Hello { version: PROTOCOL_VERSION, cluster, from, to: Some(to), purpose };
    let tunnel = async {
        let outer = links.open_tunnel(via, to).await.map_err(io::Error::other)?;
        // A stream has at most one TLS session, so the inner session needs a socket of its own.
        let (inner, near) = UnixStream::pair()?;
        tokio::spawn(splice(Stream::unix(near)?, outer));
        Stream::unix(inner)
    };
    let (stream, _) = links.identity.gate.open(tunnel, &address, &hello).await?;
    Ok(stream.detach())
}

/// Serves a member's request for a tunnel. The address comes from this node's own catalogue.
pub(super) async fn serve(links: &PeerPool, mut near: Stream, to: NodeId) {
    let far = dial(links, to).await;
    let answer = encoding::encode_forwarded(far.as_ref().map(|_| Vec::new()).map_err(Clone::clone));
    let sent = greeting::send(&mut near, &Frame::Meta(answer));
    if let (Ok(()), Ok(far)) = (sent.await, far) {
        splice(near, far).await;
    }
}

async fn dial(links: &PeerPool, to: NodeId) -> Result<Stream, QueryError> {
    let address = links.paths.lock().working_address(to).ok_or(QueryError::NoPath(to))?;
    Ok(greeting::connect(&address, Stream::dial(&address)).await?)
}

/// Copies in both directions until one of them ends. `near` leads to the node that has dialled.
pub async fn splice(mut near: Stream, mut far: Stream) {
    let (near_end, far_end) = (near.cutter(), far.cutter());
    let broken = async {
        while near_end.hangup() == Hangup::No && !far_end.is_backing_off() {
            sleep(CHECK_INTERVAL).await;
        }
    };
    {
        let ((from_near, to_near), (from_far, to_far)) = (split(&mut near), split(&mut far));
        tokio::select! {
            () = copy(from_near, to_far) => {}
            () = copy(from_far, to_near) => {}
            () = broken => {}
        }
    }
    // The kernel must not deliver abandoned writes later.
    far.abort();
}

async fn copy(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    // Both ends see the connection close, whatever the cause.
    let _ = copy_buf(&mut BufReader::with_capacity(BUFFER_BYTES, from), &mut to).await;
}
