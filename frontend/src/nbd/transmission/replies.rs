//! Turns the device's completions into replies in the connection's outbox.

use super::{ConnectionEnd, Transmission};
use crate::nbd::{
    failure::{explain, refusal},
    inflight::{InFlightEntry, Tag},
    proto::Errno,
    reply::Echo,
    request::Command,
};
use holdfast_block::{BlockError, Completion, Reply, Segments};
use holdfast_io::Buf;

impl Transmission {
    /// Queues the reply to a completed request.
    pub(super) fn answer(&mut self, completion: Completion) {
        let Ok(tag) = Tag::try_from(completion.tag) else {
            unreachable!("the device completed the unknown tag {}", completion.tag);
        };
        self.outstanding -= 1;
        let InFlightEntry { echo, command } = self.in_flight.get(tag);
        match (completion.result, command) {
            (Ok(Reply::Data(data)), Command::Read { len, unfragmented }) => {
                self.reply_data(tag, echo, &data, len, unfragmented);
            }
            (Ok(Reply::Status(extents)), Command::Status { len, one }) => {
                let mut scratch = std::mem::take(&mut self.scratch);
                let bytes = self.encoder.status(echo, &extents, len, one, &mut scratch);
                self.reply(tag, bytes);
                self.scratch = scratch;
            }
            (
                Ok(Reply::Done),
                Command::Write { .. }
                | Command::CompareAndWrite { .. }
                | Command::Flush
                | Command::Identify(_)
                | Command::Trim { .. }
                | Command::WriteZeroes { .. },
            ) => {
                let bytes = self.encoder.done(echo);
                self.reply(tag, &bytes);
            }
            (Err(BlockError::Miscompare { at }), _) => {
                let bytes = self.encoder.error_at(echo, Errno::IlSeq, echo.offset + u64::from(at));
                self.reply(tag, &bytes);
            }
            (Err(BlockError::Stopped), _) if self.is_kernel => self.session.close(),
            (Err(error), _) => {
                let (errno, message) = explain(error);
                let bytes = self.encoder.error(echo, errno, message);
                self.reply(tag, &bytes);
                if matches!(command, Command::Identify(_)) && !self.by_node {
                    self.leave(ConnectionEnd::Unidentified);
                }
            }
            (Ok(_), _) => unreachable!("the device's reply does not match {command:?}"),
        }
    }

    fn reply_data(&mut self, tag: Tag, echo: Echo, data: &Segments, len: u32, unfragmented: bool) {
        let total: usize = data.iter().map(|piece| piece.len()).sum();
        assert_eq!(total, len as usize, "the device returned the wrong length");
        let whole = unfragmented
            || !self.encoder.has_chunks()
            || !data.iter().any(|piece| self.is_hole(piece));
        if whole {
            self.outbox.push(&self.encoder.data(echo, len));
            data.iter().for_each(|piece| self.outbox.push_shared(piece.clone()));
            return self.outbox.push_mark(tag);
        }
        // Send one chunk for each run of data or zeroes. All data is already in memory, so no error
        // can follow and the last chunk ends the reply.
        let mut at = echo.offset;
        let mut rest = &data[..];
        while let Some(first) = rest.first() {
            let hole = self.is_hole(first);
            let count = rest.iter().take_while(|piece| self.is_hole(piece) == hole).count();
            let (run, tail) = rest.split_at(count);
            let len: usize = run.iter().map(|piece| piece.len()).sum();
            let last = tail.is_empty();
            if hole {
                self.outbox.push(&self.encoder.hole_chunk(echo, at, len as u32, last));
            } else {
                self.outbox.push(&self.encoder.data_chunk(echo, at, len as u32, last));
                run.iter().for_each(|piece| self.outbox.push_shared(piece.clone()));
            }
            at += len as u64;
            rest = tail;
        }
        self.outbox.push_mark(tag);
    }

    fn is_hole(&self, piece: &Buf) -> bool {
        self.zeroes.contains(&(piece.as_ptr() as usize))
    }

    pub(super) fn refuse(&mut self, tag: Tag, error: Errno) {
        let echo = self.in_flight.get(tag).echo;
        let bytes = self.encoder.error(echo, error, refusal(error));
        self.reply(tag, &bytes);
    }

    pub(super) fn reply(&mut self, tag: Tag, bytes: &[u8]) {
        self.outbox.push(bytes);
        self.outbox.push_mark(tag);
    }
}
