//! From the socket to the reader: records are opened into its buffers, one at a time, and
//! nothing of one counts as read before its tag has been checked.

use super::{
    invalid,
    keys::TrafficKeys,
    messages::PostHandshakeParser,
    record::{DecryptedRecord, HEADER_BYTES},
    record_buffer::RecordBuffer,
    transport::RecordTransport,
    vectored::ScatterCursor,
};
use rustix::io::Errno;
use rustls::{AlertDescription, ContentType, Error, InvalidMessage, PeerMisbehaved};
use std::io::{self, IoSliceMut};

/// Records in a row without data. A peer that sends more only keeps us busy.
const EMPTY_RECORDS_MAX: u32 = 32;
/// System calls after which a read returns what it has, so that other connections get their turn.
const CALLS_MAX: u32 = 8;

/// Why nothing more will be read.
pub(super) enum ReadEnd {
    /// By `close_notify`, or between two records without it, as when a process dies. What is
    /// spoken here says its own lengths, and so notices what is missing.
    Closed,
    /// Amid a record.
    Torn,
    Socket(Errno),
    Protocol(Error),
}

#[derive(Default)]
pub(super) struct RecordReader {
    spool: RecordBuffer,
    /// So much at the front of the spool is decrypted data that the reader had no room for,
    data_bytes: usize,
    /// and so much behind it is the rest of its record.
    trailer_bytes: usize,
    messages: PostHandshakeParser,
    empty_records: u32,
    /// The last read left the socket empty and no whole record in the spool.
    is_drained: bool,
    end: Option<ReadEnd>,
}

impl RecordReader {
    /// Whether a read may yield something although the kernel has no news.
    pub(super) fn has_more(&self) -> bool {
        !self.is_drained
    }

    pub(super) fn end(&self) -> Option<&ReadEnd> {
        self.end.as_ref()
    }

    /// As readv(2). An end is told when the data before it has been read.
    pub(super) fn read(
        &mut self,
        socket: &impl RecordTransport,
        keys: &mut TrafficKeys,
        bufs: &mut [IoSliceMut<'_>],
    ) -> io::Result<usize> {
        let (mut room, mut calls, mut is_socket_empty) = (ScatterCursor::new(bufs), 0, false);
        self.is_drained = false;
        while !room.is_full() && self.end.is_none() {
            if self.data_bytes > 0 {
                self.give(&mut room);
            } else if !self.open_next(keys, &mut room) {
                self.is_drained = is_socket_empty;
                if is_socket_empty || (calls >= CALLS_MAX && room.filled() > 0) {
                    break;
                }
                is_socket_empty = self.receive(socket);
                calls += 1;
            }
        }
        self.spool.rest();
        match &self.end {
            _ if room.filled() > 0 => Ok(room.filled()),
            None if self.is_drained => Err(io::ErrorKind::WouldBlock.into()),
            None | Some(ReadEnd::Closed) => Ok(0),
            Some(ReadEnd::Torn) => {
                let message = "the connection was closed in the middle of a TLS record";
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, message))
            }
            Some(ReadEnd::Socket(errno)) => Err((*errno).into()),
            Some(ReadEnd::Protocol(error)) => Err(invalid(error.clone())),
        }
    }

    /// Finds an end that is next in the stream; data stays for the next read.
    pub(super) fn look_ahead(&mut self, socket: &impl RecordTransport, keys: &mut TrafficKeys) {
        self.is_drained = false;
        if !self.has_data(keys) && self.end.is_none() {
            self.receive(socket);
            self.has_data(keys);
        }
        self.spool.rest();
    }

    /// One system call; whether it left the socket empty.
    fn receive(&mut self, socket: &impl RecordTransport) -> bool {
        let room = self.spool.unfilled();
        let wanted = room.len();
        match socket.receive(room) {
            Ok(0) if self.spool.is_empty() => self.end = Some(ReadEnd::Closed),
            Ok(0) => self.end = Some(ReadEnd::Torn),
            Ok(received) => {
                self.spool.filled(received);
                return received < wanted;
            }
            Err(Errno::AGAIN) => {}
            Err(errno) => self.end = Some(ReadEnd::Socket(errno)),
        }
        true
    }

    fn give(&mut self, room: &mut ScatterCursor<'_, '_>) {
        let data = &mut self.spool.bytes()[..self.data_bytes];
        let given = room.beside(data, |data, free| free.copy_from_slice(data));
        room.advance(given);
        self.consume_data(given);
    }

    fn consume_data(&mut self, bytes: usize) {
        self.data_bytes -= bytes;
        self.spool.consume(bytes + if self.data_bytes == 0 { self.trailer_bytes } else { 0 });
    }

    /// Opens the spool's records up to the first with data.
    fn has_data(&mut self, keys: &mut TrafficKeys) -> bool {
        let mut none = ScatterCursor::new(&mut []);
        while self.data_bytes == 0 && self.end.is_none() && self.open_next(keys, &mut none) {}
        self.data_bytes > 0
    }

    /// Whether the spool had enough for a step: a whole record, or what ends the stream.
    fn open_next(&mut self, keys: &mut TrafficKeys, room: &mut ScatterCursor<'_, '_>) -> bool {
        let mut none = ScatterCursor::new(&mut []);
        // Amid a message, data is refused: none of it may reach the reader.
        let opened = if self.messages.is_amid() {
            self.open(keys, &mut none)
        } else {
            self.open(keys, room)
        };
        opened.unwrap_or_else(|error| {
            self.end = Some(ReadEnd::Protocol(error));
            true
        })
    }

    /// Whether there was a whole record.
    fn open(
        &mut self,
        keys: &mut TrafficKeys,
        room: &mut ScatterCursor<'_, '_>,
    ) -> Result<bool, Error> {
        let bytes = self.spool.bytes();
        let Some(len) = keys.opening.complete_record_len(bytes)? else { return Ok(false) };
        let DecryptedRecord { kind, given, rest } = keys.opening.open(&mut bytes[..len], room)?;
        match (kind, rest) {
            (ContentType::Handshake, content) => self.messages.take(content, keys)?,
            _ if self.messages.is_amid() => {
                return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
            }
            (ContentType::ApplicationData, []) if given == 0 => {}
            (ContentType::ApplicationData, data) => {
                self.data_bytes = given + data.len();
                self.trailer_bytes = len - HEADER_BYTES - self.data_bytes;
                self.empty_records = 0;
                self.spool.consume(HEADER_BYTES);
                self.consume_data(given);
                return Ok(true);
            }
            (ContentType::Alert, &[_level, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => self.end = Some(ReadEnd::Closed),
                // A `close_notify` follows (RFC 8446, 6.1).
                AlertDescription::UserCanceled => {}
                alert => return Err(Error::AlertReceived(alert)),
            },
            _ => return Err(InvalidMessage::InvalidContentType.into()),
        }
        self.spool.consume(len);
        self.empty_records += 1;
        if self.empty_records > EMPTY_RECORDS_MAX {
            return Err(PeerMisbehaved::TooManyEmptyFragments.into());
        }
        Ok(true)
    }
}
