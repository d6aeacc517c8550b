//! Connects a restricted node to a storage node, through another one if the direct path fails.
//!
//! The two ends authenticate each other as usual, so the third node only copies encrypted bytes.

use crate::{
    identity::Identity,
    paths::Paths,
    uplink::{QUICK_MAX, exchange},
};
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use holdfast_api::types::ErrorCode;
use holdfast_cluster::peer::{
    restricted::{Reply, Request},
    splice,
};
use holdfast_io::net::{Segments, Stream};
use holdfast_link::gate::restricted::{authenticate, dial};
use holdfast_trust::{Fingerprint, RestrictedKey};
use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tokio::{
    net::UnixStream,
    time::{sleep, timeout},
};

/// The head start of the direct path. TCP repeats a lost first packet after a second.
const HEAD_START: Duration = Duration::from_millis(1200);
/// The number of nodes that one attempt asks for a tunnel.
const FORWARDERS_MAX: usize = 3;
/// The interval between checks of a node that carries a tunnel.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The number of failed checks in a row that ends a tunnel.
const MISSES_MAX: usize = 2;

/// The paths that a connection may take.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    /// For short messages: any path, with segments that pass a wrong MTU.
    Control,
    /// For NBD: the direct path unless it fails its probes, or else a detour.
    Data,
    /// The direct path, with full segments.
    Direct,
    /// A tunnel, or else the direct path. Both have small segments.
    Detour,
}

/// Returns the first connection that succeeds. The caller sets the deadline.
pub(crate) async fn connect(
    identity: &Identity,
    paths: &Paths,
    key: &RestrictedKey,
    address: &str,
    route: Route,
) -> io::Result<Stream> {
    let full = dial(address, key, identity.contacts.authority).boxed();
    let small = dial_small(address, key, identity.contacts.authority).boxed();
    let tunnel = async move {
        let stream = through_others(identity, key, address).await;
        stream.ok_or_else(|| io::Error::other("no other node reaches it either"))
    };
    let tunnel = tunnel.boxed();
    match route {
        Route::Control => race(small, HEAD_START, tunnel).await,
        Route::Direct => full.await,
        Route::Data if !paths.is_avoided(address) => {
            let direct = async move {
                let stream = full.await?;
                paths.add_direct(address, &stream);
                io::Result::Ok(stream)
            };
            race(direct.boxed(), HEAD_START, race(tunnel, HEAD_START / 2, small).boxed()).await
        }
        Route::Data | Route::Detour => race(tunnel, HEAD_START / 2, small).await,
    }
}

/// Starts `second` when `first` has failed or used up its head start. An error is that of `first`.
async fn race<'a>(
    mut first: BoxFuture<'a, io::Result<Stream>>,
    head_start: Duration,
    mut second: BoxFuture<'a, io::Result<Stream>>,
) -> io::Result<Stream> {
    let early = timeout(head_start, &mut first).await;
    let outcome = match early {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            outcome = &mut first => outcome,
            outcome = &mut second => match outcome {
                Ok(stream) => return Ok(stream),
                Err(_) => return first.await,
            },
        },
    };
    match outcome {
        Ok(stream) => Ok(stream),
        Err(error) => second.await.or(Err(error)),
    }
}

async fn dial_small(
    address: &str,
    key: &RestrictedKey,
    authority: Fingerprint,
) -> io::Result<Stream> {
    authenticate(Stream::dial_with(address, Segments::Small).await?, key, authority).await
}

async fn through_others(identity: &Identity, key: &RestrictedKey, address: &str) -> Option<Stream> {
    /// Makes each attempt begin with other nodes.
    static TURN: AtomicUsize = AtomicUsize::new(0);
    let mut others = identity.contacts.addresses.clone();
    let own = others.iter().position(|it| it == address)?;
    others.remove(own);
    let first = TURN.fetch_add(1, Ordering::Relaxed).checked_rem(others.len())?;
    others.rotate_left(first);
    let request = Request::Tunnel { address: address.to_owned() };
    let mut attempts = FuturesUnordered::new();
    for via in others.into_iter().take(FORWARDERS_MAX) {
        attempts.push(open(identity, via, &request));
    }
    let (via, outer) = loop {
        if let Some(tunnel) = attempts.next().await? {
            break tunnel;
        }
    };
    drop(attempts);
    // A stream has at most one TLS session, so the inner session needs a socket of its own.
    let (inner, near) = UnixStream::pair().ok()?;
    let (inner, near) = (Stream::unix(inner).ok()?, Stream::unix(near).ok()?);
    tokio::spawn(carry(key.clone(), identity.contacts.authority, via.clone(), near, outer));
    let stream = authenticate(inner, key, identity.contacts.authority).await.ok()?;
    tracing::warn!(address, via, "a storage node answers only through another one");
    Some(stream)
}

/// Asks the node at `via` for a tunnel, with the key that it lists.
async fn open(identity: &Identity, via: String, request: &Request) -> Option<(String, Stream)> {
    for key in identity.keys.candidates() {
        let mut stream = dial_small(&via, key, identity.contacts.authority).await.ok()?;
        match exchange(&mut stream, &via, request, QUICK_MAX).await {
            Ok(Reply::Done) => return Some((via, stream)),
            Err(error) if error.code == ErrorCode::Unauthorized => {}
            _ => break,
        }
    }
    None
}

/// Copies bytes while the node at `via` answers. The kernel of a hung node keeps a tunnel open.
async fn carry(
    key: RestrictedKey,
    authority: Fingerprint,
    via: String,
    near: Stream,
    outer: Stream,
) {
    let far = outer.cutter();
    let hung = async {
        let mut misses = 0;
        while misses < MISSES_MAX {
            sleep(CHECK_INTERVAL).await;
            // A failed handshake is an answer too, because the authority may have changed.
            let answers = timeout(QUICK_MAX, dial_small(&via, &key, authority)).await.is_ok();
            misses = if answers { 0 } else { misses + 1 };
        }
        far.reset();
    };
    tokio::select! {
        () = splice(near, outer) => {}
        () = hung => {}
    }
}
