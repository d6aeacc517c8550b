//! A client's or a peer's socket, TCP or unix.
//!
//! During transmission the socket is read and written through `&self`, with
//! scattered reads and gathered writes, straight on the descriptor. The runtime only
//! says when to try again: after a short read its readiness is cleared
//! without the extra system call that would have answered `EAGAIN`.
//!
//! After a TLS handshake the same calls read and write what is inside the records.

use super::{
    Address, ShutdownHandle,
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

/// A silent TCP peer is asked after this time whether it is still there: often, so that
/// [`Stream::silence`] says something.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// Time between two such questions.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Questions without an answer after which the kernel gives an idle peer up.
const KEEPALIVE_PROBES: u32 = 6;

/// A connected socket, registered with the runtime of the thread that made it.
#[derive(Debug)]
pub struct Stream {
    /// Registered for what there is to read.
    socket: AsyncFd<Arc<OwnedFd>>,
    writable: WritableWatch,
    tls: Option<Box<TlsSession>>,
}

/// A connected socket between two runtimes: may be sent to another thread.
#[derive(Debug)]
pub struct DetachedStream {
    socket: Arc<OwnedFd>,
    tls: Option<Box<TlsSession>>,
}

/// What the peer did to its side of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hangup {
    /// Nothing: it may still send.
    No,
    /// It will send no more; it may still read.
    Half,
    /// It is gone, or the connection was reset.
    Full,
}

impl Stream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// What the system says, with the address.
    pub async fn connect(address: &Address) -> io::Result<Self> {
        let connected = match address {
            Address::Tcp(address) => TcpStream::connect(address).await.and_then(Self::tcp),
            Address::Unix(path) => UnixStream::connect(path).await.and_then(Self::unix),
        };
        connected.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))
        })
    }

    /// Connects to `address`, given as `host:port`. The name is looked up on a thread of its own,
    /// so that a slow name server holds up nothing else on this runtime; what
    /// it stands for is tried in order. Has no time limit of its own: the caller gives one, and
    /// dropping the future gives up.
    ///
    /// # Errors
    /// What the system says about the last address tried, with the address.
    pub async fn dial(address: &str) -> io::Result<Self> {
        let named = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))
        };
        // Tokio resolves names on its pool of blocking threads, and addresses at once.
        TcpStream::connect(address).await.and_then(Self::tcp).map_err(named)
    }

    /// A TCP connection: small messages leave at once, and an idle peer that vanished
    /// is noticed within 35 seconds.
    ///
    /// # Errors
    /// The socket refuses its options, or the runtime's reactor the socket.
    pub fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
        DetachedStream { socket: Arc::new(stream.into_std()?.into()), tls: None }.attach()
    }

    /// A unix connection.
    ///
    /// # Errors
    /// The runtime's reactor refuses the socket.
    pub fn unix(stream: UnixStream) -> io::Result<Self> {
        DetachedStream { socket: Arc::new(stream.into_std()?.into()), tls: None }.attach()
    }

    /// Goes on with TLS, as its client. `config` comes from [`tls::client_config`]. The caller
    /// sets the time limit. That the server refuses our certificate shows only in the first read.
    ///
    /// # Errors
    /// The socket's, or one with a [`rustls::Error`] inside, of which the peer has been told.
    /// Then, and when the future is dropped, the socket is shut down.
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

    /// Goes on with TLS, as its server. `config` comes from [`tls::server_config`].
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

    /// What the peer showed in the TLS handshake, its own first; none without TLS.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.tls.as_deref().map_or(&[], TlsSession::certificates)
    }

    /// The user who made the other end of a unix socket; `None` for TCP.
    pub fn peer_uid(&self) -> Option<u32> {
        if sockopt::socket_domain(self).ok()? != AddressFamily::UNIX {
            return None;
        }
        // By tokio, since rustix cannot express a peer in another namespace of processes.
        let twin = UnixStream::from_std(self.socket().try_clone().ok()?.into()).ok()?;
        twin.peer_cred().ok().map(|peer| peer.uid())
    }

    /// What ends this connection from elsewhere.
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

    /// Takes the socket off this thread's runtime.
    #[must_use]
    pub fn detach(self) -> DetachedStream {
        DetachedStream { socket: self.socket.into_inner(), tls: self.tls }
    }

    /// Ready when reading may yield something. Spurious readiness is possible.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The socket is asked in any case: its news wakes also who leaves records unread.
        match self.socket.poll_read_ready(cx) {
            Poll::Pending if self.has_more() => Poll::Ready(Ok(())),
            polled => polled.map_ok(drop),
        }
    }

    /// Whether TLS may have something to read that the kernel will not announce.
    fn has_more(&self) -> bool {
        self.tls.as_deref().is_some_and(TlsSession::has_more)
    }

    /// Ready when the socket, which took less than it was given, may take more. Spurious
    /// readiness is possible.
    ///
    /// # Errors
    /// The runtime is shutting down, or there are no file descriptors left.
    pub fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writable.poll(self.as_fd(), cx, |room, cx| room.poll_write_ready(cx).map_ok(drop))
    }

    /// The next [`Self::poll_readable`] waits for news from the kernel. For who has just read
    /// less than there was room for, on the thread that drives the runtime: on another one
    /// the news may have come in between. What TLS has taken from the socket is not forgotten.
    pub fn forget_readable(&self) {
        forget(&self.socket, Interest::READABLE);
    }

    /// The next [`Self::poll_writable`] waits for news from the kernel. For who has just
    /// written less than it had, as [`Self::forget_readable`].
    pub fn forget_writable(&self) {
        if let Some(room) = &*self.writable.lock() {
            forget(room, Interest::WRITABLE);
        }
    }

    /// One scattered read; 0 at the end of the stream.
    ///
    /// # Errors
    /// Those of readv(2) and of TLS.
    pub fn read_vectored(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        match &self.tls {
            None => Ok(rustix::io::readv(self, bufs)?),
            Some(tls) => tls.read(bufs),
        }
    }

    /// One gathered write. With TLS, the next one must begin with what this one did not take.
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

    /// Tries `send` until it would not block.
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
        self.writable.poll(self.as_fd(), cx, |room, cx| {
            loop {
                if let Ok(outcome) = ready!(room.poll_write_ready(cx))?.try_io(|_| send()) {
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

    /// For how long the peer's machine has answered nothing, although it was asked: an idle one
    /// is every five seconds. What was asked just now counts, too, so look twice. `None` for a unix
    /// socket, whose peer cannot vanish.
    pub fn silence(&self) -> Option<Duration> {
        silence(self.as_fd())
    }

    /// What the peer has done by now, unread bytes notwithstanding.
    pub fn hangup(&self) -> Hangup {
        self.socket_hangup().max(self.tls.as_deref().map_or(Hangup::No, TlsSession::hangup))
    }

    fn socket_hangup(&self) -> Hangup {
        let mut fds = [PollFd::new(self, PollFlags::RDHUP)];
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
    // An operation that would block is what clears tokio's readiness.
    let blocked = |_: &T| io::Result::<()>::Err(io::ErrorKind::WouldBlock.into());
    let outcome = socket.try_io(interest, blocked);
    debug_assert!(outcome.is_err());
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut read = || {
            let room = buf.initialize_unfilled();
            let read = match &self.tls {
                None => retry_on_intr(|| rustix::io::read(&*self, &mut *room))?,
                Some(tls) => tls.read(&mut [IoSliceMut::new(room)])?,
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
