//! From the writer to the socket.
//!
//! A sealed record cannot be taken back, and the socket may take only a part of it. While any of
//! it waits here, the last byte that was sealed is not counted as written. So the writer sees a
//! short write, waits for room and comes back with that byte, as with any socket: who has written
//! everything has nothing to flush.

use super::{
    invalid, keys::TrafficKeys, messages::OWN_KEY_UPDATE, record::CONTENT_BYTES_MAX,
    record_buffer::RecordBuffer, transport::RecordTransport, vectored::GatherCursor,
};
use rustls::{AlertDescription, ContentType, Error};
use std::{
    io::{self, IoSlice},
    mem,
};

/// The levels of alerts (RFC 8446, 6).
const WARNING: u8 = 1;
const FATAL: u8 = 2;

#[derive(Default)]
pub(super) struct RecordWriter {
    spool: RecordBuffer,
    /// The byte that is sealed and not yet counted as written.
    withheld: Option<u8>,
    /// Nothing more is sealed.
    is_closed: bool,
}

impl RecordWriter {
    /// As writev(2): it takes less than all only if the socket is full or broken.
    pub(super) fn write(
        &mut self,
        socket: &impl RecordTransport,
        keys: &mut TrafficKeys,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if self.is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let mut source = GatherCursor::new(bufs);
        let total = source.bytes();
        if let Some(withheld) = self.withheld.filter(|_| total > 0) {
            if source.take(1) != [withheld] {
                let message = "an earlier write was cancelled partway, so the TLS stream cannot accept different data";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
            self.flush(socket)?;
            self.withheld = None;
        }
        while source.bytes() > 0 {
            let sealed = self.seal_data(keys, &mut source);
            sealed.inspect_err(|_| self.is_closed = true).map_err(invalid)?;
            if let Err(error) = self.flush(socket) {
                self.withheld = source.last_taken();
                let written = total - source.bytes() - 1;
                let is_short = written > 0 && error.kind() == io::ErrorKind::WouldBlock;
                return if is_short { Ok(written) } else { Err(error) };
            }
        }
        Ok(total)
    }

    /// Says the last word, once. To be called again if it would block.
    pub(super) fn close(
        &mut self,
        socket: &impl RecordTransport,
        keys: &mut TrafficKeys,
        alert: AlertDescription,
    ) -> io::Result<()> {
        self.flush(socket)?;
        if !mem::replace(&mut self.is_closed, true) {
            let level = if alert == AlertDescription::CloseNotify { WARNING } else { FATAL };
            self.seal(keys, ContentType::Alert, &[level, alert.into()]).map_err(invalid)?;
        }
        self.flush(socket)
    }

    /// Fills the spool, which is empty.
    fn seal_data(
        &mut self,
        keys: &mut TrafficKeys,
        source: &mut GatherCursor<'_>,
    ) -> Result<(), Error> {
        if keys.is_due() {
            self.seal(keys, ContentType::Handshake, &OWN_KEY_UPDATE)?;
            keys.update_sealing()?;
        }
        while source.bytes() > 0 {
            let len = source.bytes().min(CONTENT_BYTES_MAX);
            let record_bytes = keys.sealing.record_bytes(len);
            let Some(record) = self.spool.unfilled().get_mut(..record_bytes) else { break };
            keys.sealing.seal(ContentType::ApplicationData, source, record)?;
            self.spool.filled(record_bytes);
        }
        Ok(())
    }

    fn seal(
        &mut self,
        keys: &mut TrafficKeys,
        kind: ContentType,
        content: &[u8],
    ) -> Result<(), Error> {
        let record_bytes = keys.sealing.record_bytes(content.len());
        let record = &mut self.spool.unfilled()[..record_bytes];
        keys.sealing.seal(kind, &mut GatherCursor::new(&[IoSlice::new(content)]), record)?;
        self.spool.filled(record_bytes);
        Ok(())
    }

    /// Would block unless the socket takes all that is sealed.
    fn flush(&mut self, socket: &impl RecordTransport) -> io::Result<()> {
        while !self.spool.is_empty() {
            let sent = socket.send(self.spool.bytes())?;
            self.spool.consume(sent);
        }
        self.spool.rest();
        Ok(())
    }
}
