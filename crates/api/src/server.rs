//! Serves the API in plain text and over TLS on one port, and limits the resources of connections.

mod browser;
mod console;
pub(crate) mod router;

use crate::{
    RequestOrigin, Service,
    types::{ErrorBody, ErrorCode},
};
use axum::Router;
use holdfast_io::net::{Address, Listener, Stream};
use holdfast_link::handshakes::{HandshakeLimiter, HandshakeTicket, SuspendedHandshake};
use hyper::{
    Request,
    body::{Bytes, Incoming},
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use std::{
    io,
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{sleep, timeout},
};

/// The pause after a failed accept, usually for lack of file descriptors, which prevents spinning.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The grace period for in-flight requests at shutdown. Without it, a client that sent part of a
/// request would block the shutdown.
const FINISH_MAX: Duration = Duration::from_secs(2);
/// The timeout for the TLS handshake, and for the header of each request.
const HEADER_WAIT: Duration = Duration::from_secs(10);
/// The header size limit, which is many times what any known client sends.
pub(crate) const HEADER_BYTES_MAX: usize = 32 << 10;
/// The limit on a listener's connections that have made an authorized request. A
/// [`HandshakeLimiter`] limits the others separately, so they cannot displace these.
const CONNECTIONS_MAX: usize = 512;

/// The state that the requests of one connection share.
#[derive(Clone, Debug)]
pub struct ConnectionContext {
    pub(crate) origin: RequestOrigin,
    slot: Option<Arc<ConnectionSlot>>,
}

#[derive(Debug)]
struct ConnectionSlot {
    unauthenticated: HandshakeTicket,
    all: Arc<Semaphore>,
    taken: OnceLock<(SuspendedHandshake, OwnedSemaphorePermit)>,
}

/// A connection that does not count towards a listener's limits.
impl From<RequestOrigin> for ConnectionContext {
    fn from(origin: RequestOrigin) -> Self {
        Self { origin, slot: None }
    }
}

impl ConnectionContext {
    /// Moves the connection from the unauthenticated limit to the authenticated one.
    pub(crate) fn mark_authenticated(&self) -> Result<(), ErrorBody> {
        if let Some(slot) = self.slot.as_ref().filter(|slot| slot.taken.get().is_none()) {
            let permit = slot.all.clone().try_acquire_owned().map_err(|_| {
                let message =
                    format!("the API has reached its limit of {CONNECTIONS_MAX} connections");
                ErrorBody::new(ErrorCode::Unavailable, message, "try again")
            })?;
            slot.taken.get_or_init(|| (slot.unauthenticated.suspend_handshake(), permit));
        }
        Ok(())
    }
}

/// Serves until `stop` resolves, then gives in-flight requests a short grace period.
pub async fn serve(
    listener: Listener,
    service: Arc<dyn Service>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let router = router::router(service.clone());
    let (unauthenticated, all) =
        (HandshakeLimiter::default(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    let stopping = watch::Sender::new(());
    let mut stop = pin!(stop);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let Ok((mut stream, from)) = accepted else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let mut handshake = unauthenticated.enter();
        let slot = Some(Arc::new(ConnectionSlot {
            unauthenticated: handshake.ticket(),
            all: all.clone(),
            taken: OnceLock::new(),
        }));
        let (service, router, mut stopped) =
            (service.clone(), router.clone(), stopping.subscribe());
        let served = async move {
            let opened = tokio::select! {
                opened = timeout(HEADER_WAIT, open(&mut stream, from, &*service)) => opened,
                _ = stopped.changed() => return,
            };
            if let Ok(Ok(origin)) = opened {
                connection(stream, ConnectionContext { origin, slot }, router, stopped.changed())
                    .await;
            }
        };
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = handshake.lost() => {}
            }
        });
        // In a burst, each connection gets to run before later ones can evict it.
        tokio::task::yield_now().await;
    }
    drop(listener);
    stopping.send_replace(());
    // Each connection has a receiver until it ends.
    let _ = timeout(FINISH_MAX, stopping.closed()).await;
    Ok(())
}

/// Answers every request on a Unix socket with `error` for some time. A node does so while it cannot
/// open the state that its [`Service`] needs.
pub async fn refuse_for(socket: &Listener, error: ErrorBody, time: Duration) {
    // The body is read, because closing a socket with unread data resets the connection.
    let router: Router = Router::new().fallback(move |_: Bytes| std::future::ready(error));
    let until = tokio::time::Instant::now() + time;
    while let Ok(Ok((stream, _))) = tokio::time::timeout_at(until, socket.accept()).await {
        let context = ConnectionContext::from(RequestOrigin::Socket(stream.peer_uid()));
        tokio::spawn(connection(stream, context, router.clone(), sleep(FINISH_MAX)));
    }
    tokio::time::sleep_until(until).await;
}

async fn open(
    stream: &mut Stream,
    from: Address,
    service: &dyn Service,
) -> io::Result<RequestOrigin> {
    let Address::Tcp(from) = from else { return Ok(RequestOrigin::Socket(stream.peer_uid())) };
    if !stream.begins_with_tls().await? {
        return Ok(RequestOrigin::Plain(from));
    }
    stream.accept_tls(service.tls().ok_or(io::ErrorKind::Unsupported)?).await?;
    Ok(RequestOrigin::Tls(from))
}

/// Serves one connection until the client closes it, or until `stop` resolves and the current
/// request ends. It speaks only HTTP/1, whereas `axum::serve` would also accept HTTP/2, because the
/// CSI driver enables that feature.
pub async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    context: ConnectionContext,
    router: Router,
    stop: impl Future,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(context.clone());
        router.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_WAIT).max_buf_size(HEADER_BYTES_MAX);
    let mut served = pin!(http.serve_connection(TokioIo::new(stream), service));
    // Connection errors are not logged, because the client reports them.
    tokio::select! {
        _ = &mut served => return,
        _ = stop => served.as_mut().graceful_shutdown(),
    }
    let _ = served.await;
}
