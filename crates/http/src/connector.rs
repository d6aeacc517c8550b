//! Opens one connection, step by step: TCP, the proxy's tunnel, and TLS.

use crate::{
    Authorities, Policy,
    authorities::Loader,
    identity, tunnel,
    verifier::{self, Verifier},
};
use holdfast_dial::{CertificateFault, DialError, Step};
use hyper::{
    Uri,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_util::{
    client::{
        legacy::connect::{Connected, Connection},
        proxy::matcher::Intercept,
    },
    rt::TokioIo,
};
use rustls::{ClientConfig, pki_types::ServerName};
use socket2::{SockRef, TcpKeepalive};
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpSocket,
    time::timeout,
};
use tokio_rustls::TlsConnector;

/// The idle time before the first keepalive probe, and between two probes.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// A connection whose data or probes stay unacknowledged for this long is dead.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub(crate) type Socket = Box<dyn Duplex>;

#[derive(Clone, Debug)]
pub(crate) struct Connector {
    policy: Arc<Policy>,
    of_servers: Arc<Loader>,
    of_proxies: Arc<Loader>,
}

pub(crate) fn port_of(uri: &Uri) -> u16 {
    uri.port_u16().unwrap_or(match uri.scheme_str() {
        Some("https") => 443,
        Some("socks5" | "socks5h") => 1080,
        _ => 80,
    })
}

/// Returns the `HOST:PORT` of a URL.
pub(crate) fn address_of(uri: &Uri) -> String {
    format!("{}:{}", uri.host().unwrap_or_default(), port_of(uri))
}

fn prepare(socket: &TcpSocket) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))
}

impl Connector {
    pub(crate) fn new(policy: Arc<Policy>) -> Self {
        // A server's private authority seldom signs the proxy's certificate as well.
        let of_proxies = match policy.authorities.clone() {
            Authorities::Only(named) => Authorities::SystemAnd(named),
            other => other,
        };
        let [of_servers, of_proxies] =
            [policy.authorities.clone(), of_proxies].map(|it| Arc::new(Loader::new(it)));
        Self { policy, of_servers, of_proxies }
    }

    async fn open(self, uri: Uri) -> Result<Stream, DialError> {
        let (address, is_forwarded) = (address_of(&uri), self.policy.proxies.forwards(&uri));
        let of_proxy = |cause| DialError::new(Step::Proxy, &address, cause);
        let proxy = self.policy.proxies.to(&uri).map_err(|it| of_proxy(io::Error::other(it)))?;
        let mut socket = match proxy {
            None => self.dial(&address).await?,
            Some(proxy) => self.through(&proxy, &address, is_forwarded).await?,
        };
        if uri.scheme_str() == Some("https") {
            let name = self.policy.server_name.as_deref();
            socket = self.secure(socket, &uri, name, &self.of_servers).await?;
        }
        Ok(Stream { socket: TokioIo::new(socket), is_forwarded })
    }

    async fn dial(&self, address: &str) -> Result<Socket, DialError> {
        Ok(Box::new(holdfast_dial::connect_with(address, self.policy.limits, prepare).await?))
    }

    async fn through(
        &self,
        proxy: &Intercept,
        address: &str,
        is_forwarded: bool,
    ) -> Result<Socket, DialError> {
        let of_proxy = |cause| DialError::new(Step::Proxy, address, cause);
        let dialled = self.dial(&address_of(proxy.uri())).await;
        let mut socket = dialled.map_err(|it| of_proxy(it.into()))?;
        if proxy.uri().scheme_str() == Some("https") {
            let secured = self.secure(socket, proxy.uri(), None, &self.of_proxies).await;
            // The remedies for a certificate apply to that of the proxy too.
            socket = secured.map_err(|it| match it.step {
                Step::Certificate(_) => it,
                _ => of_proxy(it.into()),
            })?;
        }
        if is_forwarded {
            return Ok(socket);
        }
        let limit = self.policy.limits.connect;
        let opened = timeout(limit, tunnel::open(socket, proxy, address)).await;
        opened.map_err(|_| DialError::timed_out(Step::Proxy, address, limit))?.map_err(of_proxy)
    }

    async fn secure(
        &self,
        socket: Socket,
        uri: &Uri,
        name: Option<&str>,
        authorities: &Loader,
    ) -> Result<Socket, DialError> {
        let (address, limit) = (address_of(uri), self.policy.limits.connect);
        let failed = |step, cause| DialError::new(step, &address, cause);
        let handshake = async {
            let name = name.or(uri.host()).unwrap_or_default().trim_matches(['[', ']']);
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other);
            let name = name.map_err(|it| failed(Step::Handshake, it))?;
            let untrusted = |cause| failed(Step::Certificate(CertificateFault::Untrusted), cause);
            let config = self.config(authorities.current().await.map_err(untrusted)?);
            let config = config.map_err(|it| failed(Step::Handshake, io::Error::other(it)))?;
            match TlsConnector::from(Arc::new(config)).connect(name, socket).await {
                Ok(secured) => Ok(Box::new(secured) as Socket),
                Err(error) => Err(match verifier::fault_in(&error) {
                    Some((fault, text)) => failed(Step::Certificate(fault), io::Error::other(text)),
                    None if identity::is_refused(&error) => failed(Step::Identity, error),
                    None => failed(Step::Handshake, error),
                }),
            }
        };
        let ended = timeout(limit, handshake).await;
        ended.map_err(|_| DialError::timed_out(Step::Handshake, &address, limit))?
    }

    fn config(&self, verifier: Arc<Verifier>) -> Result<ClientConfig, rustls::Error> {
        let builder = ClientConfig::builder_with_provider(verifier::PROVIDER.clone());
        let builder = builder.with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.policy.identity {
            Some(identity) => builder.with_client_cert_resolver(identity.0.clone()),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }
}

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = DialError;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, DialError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), DialError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().open(uri))
    }
}

/// An open connection, in the form that hyper's pool takes.
pub(crate) struct Stream {
    socket: TokioIo<Socket>,
    is_forwarded: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl Write for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    /// Without vectored writes, hyper would copy each body into its own buffer.
    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
