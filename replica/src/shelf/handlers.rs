//! Constructs the handlers, and so defines which parts of the disk store each may read or change.
//!
//! A handler lives for one call. It calls only the parts, never the disk store or another handler,
//! and returns any work that it cannot do itself.

use super::{
    Shelf,
    append::Appender,
    apply::Applier,
    awaited::Awaiter,
    carry::Carrier,
    control::Controller,
    copy::Copier,
    credits::Creditor,
    fill::Filler,
    intake::Logger,
    new_log::LogMover,
    pace::Pace,
    read::Reader,
    reserve::Reserver,
    round::{Checkpointer, Cutter},
    status::StatusReader,
};

impl Shelf {
    pub(super) fn appender(&mut self) -> Appender<'_> {
        Appender {
            replicas: &mut self.replicas,
            journal: &mut self.journal,
            storage: &mut self.storage,
            clock: &mut self.clock,
            jumps: &self.peers.jumps,
            health: &self.health,
        }
    }

    pub(super) fn logger(&mut self) -> Logger<'_> {
        Logger {
            journal: &mut self.journal,
            replicas: &mut self.replicas,
            space: &mut self.storage.space,
            out: &mut self.out,
            new_log: &self.new_log,
            health: &self.health,
        }
    }

    pub(super) fn reader(&mut self) -> Reader<'_> {
        Reader {
            reads: &mut self.readers.reads,
            storage: &mut self.storage,
            out: &mut self.out,
            replicas: &self.replicas,
            ring: self.journal.wal.ring(),
        }
    }

    pub(super) fn status_reader(&mut self) -> StatusReader<'_> {
        StatusReader {
            statuses: &mut self.readers.statuses,
            storage: &mut self.storage,
            out: &mut self.out,
            replicas: &self.replicas,
        }
    }

    pub(super) fn creditor(&self) -> Creditor<'_> {
        Creditor {
            replicas: &self.replicas,
            journal: &self.journal,
            storage: &self.storage,
            health: &self.health,
        }
    }

    pub(super) fn reserver(&mut self) -> Reserver<'_> {
        Reserver {
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            out: &mut self.out,
            round: &self.round,
            health: &self.health,
        }
    }

    pub(super) fn pace(&self) -> Pace<'_> {
        Pace {
            round: &self.round,
            replicas: &self.replicas,
            journal: &self.journal,
            storage: &self.storage,
            new_log: &self.new_log,
            controls: &self.controls,
            peers: &self.peers,
            clock: &self.clock,
            health: &self.health,
        }
    }

    pub(super) fn cutter(&mut self) -> Cutter<'_> {
        Cutter { round: &mut self.round, journal: &mut self.journal, replicas: &mut self.replicas }
    }

    pub(super) fn applier(&mut self) -> Applier<'_> {
        Applier {
            piece: &mut self.round.piece,
            tasks: &mut self.round.tasks,
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            out: &mut self.out,
            ring: self.journal.wal.ring(),
        }
    }

    pub(super) fn carrier(&mut self) -> Carrier<'_> {
        Carrier {
            upto: self.round.upto(),
            carry: &mut self.round.carry,
            journal: &mut self.journal,
            new_log: &mut self.new_log,
            out: &mut self.out,
            replicas: &self.replicas,
            clock: &self.clock,
        }
    }

    pub(super) fn checkpointer(&mut self) -> Checkpointer<'_> {
        Checkpointer {
            round: &mut self.round,
            storage: &mut self.storage,
            replicas: &mut self.replicas,
            controls: &mut self.controls,
            peers: &mut self.peers,
            journal: &self.journal,
        }
    }

    pub(super) fn log_mover(&mut self) -> LogMover<'_> {
        LogMover {
            new_log: &mut self.new_log,
            out: &mut self.out,
            round: &self.round,
            replicas: &self.replicas,
            journal: &self.journal,
            controls: &self.controls,
            readers: &self.readers,
            peers: &self.peers,
            clock: &self.clock,
            health: &self.health,
        }
    }

    pub(super) fn controller(&mut self) -> Controller<'_> {
        Controller {
            controls: &mut self.controls,
            replicas: &mut self.replicas,
            intake: &mut self.journal.intake,
            storage: &mut self.storage,
            clock: &mut self.clock,
            out: &mut self.out,
            health: &self.health,
        }
    }

    pub(super) fn copier(&mut self) -> Copier<'_> {
        Copier {
            copies: &mut self.peers.copies,
            storage: &mut self.storage,
            out: &mut self.out,
            replicas: &self.replicas,
            ring: self.journal.wal.ring(),
            clock: &self.clock,
            health: &self.health,
        }
    }

    pub(super) fn awaiter(&mut self) -> Awaiter<'_> {
        Awaiter {
            awaited: &mut self.peers.awaited,
            clock: &mut self.clock,
            out: &mut self.out,
            replicas: &self.replicas,
            health: &self.health,
        }
    }

    pub(super) fn filler(&mut self) -> Filler<'_> {
        Filler {
            fills: &mut self.peers.fills,
            jumps: &mut self.peers.jumps,
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            clock: &mut self.clock,
            out: &mut self.out,
            round: &self.round,
            health: &self.health,
        }
    }
}
