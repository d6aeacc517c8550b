//! Connects to a host with several addresses, of which some may be silent (RFC 8305).

use super::segments::{self, Segments};
use std::{io, net::SocketAddr, time::Duration};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

/// The time for which an attempt runs before the next address is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// Returns the first connection that succeeds, or the last error.
pub(super) async fn connect(addresses: Vec<SocketAddr>, size: Segments) -> io::Result<TcpStream> {
    match addresses[..] {
        [] => return Err(io::Error::new(io::ErrorKind::InvalidInput, "the host has no address")),
        [only] => return segments::connect(only, size).await,
        _ => {}
    }
    let mut untried = addresses.into_iter();
    let mut attempts: JoinSet<io::Result<TcpStream>> = JoinSet::new();
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(segments::connect(address, size));
        }
        if let Ok(Some(ended)) = timeout(HEAD_START, attempts.join_next()).await {
            let outcome = ended.map_err(io::Error::other)?;
            if outcome.is_ok() || (attempts.is_empty() && untried.as_slice().is_empty()) {
                return outcome;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;

    fn bound() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next() {
        let ((full, silent), (_closed, refusing), (open, working)) = (bound(), bound(), bound());
        let _listeners = (full.listen(1).unwrap(), open.listen(8).unwrap());
        // Linux queues one connection more than the backlog, and ignores further handshakes.
        let _first = TcpStream::connect(silent).await.unwrap();
        let _second = TcpStream::connect(silent).await.unwrap();
        let connected = timeout(
            Duration::from_secs(10),
            connect(vec![silent, refusing, working], Segments::Full),
        );
        assert_eq!(connected.await.unwrap().unwrap().peer_addr().unwrap(), working);
        let error = connect(vec![refusing, refusing], Segments::Full).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
