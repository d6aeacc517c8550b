//! Sends one operation, records it in the history and checks its reply.

use super::{ConnectionOrigin, Shared, State};
use crate::nbd::{Connection, Request, wire};
use crate::verify::SECTOR_BYTES;
use crate::verify::history::{Content, Tick};
use crate::verify::pattern::{self, SectorContent};
use crate::verify::workload::Operation;
use crate::{Error, Result};
use std::time::Instant;

impl Shared {
    /// Sends one operation, waits for the answer and checks it.
    pub(super) async fn perform(
        &self,
        connection: &Connection,
        operation: Operation,
        opened: Option<ConnectionOrigin>,
    ) -> Result<()> {
        let Operation { command, flags, offset, len } = operation;
        let op = self.next_op.get();
        self.next_op.set(op + 1);
        let first_sector = offset / SECTOR_BYTES as u64;
        let mut data = Vec::new();
        if command == wire::CMD_WRITE {
            data.resize(len as usize, 0);
            pattern::fill(self.load.seed, op, first_sector, &mut data);
        }
        let Ok(len) = u32::try_from(len) else {
            unreachable!("the workload stays below 4 GiB");
        };
        let replaced = operation.replaces();
        let mut read_issued = None;
        self.history(|history| match command {
            wire::CMD_READ => read_issued = Some(history.begin_read()),
            wire::CMD_WRITE => history.begin_write(op, replaced, Content::Written(op)),
            wire::CMD_TRIM | wire::CMD_WRITE_ZEROES => {
                history.begin_write(op, replaced, Content::Zero);
            }
            _ => {}
        });
        let client = opened.map_or(0, |opened| opened.client);
        let mut in_flight =
            InFlightOp { shared: self, op, client, read_issued, is_complete: false };
        let started = Instant::now();
        let call = connection.call(Request { command, flags, offset, len, data: &data });
        let answer = match tokio::time::timeout(self.load.hang, call).await {
            Ok(answer) => answer,
            Err(_) => Err(Error::Server(format!("no answer in {:?}", self.load.hang))),
        };
        let took = started.elapsed();
        let bytes = match answer {
            Ok(bytes) => bytes,
            Err(error) => {
                if !self.is_allowed_enospc(command, &error) {
                    return Err(error);
                }
                // The write may be partly applied, but nothing more of it can take effect.
                self.history(|history| history.refused(op));
                in_flight.is_complete = true;
                let mut state = self.state.borrow_mut();
                state.report.full += 1;
                state.answered = Some((started, Instant::now()));
                return Ok(());
            }
        };
        in_flight.is_complete = true;

        let State { volume, report, down_since, answered, .. } = &mut *self.state.borrow_mut();
        let Some((_, history)) = volume else { unreachable!("the first connection sets this") };
        report.answered(command, took);
        let now = Instant::now();
        if opened.is_some()
            && let Some((_, last)) = answered.replace((started, now))
        {
            report.longest_silence = report.longest_silence.max(now - last);
        }
        if let Some(since) = down_since.take() {
            report.longest_outage = report.longest_outage.max(since.elapsed());
        }
        match read_issued {
            Some(issued) => {
                let found: Vec<SectorContent> = (first_sector..)
                    .zip(bytes.chunks_exact(SECTOR_BYTES))
                    .map(|(sector, bytes)| pattern::identify(self.load.seed, sector, bytes))
                    .collect();
                report.sectors_checked += found.len() as u64;
                let wrong = history.end_read(issued, first_sector, &found);
                if !wrong.is_empty() {
                    report.violations(&wrong, &format!("read of {len} bytes at {offset}"));
                }
            }
            None if command == wire::CMD_FLUSH => {}
            None => {
                history.end_write(op);
                if let Some(opened) = opened {
                    history.settled(opened.at, client);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the error is an allowed `ENOSPC` for a command that needs space.
    fn is_allowed_enospc(&self, command: u16, error: &Error) -> bool {
        let takes_space = command == wire::CMD_WRITE || command == wire::CMD_WRITE_ZEROES;
        let full = matches!(error, Error::Refused { errno: wire::ENOSPC, .. });
        self.state.borrow().may_be_full && takes_space && full
    }
}

/// An operation in flight. If it is dropped before its reply, the history records it as lost.
struct InFlightOp<'a> {
    shared: &'a Shared,
    op: u64,
    client: u64,
    read_issued: Option<Tick>,
    is_complete: bool,
}

impl Drop for InFlightOp<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        self.shared.history(|history| match self.read_issued {
            Some(issued) => drop(history.end_read(issued, 0, &[])),
            None => history.lost(self.op, self.client),
        });
    }
}
