//! Serves the API.

use crate::{Service, routes};
use axum::Router;
use holdfast_io::net::Listener;
use hyper::server::conn::http1;
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use std::{io, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    time::{sleep, timeout},
};

/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Longest wait, at a stop, for requests under way: a client that sent a part of one
/// would hold the stop up for ever.
const FINISH_MAX: Duration = Duration::from_secs(2);

/// Serves until `stop` resolves, then lets requests under way finish, if they do soon.
pub async fn serve(
    listener: Listener,
    service: Arc<dyn Service>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let router = routes::router(service);
    let stopping = watch::Sender::new(());
    let mut stop = pin!(stop);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stop => break,
        };
        let Ok((stream, _)) = accepted else {
            sleep(ACCEPT_RETRY).await;
            continue;
        };
        let (router, mut stopped) = (router.clone(), stopping.subscribe());
        tokio::spawn(async move { connection(stream, router, stopped.changed()).await });
    }
    drop(listener);
    stopping.send_replace(());
    // Each connection has a receiver until it ends.
    let _ = timeout(FINISH_MAX, stopping.closed()).await;
    Ok(())
}

/// Answers one client until it leaves, or until `stop` and the end of its request. HTTP/1 only: `axum::serve` would
/// speak HTTP/2 as well, because the CSI driver has that compiled in.
pub async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    stop: impl Future,
) {
    let service = TowerToHyperService::new(router);
    let mut served = pin!(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    // What goes wrong with a connection is its client's to notice.
    tokio::select! {
        _ = &mut served => return,
        _ = stop => served.as_mut().graceful_shutdown(),
    }
    let _ = served.await;
}
