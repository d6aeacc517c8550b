//! Constructs the handlers, and so defines which parts of the disk store each may read or change.
//!
//! A handler lives for one call. It calls only the parts, never the disk store or another handler,
//! and returns any work that it cannot do itself.

use crate::disk_store::{
    DiskStore,
    apply::carry_forward::CarryForwarder,
    apply::log_migration::LogMover,
    apply::pace::ApplyPacer,
    apply::pass::{Checkpointer, WalCutter},
    apply::slot::Applier,
    control::ControlHandler,
    read::blocks::ReadHandler,
    read::status::StatusReader,
    rebuild::copy::Copier,
    rebuild::fill::FillHandler,
    rebuild::waiters::ApplyWaitHandler,
    snapshot::tasks::SnapshotHandler,
    write::append::Appender,
    write::credits::CreditCalculator,
    write::reserve::ReserveHandler,
    write::submit::WalSubmitter,
};

impl DiskStore {
    pub(super) fn appender(&mut self) -> Appender<'_> {
        Appender {
            replicas: &mut self.replicas,
            journal: &mut self.journal,
            storage: &mut self.storage,
            clock: &mut self.clock,
            peers: &self.peers,
            health: &self.health,
        }
    }

    pub(super) fn logger(&mut self) -> WalSubmitter<'_> {
        WalSubmitter {
            journal: &mut self.journal,
            replicas: &mut self.replicas,
            space: &mut self.storage.space,
            out: &mut self.out,
            log_migration: &self.log_migration,
            health: &self.health,
        }
    }

    pub(super) fn reader(&mut self) -> ReadHandler<'_> {
        ReadHandler {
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

    pub(super) fn creditor(&self) -> CreditCalculator<'_> {
        CreditCalculator {
            replicas: &self.replicas,
            journal: &self.journal,
            storage: &self.storage,
            health: &self.health,
        }
    }

    pub(super) fn reserver(&mut self) -> ReserveHandler<'_> {
        ReserveHandler {
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            out: &mut self.out,
            apply_phase: self.apply_pass.phase(),
            health: &self.health,
        }
    }

    pub(super) fn pace(&self) -> ApplyPacer<'_> {
        ApplyPacer {
            apply_pass: &self.apply_pass,
            replicas: &self.replicas,
            journal: &self.journal,
            storage: &self.storage,
            log_migration: &self.log_migration,
            controls: &self.controls,
            peers: &self.peers,
            snapshots: &self.snapshots,
            clock: &self.clock,
            health: &self.health,
            scheduler: &self.scheduler,
            reads: &self.readers.reads,
        }
    }

    pub(super) fn cutter(&mut self) -> WalCutter<'_> {
        WalCutter {
            shrinks_backlog: self.log_migration.is_shrinking(),
            apply_pass: &mut self.apply_pass,
            journal: &mut self.journal,
            replicas: &mut self.replicas,
        }
    }

    pub(super) fn applier(&mut self) -> Applier<'_> {
        Applier {
            batch: &mut self.apply_pass.batch,
            tasks: &mut self.apply_pass.tasks,
            readback: &mut self.apply_pass.readback,
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            out: &mut self.out,
            ring: self.journal.wal.ring(),
        }
    }

    pub(super) fn carry_forwarder(&mut self) -> CarryForwarder<'_> {
        CarryForwarder {
            upto: self.apply_pass.upto(),
            carry: &mut self.apply_pass.carry,
            journal: &mut self.journal,
            log_migration: &mut self.log_migration,
            out: &mut self.out,
            replicas: &self.replicas,
            clock: &self.clock,
        }
    }

    pub(super) fn checkpointer(&mut self) -> Checkpointer<'_> {
        Checkpointer {
            apply_pass: &mut self.apply_pass,
            storage: &mut self.storage,
            replicas: &mut self.replicas,
            controls: &mut self.controls,
            peers: &mut self.peers,
            journal: &self.journal,
        }
    }

    pub(super) fn log_mover(&mut self) -> LogMover<'_> {
        LogMover {
            log_migration: &mut self.log_migration,
            out: &mut self.out,
            apply_pass: &self.apply_pass,
            replicas: &self.replicas,
            journal: &self.journal,
            controls: &self.controls,
            readers: &self.readers,
            peers: &self.peers,
            clock: &self.clock,
            health: &self.health,
        }
    }

    pub(super) fn controller(&mut self) -> ControlHandler<'_> {
        ControlHandler {
            controls: &mut self.controls,
            replicas: &mut self.replicas,
            wal_queue: &mut self.journal.wal_queue,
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
            pacer: &mut self.scheduler.background,
            health: &self.health,
        }
    }

    pub(super) fn awaiter(&mut self) -> ApplyWaitHandler<'_> {
        ApplyWaitHandler {
            awaited: &mut self.peers.awaited,
            store: &self.storage.store,
            clock: &mut self.clock,
            out: &mut self.out,
            replicas: &mut self.replicas,
            health: &self.health,
        }
    }

    pub(super) fn snapshot_handler(&mut self) -> SnapshotHandler<'_> {
        SnapshotHandler {
            tasks: &mut self.snapshots,
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            out: &mut self.out,
            apply_phase: self.apply_pass.phase(),
            health: &self.health,
        }
    }

    pub(super) fn filler(&mut self) -> FillHandler<'_> {
        FillHandler {
            pacer: &mut self.scheduler.background,
            fills: &mut self.peers.fills,
            jumps: &mut self.peers.jumps,
            passes: &mut self.peers.passes,
            replicas: &mut self.replicas,
            storage: &mut self.storage,
            clock: &mut self.clock,
            out: &mut self.out,
            apply_phase: self.apply_pass.phase(),
            is_folding: self.apply_pass.is_folding(),
            health: &self.health,
        }
    }
}
