//! From the socket to the reader: records are opened where they landed, one at a time, and
//! nothing of one is given out before its tag has been checked.

use super::{invalid, keys::Keys, messages::Messages, record::HEADER_BYTES, spool::Spool};
use rustix::{
    io::{Errno, retry_on_intr},
    net::{RecvFlags, recv},
};
use rustls::{AlertDescription, ContentType, Error, InvalidMessage, PeerMisbehaved};
use std::{
    io::{self, IoSliceMut},
    os::fd::OwnedFd,
};

/// Records in a row without data. A peer that sends more only keeps us busy.
const EMPTY_RECORDS_MAX: u32 = 32;
/// System calls after which a read returns what it has, so that other connections get their turn.
const CALLS_MAX: u32 = 8;

/// Why nothing more will be read.
pub(super) enum End {
    /// By `close_notify`, or between two records without it, as when a process dies. What is
    /// spoken here says its own lengths, and so notices what is missing.
    Closed,
    /// Amid a record.
    Torn,
    Socket(Errno),
    Protocol(Error),
}

#[derive(Default)]
pub(super) struct Incoming {
    spool: Spool,
    /// So much at the front of the spool is decrypted data,
    data_bytes: usize,
    /// and so much behind it is the rest of its record.
    trailer_bytes: usize,
    messages: Messages,
    empty_records: u32,
    /// The last read left the socket empty and no whole record in the spool.
    is_drained: bool,
    end: Option<End>,
}

impl Incoming {
    /// Whether a read may yield something although the kernel has no news.
    pub(super) fn has_more(&self) -> bool {
        !self.is_drained
    }

    pub(super) fn end(&self) -> Option<&End> {
        self.end.as_ref()
    }

    /// As readv(2). An end is told when the data before it has been read.
    pub(super) fn read(
        &mut self,
        socket: &OwnedFd,
        keys: &mut Keys,
        bufs: &mut [IoSliceMut<'_>],
    ) -> io::Result<usize> {
        let (mut read, mut calls, mut is_socket_empty) = (0, 0, false);
        self.is_drained = false;
        'bufs: for buf in bufs {
            let mut room = &mut buf[..];
            while !room.is_empty() {
                if self.has_data(keys) {
                    let given = self.give(room);
                    room = &mut room[given..];
                    read += given;
                } else if self.end.is_some() || (calls >= CALLS_MAX && read > 0) {
                    break 'bufs;
                } else if is_socket_empty {
                    self.is_drained = true;
                    break 'bufs;
                } else {
                    is_socket_empty = self.receive(socket);
                    calls += 1;
                }
            }
        }
        self.spool.rest();
        match &self.end {
            _ if read > 0 => Ok(read),
            None if self.is_drained => Err(io::ErrorKind::WouldBlock.into()),
            None | Some(End::Closed) => Ok(0),
            Some(End::Torn) => {
                let message = "the connection was closed amid a TLS record";
                Err(io::Error::new(io::ErrorKind::UnexpectedEof, message))
            }
            Some(End::Socket(errno)) => Err((*errno).into()),
            Some(End::Protocol(error)) => Err(invalid(error.clone())),
        }
    }

    /// Finds an end that is next in the stream; data stays for the next read.
    pub(super) fn look_ahead(&mut self, socket: &OwnedFd, keys: &mut Keys) {
        self.is_drained = false;
        if !self.has_data(keys) && self.end.is_none() {
            self.receive(socket);
            self.has_data(keys);
        }
        self.spool.rest();
    }

    /// One system call; whether it left the socket empty.
    fn receive(&mut self, socket: &OwnedFd) -> bool {
        let room = self.spool.room();
        let wanted = room.len();
        match retry_on_intr(|| recv(socket, &mut *room, RecvFlags::empty())) {
            Ok((0, _)) if self.spool.is_empty() => self.end = Some(End::Closed),
            Ok((0, _)) => self.end = Some(End::Torn),
            Ok((received, _)) => {
                self.spool.filled(received);
                return received < wanted;
            }
            Err(Errno::AGAIN) => {}
            Err(errno) => self.end = Some(End::Socket(errno)),
        }
        true
    }

    fn give(&mut self, room: &mut [u8]) -> usize {
        let given = room.len().min(self.data_bytes);
        room[..given].copy_from_slice(&self.spool.bytes()[..given]);
        self.data_bytes -= given;
        self.spool.consume(given + if self.data_bytes == 0 { self.trailer_bytes } else { 0 });
        given
    }

    /// Opens the spool's records up to the first with data.
    fn has_data(&mut self, keys: &mut Keys) -> bool {
        while self.data_bytes == 0 && self.end.is_none() {
            match self.open(keys) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => self.end = Some(End::Protocol(error)),
            }
        }
        self.data_bytes > 0
    }

    /// Whether there was a whole record.
    fn open(&mut self, keys: &mut Keys) -> Result<bool, Error> {
        let bytes = self.spool.bytes();
        let Some(len) = keys.opening.whole(bytes)? else { return Ok(false) };
        match keys.opening.open(&mut bytes[..len])? {
            (ContentType::Handshake, content) => self.messages.take(content, keys)?,
            _ if self.messages.is_amid() => {
                return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
            }
            (ContentType::ApplicationData, []) => {}
            (ContentType::ApplicationData, data) => {
                self.data_bytes = data.len();
                self.trailer_bytes = len - HEADER_BYTES - data.len();
                self.empty_records = 0;
                self.spool.consume(HEADER_BYTES);
                return Ok(true);
            }
            (ContentType::Alert, &[_level, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => self.end = Some(End::Closed),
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
