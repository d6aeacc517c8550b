//! The read side: passes ciphertext from the socket to rustls, and plaintext to the caller.

use super::{RECEIVE_BYTES, invalid, receive_buffer::ReceiveBuffer};
use rustix::io::Errno;
use rustls::{Connection, Error};
use std::io::{self, ErrorKind, IoSliceMut, Read};

/// The number of system calls after which a read returns, so that other connections get their turn.
const CALLS_MAX: u32 = 8;

/// The reason why no more data will arrive.
pub(super) enum ReadEnd {
    /// The peer sent `close_notify`, or closed the socket without it, as a killed process does. The
    /// protocols above TLS carry their own lengths, so they detect truncation.
    Closed,
    Socket(Errno),
    Protocol(Error),
}

#[derive(Default)]
pub(super) struct Incoming {
    buffer: ReceiveBuffer,
    /// The last read emptied the socket, the buffer and rustls's plaintext.
    is_drained: bool,
    end: Option<ReadEnd>,
}

impl Incoming {
    /// Whether a read may return something even though the kernel reports no readiness.
    pub(super) fn has_more(&self) -> bool {
        !self.is_drained
    }

    pub(super) fn end(&self) -> Option<&ReadEnd> {
        self.end.as_ref()
    }

    /// Reads like readv(2). The end of the stream or an error follows all data that preceded it.
    pub(super) fn read(
        &mut self,
        socket: &mut impl Read,
        connection: &mut Connection,
        bufs: &mut [IoSliceMut<'_>],
    ) -> io::Result<usize> {
        let mut pieces = bufs.iter_mut().map(|buf| &mut **buf).filter(|buf| !buf.is_empty());
        let mut piece = pieces.next();
        let (mut filled, mut calls, mut is_socket_empty) = (0, 0, false);
        self.is_drained = false;
        while let Some(free) = piece.take() {
            match connection.reader().read(free) {
                Ok(0) => {
                    self.end.get_or_insert(ReadEnd::Closed);
                    break;
                }
                Ok(read) => {
                    filled += read;
                    piece = if read < free.len() { Some(&mut free[read..]) } else { pieces.next() };
                    continue;
                }
                // rustls has no plaintext.
                Err(_) => piece = Some(free),
            }
            if self.end.is_some() {
                break;
            } else if !self.buffer.is_empty() {
                self.decrypt(connection);
            } else if is_socket_empty {
                self.is_drained = true;
                break;
            } else if calls < CALLS_MAX {
                is_socket_empty = self.receive(socket);
                calls += 1;
            } else if filled > 0 {
                break;
            } else {
                let message = "the peer sent megabytes of TLS records without data";
                self.end = Some(ReadEnd::Protocol(Error::General(message.to_owned())));
            }
        }
        self.buffer.release_if_empty();
        match &self.end {
            _ if filled > 0 => Ok(filled),
            None if self.is_drained => Err(ErrorKind::WouldBlock.into()),
            None | Some(ReadEnd::Closed) => Ok(0),
            Some(ReadEnd::Socket(errno)) => Err((*errno).into()),
            Some(ReadEnd::Protocol(error)) => Err(invalid(error.clone())),
        }
    }

    /// Detects an alert that is next in the stream. Any data is kept for the next read.
    pub(super) fn look_ahead(&mut self, socket: &mut impl Read, connection: &mut Connection) {
        self.is_drained = false;
        let mut has_received = false;
        while self.end.is_none() && connection.wants_read() {
            if !self.buffer.is_empty() {
                self.decrypt(connection);
            } else if has_received {
                break;
            } else {
                self.receive(socket);
                has_received = true;
            }
        }
        self.buffer.release_if_empty();
    }

    /// Makes one system call, and returns whether it emptied the socket.
    fn receive(&mut self, socket: &mut impl Read) -> bool {
        match self.buffer.refill(socket) {
            Ok(0) => self.end = Some(ReadEnd::Closed),
            Ok(received) => return received < RECEIVE_BYTES,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => {
                let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                self.end = Some(ReadEnd::Socket(errno));
            }
        }
        true
    }

    /// Passes rustls as much ciphertext as it takes at once, which is about one full record.
    fn decrypt(&mut self, connection: &mut Connection) {
        let taken = connection.read_tls(&mut self.buffer);
        let taken = taken.map_err(|error| Error::General(error.to_string()));
        match taken.and_then(|_| connection.process_new_packets()) {
            Ok(state) if state.peer_has_closed() => self.end = Some(ReadEnd::Closed),
            Ok(_) => {}
            Err(error) => self.end = Some(ReadEnd::Protocol(error)),
        }
    }
}
