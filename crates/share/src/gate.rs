//! The TCP proxy between the clients and NFS-Ganesha.
//!
//! The gate admits clients by address, and holds their connections while the server starts. It also
//! makes all clients appear to come from 127.0.0.1. Ganesha lets a client reclaim its locks only from
//! its previous address, and in Kubernetes that address depends on where the server runs.

use crate::{Error, cannot, ganesha, probe};
use holdfast_io::netns::PrivateNetwork;
use ipnet::IpNet;
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, oneshot, watch},
    time::{sleep, timeout},
};
use tracing::Instrument as _;

/// A connection waits this long for the server. The client then connects again, perhaps elsewhere.
const HOLD_MAX: Duration = Duration::from_secs(10);
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);
/// A closing gate forwards replies until none has arrived for this long. A request whose reply is
/// lost is repeated on the next server, where a second `rename` or `unlink` would fail.
const DRAIN_QUIET: Duration = Duration::from_millis(250);
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// The buffer size for each direction of a connection.
const BUFFER_BYTES: usize = 256 << 10;
/// Ganesha's own limit. A Linux client uses one connection unless it mounts with `nconnect`.
const CONNECTIONS_MAX: usize = 1024;
/// Refused clients have their own limit, so that they cannot use up `CONNECTIONS_MAX`.
const REFUSALS_MAX: usize = 64;
const REFUSAL_MAX: Duration = Duration::from_secs(10);

/// The clients that may use a share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The networks from which clients may connect.
    pub networks: Vec<IpNet>,
    /// Whether clients may use source ports above 1023, which any user of their machine can bind.
    pub any_port: bool,
}

impl Access {
    fn admits(&self, client: SocketAddr) -> bool {
        let address = client.ip().to_canonical();
        (self.any_port || client.port() < 1024)
            && self.networks.iter().any(|network| network.contains(&address))
    }
}

/// A running gate, which is closed at first. Dropping it ends its thread and its connections.
#[derive(Debug)]
pub(crate) struct Gate {
    /// The namespace in which the gate connects to the server.
    pub(crate) network: PrivateNetwork,
    is_open: watch::Sender<bool>,
    forwarding: Arc<Semaphore>,
}

impl Gate {
    pub(crate) async fn start(
        listener: std::net::TcpListener,
        access: watch::Receiver<Access>,
    ) -> Result<Self, Error> {
        let (is_open, mut watched) = watch::channel(false);
        let forwarding = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let shared = Shared { access, is_open: watched.clone(), forwarding: forwarding.clone() };
        let (started, network) = oneshot::channel();
        let probes = probe::run(watched.clone()).in_current_span();
        std::thread::spawn(move || {
            let prepare = || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                listener.set_nonblocking(true)?;
                let listener = runtime.block_on(async { TcpListener::from_std(listener) })?;
                io::Result::Ok((runtime, listener, PrivateNetwork::enter()?))
            };
            match prepare() {
                Err(error) => drop(started.send(Err(error))),
                Ok((runtime, listener, network)) => {
                    drop(started.send(Ok(network)));
                    runtime.spawn(shared.accept(listener));
                    runtime.spawn(probes);
                    runtime.block_on(async { while watched.changed().await.is_ok() {} });
                }
            }
        });
        let network = network.await.unwrap_or_else(|gone| Err(io::Error::other(gone)));
        let network = network.map_err(cannot("create the NFS server's network namespace"))?;
        Ok(Self { network, is_open, forwarding })
    }

    pub(crate) fn open(&self) {
        self.is_open.send_replace(true);
    }

    /// Stops forwarding requests, and returns when the connections have ended.
    pub(crate) async fn drain(&self) {
        self.is_open.send_replace(false);
        drop(timeout(DRAIN_MAX, self.forwarding.acquire_many(CONNECTIONS_MAX as u32)).await);
    }
}

#[derive(Clone)]
struct Shared {
    access: watch::Receiver<Access>,
    is_open: watch::Receiver<bool>,
    forwarding: Arc<Semaphore>,
}

impl Shared {
    async fn accept(self, listener: TcpListener) {
        let admitted = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        let refused = Arc::new(Semaphore::new(REFUSALS_MAX));
        loop {
            let Ok((stream, client)) = listener.accept().await else {
                sleep(CONNECT_INTERVAL).await;
                continue;
            };
            let is_admitted = self.access.borrow().admits(client);
            let limit = if is_admitted { &admitted } else { &refused };
            let Ok(permit) = limit.clone().try_acquire_owned() else { continue };
            let this = self.clone();
            tokio::spawn(async move {
                let ended = if is_admitted {
                    this.forward(stream, client).await
                } else {
                    tracing::info!(%client, "refused an NFS client that is not allowed");
                    timeout(REFUSAL_MAX, refuse(stream)).await.unwrap_or(Ok(()))
                };
                tracing::debug!(%client, ?ended, "an NFS connection has ended");
                drop(permit);
            });
        }
    }

    async fn forward(mut self, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
        let mut server = timeout(HOLD_MAX, self.connect()).await??;
        let _counted = self.forwarding.acquire().await;
        stream.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((from_client, mut to_client), (mut from_server, mut to_server)) =
            (stream.split(), server.split());
        let mut is_open = self.is_open.clone();
        let requests = async {
            let mut from_client = BufReader::with_capacity(BUFFER_BYTES, from_client);
            tokio::select! {
                copied = tokio::io::copy_buf(&mut from_client, &mut to_server) => copied.map(drop),
                () = async { drop(is_open.wait_for(|is_open| !is_open).await) } => {
                    sleep(DRAIN_MAX).await;
                    Ok(())
                }
            }
        };
        let replies = async {
            let mut buffer = vec![0; BUFFER_BYTES];
            let quiet = async |is_open: &mut watch::Receiver<bool>| {
                drop(is_open.wait_for(|is_open| !is_open).await);
                sleep(DRAIN_QUIET).await;
            };
            loop {
                let bytes = tokio::select! {
                    biased;
                    read = from_server.read(&mut buffer) => read?,
                    () = quiet(&mut self.is_open) => 0,
                };
                if bytes == 0 {
                    return Ok(());
                }
                to_client.write_all(&buffer[..bytes]).await?;
            }
        };
        tokio::select! {
            ended = requests => ended,
            ended = replies => ended,
            // If the list can no longer change, this branch is disabled.
            Ok(_) = self.access.wait_for(|access| !access.admits(client)) => Ok(()),
        }
    }

    async fn connect(&mut self) -> io::Result<TcpStream> {
        loop {
            self.is_open.wait_for(|is_open| *is_open).await.map_err(io::Error::other)?;
            if let Ok(server) = TcpStream::connect(ganesha::ADDRESS).await {
                return Ok(server);
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }
}

/// Denies each call with `AUTH_TOOWEAK` (RFC 5531, sections 9 and 11), which Linux reports as
/// `EACCES`. A client whose connections were only closed would retry for ever, and its processes
/// could not exit.
async fn refuse(mut stream: TcpStream) -> io::Result<()> {
    const LAST_FRAGMENT: u32 = 1 << 31;
    const REPLY: u32 = 1;
    const MSG_DENIED: u32 = 1;
    const AUTH_ERROR: u32 = 1;
    const AUTH_TOOWEAK: u32 = 5;
    loop {
        let (mark, xid) = (stream.read_u32().await?, stream.read_u32().await?);
        let rest = (mark & !LAST_FRAGMENT).saturating_sub(4);
        tokio::io::copy(&mut (&mut stream).take(rest.into()), &mut tokio::io::sink()).await?;
        let reply = [LAST_FRAGMENT | 20, xid, REPLY, MSG_DENIED, AUTH_ERROR, AUTH_TOOWEAK];
        stream.write_all(reply.map(u32::to_be_bytes).as_flattened()).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_admitted_by_network_and_port() {
        let mut access = Access { networks: vec!["10.1.0.0/16".parse().unwrap()], any_port: false };
        let admits = |access: &Access, client: &str| access.admits(client.parse().unwrap());
        assert!(admits(&access, "10.1.2.3:1023") && admits(&access, "[::ffff:10.1.2.3]:700"));
        assert!(!admits(&access, "10.1.2.3:1024") && !admits(&access, "10.2.0.1:700"));
        access.any_port = true;
        assert!(admits(&access, "10.1.2.3:1024") && !admits(&access, "10.2.0.1:1024"));
    }
}
