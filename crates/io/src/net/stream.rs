//! A client's or a peer's socket, TCP or unix.
//!
//! During transmission, vectored reads and writes go directly to the descriptor, through `&self`.
//! The runtime only reports readiness. The caller clears it after a short read, which saves the
//! system call that would return `EAGAIN`.
//!
//! After a TLS handshake, the same calls read and write plaintext.

use super::{
    Address, ShutdownHandle,
    segments::limit_unsent,
    silence::silence,
    tls::{self, TlsSession},
    writable::WritableWatch,
};
use crate::watch::watch_shared;
use rustix::{
    event::{PollFd, PollFlags, Timespec},
    io::retry_on_intr,
    net::{AddressFamily, RecvFlags, sockopt},
};
use rustls::{
    ClientConfig, ContentType, ServerConfig,
    pki_types::{CertificateDer, ServerName},
};
use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf, unix::AsyncFd},
    net::{TcpStream, UnixStream},
    task::coop,
};

/// The idle time before the first keepalive probe. It is short, so that [`Stream::silence`] is
/// meaningful for idle connections.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// The interval between unanswered keepalive probes. It costs a healthy connection no packets.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unanswered probes after which the kernel drops the connection.
const KEEPALIVE_PROBES: u32 = 30;
/// The send buffer of a Unix socket, which does not grow by itself as TCP's does. With the default
/// size, the sender and the receiver of a large reply take turns instead of running in parallel.
const UNIX_SEND_BYTES: usize = 1 << 20;

/// A connected socket, registered with the runtime of the thread that made it.
#[derive(Debug)]
pub struct Stream {
    /// The socket, registered only for read readiness.
    socket: AsyncFd<Arc<OwnedFd>>,
    writable: WritableWatch,
    tls: Option<Box<TlsSession>>,
}

/// A connected socket that belongs to no runtime, and can be sent to another thread.
#[derive(Debug)]
pub struct DetachedStream {
    socket: Arc<OwnedFd>,
    tls: Option<Box<TlsSession>>,
}

/// How far the peer has closed the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hangup {
    /// The peer has not closed the connection.
    No,
    /// The peer has shut down its sending side, but may still read.
    Half,
    /// The connection is fully closed or was reset.
    Full,
}

impl Stream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// The OS error, with the address.
    pub async fn connect(address: &Address) -> io::Result<Self> {
        let connected = match address {
            Address::Tcp(address) => TcpStream::connect(address).await.and_then(Self::tcp),
            Address::Unix(path) => UnixStream::connect(path).await.and_then(Self::unix),
        };
        connected.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))
        })
    }

    /// Connects to `host:port`, at the first resolved address to answer. The lookup runs on a
    /// separate thread, so a slow name server does not block the runtime. The caller must apply a
    /// timeout. Dropping the future cancels the attempt.
    ///
    /// # Errors
    /// A [`holdfast_dial::DialError`], with the kind of its cause.
    pub async fn dial(address: &str) -> io::Result<Self> {
        Self::dial_with(address, super::Segments::Full).await
    }

    /// Like [`Self::dial`], with a choice of the segments' size.
    ///
    /// # Errors
    /// A [`holdfast_dial::DialError`], with the kind of its cause.
    pub async fn dial_with(address: &str, segments: super::Segments) -> io::Result<Self> {
        let limits = holdfast_dial::Limits::OF_CALLER;
        Self::tcp(holdfast_dial::connect_with(address, limits, segments.preparation()).await?)
    }

    /// Wraps a TCP connection. It disables Nagle's algorithm, limits the unsent data in the kernel, and
    /// enables keepalive, which detects a dead idle peer within 35 seconds.
    ///
    /// # Errors
    /// A socket option could not be set, or the reactor refused the socket.
    pub fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        limit_unsent(&stream);
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
        DetachedStream { socket: Arc::new(stream.into_std()?.into()), tls: None }.attach()
    }

    /// Wraps a Unix socket connection.
    ///
    /// # Errors
    /// A socket option could not be set, or the reactor refused the socket.
    pub fn unix(stream: UnixStream) -> io::Result<Self> {
        // Without `CAP_NET_ADMIN`, the kernel limits the size to `net.core.wmem_max`.
        sockopt::set_socket_send_buffer_size_force(&stream, UNIX_SEND_BYTES)
            .or_else(|_| sockopt::set_socket_send_buffer_size(&stream, UNIX_SEND_BYTES))?;
        DetachedStream { socket: Arc::new(stream.into_std()?.into()), tls: None }.attach()
    }

    /// Upgrades the stream to TLS as the client. `config` comes from [`tls::client_config`], and
    /// the caller must apply a timeout. If the server rejects the client's certificate, only the
    /// first read reports it.
    ///
    /// # Errors
    /// A socket error, or a wrapped [`rustls::Error`] for which the peer was sent an alert. The
    /// socket is shut down after an error, and also if the future is dropped.
    ///
    /// # Panics
    /// If the stream has TLS already.
    pub async fn connect_tls(
        &mut self,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> io::Result<()> {
        self.tls = Some(tls::connect(self, config, name).await?);
        Ok(())
    }

    /// Upgrades the stream to TLS as the server. `config` comes from [`tls::server_config`].
    ///
    /// # Errors
    /// As [`Self::connect_tls`].
    ///
    /// # Panics
    /// If the stream has TLS already.
    pub async fn accept_tls(&mut self, config: Arc<ServerConfig>) -> io::Result<()> {
        self.tls = Some(tls::accept(self, config).await?);
        Ok(())
    }

    /// Waits for the peer's first byte, leaves it unread, and says whether it begins a TLS
    /// handshake. Frames between nodes and HTTP requests begin with a letter. False at the end
    /// of the stream.
    ///
    /// # Errors
    /// Those of recv(2).
    pub async fn begins_with_tls(&self) -> io::Result<bool> {
        let mut first = [0];
        let peek = |socket: &Arc<OwnedFd>| {
            Ok(retry_on_intr(|| rustix::net::recv(socket, &mut first, RecvFlags::PEEK))?)
        };
        self.socket.async_io(Interest::READABLE, peek).await?;
        Ok(ContentType::from(first[0]) == ContentType::Handshake)
    }

    /// Whether a TLS handshake has succeeded.
    pub fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the peer's certificate chain, leaf first. It is empty without TLS.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.as_deref().map_or(&[], TlsSession::certificates)
    }

    /// Returns the user id of a Unix socket's peer, or `None` for TCP.
    pub fn peer_uid(&self) -> Option<u32> {
        if sockopt::socket_domain(self).ok()? != AddressFamily::UNIX {
            return None;
        }
        // Use tokio, because rustix cannot represent a peer in another PID namespace.
        let twin = UnixStream::from_std(self.socket().try_clone().ok()?.into()).ok()?;
        twin.peer_cred().ok().map(|peer| peer.uid())
    }

    /// Returns a handle with which another task or thread can shut the connection down.
    pub fn cutter(&self) -> ShutdownHandle {
        ShutdownHandle(Arc::downgrade(self.socket()))
    }

    /// Closes the connection with a reset, so that the kernel does not retransmit unsent data later.
    pub fn abort(self) {
        // If the option cannot be set, the connection closes normally.
        let _ = rustix::net::sockopt::set_socket_linger(self.socket(), Some(Duration::ZERO));
    }

    pub(super) fn socket(&self) -> &Arc<OwnedFd> {
        self.socket.get_ref()
    }

    /// Deregisters the socket from this thread's runtime.
    #[must_use]
    pub fn detach(self) -> DetachedStream {
        DetachedStream { socket: self.socket.into_inner(), tls: self.tls }
    }

    /// Ready when reading may yield something. Spurious readiness is possible.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Always poll the socket, so that its events also wake a task that leaves TLS data unread.
        match self.socket.poll_read_ready(cx) {
            Poll::Pending if self.has_more() => Poll::Ready(Ok(())),
            polled => polled.map_ok(drop),
        }
    }

    /// Whether TLS may have buffered input, for which the kernel reports no readiness.
    fn has_more(&self) -> bool {
        self.tls.as_deref().is_some_and(TlsSession::has_more)
    }

    /// Returns `Ready` when a full socket may accept more data. Spurious readiness is possible.
    ///
    /// # Errors
    /// The runtime is shutting down, or there are no file descriptors left.
    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writable.poll(self.as_fd(), cx, |watch, cx| watch.poll_write_ready(cx).map_ok(drop))
    }

    /// Clears read readiness, so that [`Self::poll_readable`] waits for a new event. Call it right
    /// after a short read, and only on the thread that drives the runtime, or an event could be
    /// lost. Data that TLS has buffered still counts as readable.
    pub fn forget_readable(&self) {
        forget(&self.socket, Interest::READABLE);
    }

    /// Clears write readiness, so that [`Self::poll_writable`] waits for a new event. Call it after
    /// a short write, under the same conditions as [`Self::forget_readable`].
    pub fn forget_writable(&self) {
        if let Some(watch) = &*self.writable.lock() {
            forget(watch, Interest::WRITABLE);
        }
    }

    /// Performs one vectored read. Returns 0 at the end of the stream.
    ///
    /// # Errors
    /// Those of readv(2) and of TLS.
    pub fn read_vectored(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        match &self.tls {
            None => Ok(rustix::io::readv(self, bufs)?),
            Some(tls) => tls.read(bufs),
        }
    }

    /// Performs one vectored write. With TLS, the write after a short one must start with the
    /// unwritten bytes.
    ///
    /// # Errors
    /// Those of writev(2) and of TLS.
    pub fn write_vectored(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.writable.note_write();
        match &self.tls {
            None => Ok(rustix::io::writev(self, bufs)?),
            Some(tls) => tls.write(bufs),
        }
    }

    /// Retries `send` until it no longer returns `WouldBlock`.
    fn poll_send<T>(
        &self,
        cx: &mut Context<'_>,
        send: impl Fn() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        self.writable.note_write();
        match send() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            outcome => return Poll::Ready(outcome),
        }
        self.writable.poll(self.as_fd(), cx, |watch, cx| {
            loop {
                if let Ok(outcome) = ready!(watch.poll_write_ready(cx))?.try_io(|_| send()) {
                    return Poll::Ready(outcome);
                }
            }
        })
    }

    /// The address of this machine that the peer is connected to; `None` for a unix socket.
    pub fn local_ip(&self) -> Option<IpAddr> {
        let address = rustix::net::getsockname(self).ok()?;
        SocketAddr::try_from(address).ok().map(|address| address.ip())
    }

    /// Returns how long the peer's host has not acknowledged anything despite retransmissions or
    /// probes. An idle peer is probed every five seconds. A probe sent just now counts too, so
    /// confirm a high value with a second call. Returns `None` for a Unix socket, whose peer cannot
    /// vanish.
    pub fn silence(&self) -> Option<Duration> {
        silence(self.as_fd())
    }

    /// Returns how far the peer has closed the connection, even if unread data remains.
    pub fn hangup(&self) -> Hangup {
        socket_hangup(self.socket()).max(self.tls.as_deref().map_or(Hangup::No, TlsSession::hangup))
    }
}

impl DetachedStream {
    /// Registers the socket with the runtime of the calling thread.
    ///
    /// # Errors
    /// The runtime's reactor refuses the socket.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn attach(self) -> io::Result<Stream> {
        let socket = watch_shared(self.socket, Interest::READABLE)?;
        Ok(Stream { socket, writable: WritableWatch::default(), tls: self.tls })
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.get_ref().as_fd()
    }
}

fn forget<T: AsRawFd>(socket: &AsyncFd<T>, interest: Interest) {
    // Tokio clears its readiness only when an operation returns `WouldBlock`.
    let blocked = |_: &T| io::Result::<()>::Err(io::ErrorKind::WouldBlock.into());
    let outcome = socket.try_io(interest, blocked);
    assert!(outcome.is_err());
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut read = || {
            let unfilled = buf.initialize_unfilled();
            let read = match &self.tls {
                None => retry_on_intr(|| rustix::io::read(&*self, &mut *unfilled))?,
                Some(tls) => tls.read(&mut [IoSliceMut::new(unfilled)])?,
            };
            buf.advance(read);
            io::Result::Ok(())
        };
        if self.has_more() {
            ready!(coop::poll_proceed(cx)).made_progress();
            match read() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                outcome => return Poll::Ready(outcome),
            }
        }
        loop {
            let mut readable = ready!(self.socket.poll_read_ready(cx))?;
            if let Ok(outcome) = readable.try_io(|_| read()) {
                return Poll::Ready(outcome);
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(cx, || match &self.tls {
            None => Ok(retry_on_intr(|| rustix::io::write(&*self, buf))?),
            Some(tls) => tls.write(&[IoSlice::new(buf)]),
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(tls) = &self.tls {
            ready!(self.poll_send(cx, || tls.close()))?;
        }
        Poll::Ready(Ok(rustix::net::shutdown(&*self, rustix::net::Shutdown::Write)?))
    }
}

#[cfg(test)]
#[path = "stream_tests.rs"]
mod tests;

pub(super) fn socket_hangup(socket: &OwnedFd) -> Hangup {
    let mut fds = [PollFd::new(socket, PollFlags::RDHUP)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    if rustix::event::poll(&mut fds, Some(&now)).is_err() {
        return Hangup::No;
    }
    let seen = fds[0].revents();
    if seen.intersects(PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL) {
        Hangup::Full
    } else if seen.contains(PollFlags::RDHUP) {
        Hangup::Half
    } else {
        Hangup::No
    }
}
