//! Serves the API, plain and by TLS on one port, and bounds what a connection may take.

use crate::{
    RequestOrigin, Service, routes,
    types::{ErrorBody, ErrorCode},
};
use axum::Router;
use holdfast_io::net::{Address, Listener, Stream};
use holdfast_link::handshakes::{HandshakeLimiter, HandshakeTicket, SuspendedHandshake};
use hyper::{
    Request,
    body::Incoming,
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

/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Longest wait, at a stop, for requests under way: a client that sent a part of one
/// would hold the stop up for ever.
const FINISH_MAX: Duration = Duration::from_secs(2);
/// For the handshake, and for the header of each request.
const HEADER_WAIT: Duration = Duration::from_secs(10);
/// Many times what any client sends.
pub(crate) const HEADER_BYTES_MAX: usize = 32 << 10;
/// Connections of a listener that have asked for something that they may. Others count as [`HandshakeLimiter`], and take
/// no place from these.
const CONNECTIONS_MAX: usize = 512;

/// A connection, as its requests know it.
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

/// One that no listener counts.
impl From<RequestOrigin> for ConnectionContext {
    fn from(origin: RequestOrigin) -> Self {
        Self { origin, slot: None }
    }
}

impl ConnectionContext {
    /// Its client is a stranger no more.
    pub(crate) fn mark_authenticated(&self) -> Result<(), ErrorBody> {
        if let Some(slot) = self.slot.as_ref().filter(|slot| slot.taken.get().is_none()) {
            let permit = slot.all.clone().try_acquire_owned().map_err(|_| {
                let message =
                    format!("the API has reached its limit of {CONNECTIONS_MAX} connections");
                ErrorBody::new(ErrorCode::Unavailable, message, "try again")
            })?;
            slot.taken.get_or_init(|| (slot.unauthenticated.step_aside(), permit));
        }
        Ok(())
    }
}

/// Serves until `stop` resolves, then lets requests under way finish, if they do soon.
pub async fn serve(
    listener: Listener,
    service: Arc<dyn Service>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let router = routes::router(service.clone());
    let (strangers, all) = (HandshakeLimiter::default(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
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
        let mut place = strangers.enter();
        let slot = Some(Arc::new(ConnectionSlot {
            unauthenticated: place.ticket(),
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
                () = place.lost() => {}
            }
        });
        // Of many that come at once, each is heard before the next ones can take its place.
        tokio::task::yield_now().await;
    }
    drop(listener);
    stopping.send_replace(());
    // Each connection has a receiver until it ends.
    let _ = timeout(FINISH_MAX, stopping.closed()).await;
    Ok(())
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

/// Answers one client until it leaves, or until `stop` and the end of its request. HTTP/1 only: `axum::serve` would
/// speak HTTP/2 as well, because the CSI driver has that compiled in.
pub async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    visit: ConnectionContext,
    router: Router,
    stop: impl Future,
) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(visit.clone());
        router.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_WAIT).max_buf_size(HEADER_BYTES_MAX);
    let mut served = pin!(http.serve_connection(TokioIo::new(stream), service));
    // What goes wrong with a connection is its client's to notice.
    tokio::select! {
        _ = &mut served => return,
        _ = stop => served.as_mut().graceful_shutdown(),
    }
    let _ = served.await;
}
