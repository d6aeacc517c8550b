//! The write side: passes plaintext to rustls, and its records to the socket.
//!
//! An encrypted record cannot be taken back, and the socket may accept only part of it. While any
//! ciphertext is pending, the last encrypted byte is not reported as written. The caller therefore
//! sees a short write, waits for the socket and retries from that byte, as with any socket. A
//! caller that has written everything never needs to flush.

use crate::net::WriteSlices;
use rustls::Connection;
use std::io::{self, ErrorKind, IoSlice, Write};

#[derive(Default)]
pub(super) struct Outgoing {
    /// The byte that is encrypted but not yet reported as written.
    withheld: Option<u8>,
    is_closed: bool,
}

impl Outgoing {
    /// Writes like writev(2). The write is short only if the socket is full.
    pub(super) fn write(
        &mut self,
        socket: &mut impl Write,
        connection: &mut Connection,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if self.is_closed {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let mut pieces: WriteSlices<'_> =
            bufs.iter().copied().filter(|buf| !buf.is_empty()).collect();
        let (mut rest, mut written) = (&mut pieces[..], 0);
        if let (Some(withheld), Some(first)) = (self.withheld, rest.first()) {
            if first[0] != withheld {
                let message = "an earlier write was cancelled partway, so the TLS stream cannot accept different data";
                return Err(io::Error::new(ErrorKind::InvalidInput, message));
            }
            flush(socket, connection)?;
            self.withheld = None;
            IoSlice::advance_slices(&mut rest, 1);
            written = 1;
        }
        while !rest.is_empty() {
            // rustls takes one batch, and packs it into full records across the pieces.
            let Some(all_but_last) = connection.writer().write_vectored(rest)?.checked_sub(1)
            else {
                return Err(ErrorKind::WriteZero.into());
            };
            IoSlice::advance_slices(&mut rest, all_but_last);
            written += all_but_last;
            if let Err(error) = flush(socket, connection) {
                self.withheld = Some(rest[0][0]);
                let is_short = written > 0 && error.kind() == ErrorKind::WouldBlock;
                return if is_short { Ok(written) } else { Err(error) };
            }
            IoSlice::advance_slices(&mut rest, 1);
            written += 1;
        }
        Ok(written)
    }

    /// Sends what rustls has queued, and refuses further writes. Call it again if it would block.
    pub(super) fn close(
        &mut self,
        socket: &mut impl Write,
        connection: &mut Connection,
    ) -> io::Result<()> {
        self.is_closed = true;
        flush(socket, connection)
    }
}

/// Sends all queued records, or fails with `WouldBlock`.
pub(super) fn flush(socket: &mut impl Write, connection: &mut Connection) -> io::Result<()> {
    while connection.wants_write() {
        if connection.write_tls(socket)? == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
    }
    Ok(())
}
