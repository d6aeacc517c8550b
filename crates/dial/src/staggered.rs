//! Connects to a host with several addresses, of which some may be silent (RFC 8305).

use std::{io, net::SocketAddr, time::Duration};
use tokio::{
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::timeout,
};

/// The time for which an attempt runs before the next address is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// Sets the options of a socket that is about to connect.
pub type Prepare = fn(&TcpSocket) -> io::Result<()>;

/// Returns the first connection that succeeds. Among errors it prefers a refusal, which comes from
/// the host itself, while the others may only concern a family that this machine cannot route.
pub(crate) async fn connect(addresses: Vec<SocketAddr>, prepare: Prepare) -> io::Result<TcpStream> {
    if let [only] = addresses[..] {
        return attempt(only, prepare).await;
    }
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host has no address");
    let (mut untried, mut attempts) = (addresses.into_iter(), JoinSet::new());
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(attempt(address, prepare));
        }
        let Ok(ended) = timeout(HEAD_START, attempts.join_next()).await else { continue };
        let Some(ended) = ended else { return Err(failure) };
        match ended.map_err(io::Error::other)? {
            Ok(stream) => return Ok(stream),
            Err(_) if failure.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(error) => failure = error,
        }
    }
}

async fn attempt(address: SocketAddr, prepare: Prepare) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    prepare(&socket)?;
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let connected =
            timeout(Duration::from_secs(10), connect(vec![silent, refusing, working], |_| Ok(())));
        assert_eq!(connected.await.unwrap().unwrap().peer_addr().unwrap(), working);
        let error = connect(vec![refusing, refusing], |_| Ok(())).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
