//! The socket reads that the NBD handshake and the iSCSI login share.

use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The size of one read.
const READ_BYTES: usize = 4096;
/// The maximum input that is buffered while a query about an export is pending.
const AHEAD_BYTES_MAX: usize = 64 << 10;

/// Appends one read to `input`. Fails with `closed()` if the client has closed the connection.
pub(crate) async fn receive<E: From<io::Error>>(
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
    closed: fn() -> E,
) -> Result<(), E> {
    let mut chunk = [0; READ_BYTES];
    let read = stream.read(&mut chunk).await?;
    input.extend_from_slice(&chunk[..read]);
    if read == 0 { Err(closed()) } else { Ok(()) }
}

/// Waits for `query`. It keeps reading meanwhile, so that a disconnect ends the wait.
pub(crate) async fn receive_until<E: From<io::Error>>(
    mut query: impl Future<Output = ()> + Unpin,
    stream: &mut (impl AsyncRead + Unpin),
    input: &mut Vec<u8>,
    closed: fn() -> E,
) -> Result<(), E> {
    loop {
        let listens = input.len() < AHEAD_BYTES_MAX;
        tokio::select! {
            biased;
            () = &mut query => return Ok(()),
            received = receive(stream, input, closed), if listens => received?,
        }
    }
}
