//! Both ends of a connection: their keys, their sockets, and a runtime for them.

use crate::target::uncounted;
use holdfast_io::net::Stream;
use holdfast_trust::{KeyStore, TrustStore, now_s};
use holdfast_types::NodeId;
use rustls::sign::CertifiedKey;
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// The id of both parties.
pub(crate) const NODE: NodeId = NodeId::from_u128(1);

/// The only node of a secure cluster.
pub(crate) static MEMBER: LazyLock<TlsPeer> = LazyLock::new(TlsPeer::new);
/// The only node of a different cluster.
pub(crate) static STRANGER: LazyLock<TlsPeer> = LazyLock::new(TlsPeer::new);

pub(crate) struct TlsPeer {
    pub(crate) key_store: KeyStore,
    pub(crate) shown: Arc<CertifiedKey>,
    pub(crate) made_s: u64,
}

impl TlsPeer {
    fn new() -> Self {
        uncounted(|| {
            let (key_store, made_s) =
                (must(KeyStore::recreate(&TrustStore::default(), NODE)), now_s());
            Self { shown: Arc::new(must(key_store.certify(&[], made_s))), key_store, made_s }
        })
    }
}

/// Unwraps a result that must be `Ok` for every fuzz input.
#[track_caller]
pub(crate) fn must<T>(result: Result<T, impl Debug>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error:?}"),
    }
}

pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    thread_local! {
        static RUNTIME: Runtime = uncounted(|| must(Builder::new_current_thread().enable_all().build()));
    }
    RUNTIME.with(|runtime| runtime.block_on(work))
}

/// Creates a connected pair of streams. This must be called within [`block_on`].
pub(crate) fn connection() -> (Stream, Stream) {
    // Unlike Rust's `main`, libFuzzer's does not ignore SIGPIPE. The handler stays installed after
    // the listener is dropped.
    drop(must(signal(SignalKind::pipe())));
    let (near, far) = must(UnixStream::pair());
    (must(Stream::unix(near)), must(Stream::unix(far)))
}

/// Sends as much of `bytes` as the other side accepts, and then shuts down the write side.
pub(crate) async fn send_and_close(stream: &mut Stream, bytes: &[u8]) {
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
}
