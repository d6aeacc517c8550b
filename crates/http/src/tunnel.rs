//! Asks a proxy for a tunnel, with CONNECT (RFC 9110, section 9.3.6) or SOCKS 5 (RFC 1928).

use crate::connector::Socket;
use http_body_util::Empty;
use hyper::{Request, StatusCode, Uri, body::Bytes, client::conn::http1, header};
use hyper_util::{
    client::{legacy::connect::proxy::SocksV5, proxy::matcher::Intercept},
    rt::TokioIo,
};
use std::{future::ready, io};
use tower::Service as _;

/// Turns a connection to `proxy` into one to `address`. The proxy resolves the name.
pub(crate) async fn open(socket: Socket, proxy: &Intercept, address: &str) -> io::Result<Socket> {
    match proxy.uri().scheme_str() {
        Some("socks5" | "socks5h") => socks(socket, proxy, address).await,
        _ => connect(socket, proxy, address).await,
    }
}

pub(crate) fn refusal(status: StatusCode) -> io::Error {
    io::Error::other(format!("it answers {status}"))
}

async fn connect(socket: Socket, proxy: &Intercept, address: &str) -> io::Result<Socket> {
    let mut request = Request::connect(address).header(header::HOST, address);
    if let Some(password) = proxy.basic_auth() {
        request = request.header(header::PROXY_AUTHORIZATION, password);
    }
    let request = request.header(header::USER_AGENT, crate::USER_AGENT);
    let request = request.body(Empty::<Bytes>::new()).map_err(io::Error::other)?;
    // Simple proxies compare the names of headers in their usual case.
    let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(socket));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let tunnel = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if !response.status().is_success() {
            return Err(refusal(response.status()));
        }
        let upgraded = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
        Ok(Box::new(TokioIo::new(upgraded)) as Socket)
    };
    // The connection makes progress only while it is polled. If it fails, so does the response.
    let driver = async {
        let _ = connection.with_upgrades().await;
        std::future::pending().await
    };
    tokio::select! {
        tunnel = tunnel => tunnel,
        never = driver => never,
    }
}

async fn socks(socket: Socket, proxy: &Intercept, address: &str) -> io::Result<Socket> {
    let mut socket = Some(TokioIo::new(socket));
    let opened = tower::service_fn(move |_: Uri| ready(socket.take().ok_or("it was used already")));
    let mut client = SocksV5::new(proxy.uri().clone(), opened);
    if let Some((user, password)) = proxy.raw_auth() {
        client = client.with_auth(user.to_owned(), password.to_owned());
    }
    let tunnel = client.call(address.parse().map_err(io::Error::other)?).await;
    Ok(tunnel.map_err(|it| io::Error::other(it.to_string()))?.into_inner())
}
