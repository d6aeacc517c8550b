//! A TCP proxy that adds latency or limits bandwidth, for kernels without netem.

use crate::{Error, Result};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

/// The size of one read.
const CHUNK_BYTES: usize = 64 << 10;
/// The chunks that one direction of a connection holds. Beyond that, the sender has to wait.
const CHUNKS_MAX: usize = 64;

/// What the proxy does to each direction of each connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Impairment {
    /// The added one-way latency.
    pub delay: Duration,
    /// The bandwidth, if it is limited.
    pub bytes_per_s: Option<u32>,
}

/// A proxy that accepts connections until it is dropped. It starts without an impairment.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    impairment: Arc<Mutex<Impairment>>,
    listener: TcpListener,
}

impl Proxy {
    /// Forwards a free port on the address of `target` to `target`.
    ///
    /// # Errors
    /// Fails if it cannot listen.
    pub fn to(target: SocketAddr) -> Result<Proxy> {
        let listener = TcpListener::bind((target.ip(), 0)).map_err(Error::io("start a proxy"))?;
        let address = listener.local_addr().map_err(Error::io("start a proxy"))?;
        let accepting = listener.try_clone().map_err(Error::io("start a proxy"))?;
        let impairment = Arc::<Mutex<Impairment>>::default();
        let shared = impairment.clone();
        std::thread::spawn(move || {
            while let Ok((client, _)) = accepting.accept() {
                // If the target is down, the client sees its connection closed.
                let _ = TcpStream::connect(target).and_then(|server| {
                    forward(client.try_clone()?, server.try_clone()?, shared.clone())?;
                    forward(server, client, shared.clone())
                });
            }
        });
        Ok(Proxy { address, impairment, listener })
    }

    /// The address at which the proxy listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the impairment, also for open connections.
    pub fn impair(&self, impairment: Impairment) {
        *self.impairment.lock().unwrap_or_else(PoisonError::into_inner) = impairment;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // This ends the blocked `accept`.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

/// One thread reads and another writes, so that a delay does not limit the bandwidth.
fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    impairment: Arc<Mutex<Impairment>>,
) -> std::io::Result<()> {
    to.set_nodelay(true)?;
    let (queue, chunks) = mpsc::sync_channel(CHUNKS_MAX);
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if queue.send((Instant::now(), buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    std::thread::spawn(move || {
        for (arrived, chunk) in chunks {
            let Impairment { delay, bytes_per_s } =
                *impairment.lock().unwrap_or_else(PoisonError::into_inner);
            let transfer = bytes_per_s.map(|rate| Duration::from_secs(chunk.len() as u64) / rate);
            std::thread::sleep(
                delay.saturating_sub(arrived.elapsed()) + transfer.unwrap_or_default(),
            );
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}
