//! Reports an NFS server that runs but does not answer (ADR 0108).
//!
//! The server is not restarted, because it also falls silent when all its threads wait for the volume.

use crate::ganesha;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    time::{sleep, timeout},
};

/// The pause between two probes, and the deadline of each. Together they name a hang within 30 s.
const INTERVAL: Duration = Duration::from_secs(15);
/// A call of the NULL procedure (RFC 5531, sections 9 and 11): the record mark, an id, CALL, RPC
/// version 2, NFS version 4, procedure 0, and an empty credential and verifier.
const NULL_CALL: [u32; 11] = [(1 << 31) | 40, 1, 0, 2, 100_003, 4, 0, 0, 0, 0, 0];

/// Probes the server while the gate is open. This must run in the server's network namespace.
pub(crate) async fn run(is_open: watch::Receiver<bool>) {
    loop {
        sleep(INTERVAL).await;
        let is_serving = *is_open.borrow();
        if is_serving && is_silent(ganesha::ADDRESS.into(), INTERVAL).await {
            tracing::warn!(
                "NFS-Ganesha did not answer within {INTERVAL:?}; if `holdfast explain` finds the \
                 volume healthy, restart this share"
            );
        }
    }
}

/// A server that refuses or closes the connection is starting or exiting, which is not silence.
async fn is_silent(server: SocketAddr, limit: Duration) -> bool {
    let call = async {
        let mut stream = TcpStream::connect(server).await?;
        stream.write_all(NULL_CALL.map(u32::to_be_bytes).as_flattened()).await?;
        // The buffer holds the whole reply, because unread bytes would reset the connection.
        stream.read(&mut [0; 64]).await
    };
    timeout(limit, call).await.is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_server_that_takes_no_call_is_silent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answer = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 44]).await.unwrap();
            stream.write_all(&[0; 28]).await.unwrap();
        };
        let (was_silent, ()) = tokio::join!(is_silent(address, INTERVAL), answer);
        assert!(!was_silent);
        assert!(is_silent(address, Duration::from_millis(100)).await);
    }
}
