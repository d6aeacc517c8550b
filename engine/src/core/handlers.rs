//! Builds the engine's handlers. Each handler borrows only the parts of the engine that it needs,
//! so its fields show what it reads and what it modifies.
//!
//! Calls between handlers go one way. `Admission` calls `ReadHandler`. `Admission`, `ReadHandler`,
//! `SpaceReserver` and `IoTimeout` call `Responder`. `CatchUpDriver` calls `LogSender`. A handler
//! returns every other consequence to `dispatch`.

use super::{Admission, EngineCore, LogSender, ReadHandler, Responder};
use super::{
    catchup::CatchUpDriver, encrypted::VersionPoller, fencing::Fencer, io_timeout::IoTimeout,
    recovery::LogRecovery, snapshots::SnapshotSequencer,
};
use super::{replicate::Committer, sets::SetChanger, space::SpaceReserver, write::Sequencer};

impl EngineCore {
    pub(super) fn responder(&mut self) -> Responder<'_> {
        let Self { time, log, requests, out, .. } = self;
        Responder { time, log, requests, out }
    }

    pub(super) fn io_timeout(&mut self) -> IoTimeout<'_> {
        let Self { time, log, members, set, requests, out, .. } = self;
        IoTimeout { time, log, members, set, requests, out }
    }

    pub(super) fn space(&mut self) -> SpaceReserver<'_> {
        let Self { time, log, members, set, requests, out, .. } = self;
        SpaceReserver { time, log, members, set, requests, out }
    }

    pub(super) fn reader(&mut self) -> ReadHandler<'_> {
        let Self { volume, time, log, members, set, encryption, requests, out, .. } = self;
        ReadHandler { volume, time, log, members, set, encryption, requests, out }
    }

    pub(super) fn poller(&mut self) -> VersionPoller<'_> {
        let Self { volume, time, log, members, encryption, requests, out, .. } = self;
        VersionPoller { volume, time, log, members, encryption, requests, out }
    }

    pub(super) fn admission(&mut self) -> Admission<'_> {
        let Self { volume, state, time, log, members, set, encryption, requests, out, .. } = self;
        Admission { volume, state, time, log, members, set, encryption, requests, out }
    }

    pub(super) fn sequencer(&mut self) -> Sequencer<'_> {
        let Self { volume, state, time, set, log, members, encryption, requests, out, .. } = self;
        Sequencer { volume, state, time, set, log, members, encryption, requests, out }
    }

    pub(super) fn snapshot_sequencer(&mut self) -> SnapshotSequencer<'_> {
        let Self { volume, state, time, set, members, log, requests, snapshots, out, .. } = self;
        SnapshotSequencer { volume, state, time, set, members, log, requests, snapshots, out }
    }

    pub(super) fn sender(&mut self) -> LogSender<'_> {
        let Self { volume, state, time, log, set, members, out, .. } = self;
        LogSender { volume, state, time, log, set, members, out }
    }

    pub(super) fn committer(&mut self) -> Committer<'_> {
        let Self { volume, time, set, log, members, .. } = self;
        Committer { volume, time, set, log, members }
    }

    pub(super) fn fencer(&mut self) -> Fencer<'_> {
        let Self { volume, time, set, encryption, members, out, .. } = self;
        Fencer { volume, time, set, encryption, members, out }
    }

    pub(super) fn recovery(&mut self) -> LogRecovery<'_> {
        let Self { volume, time, set, state, log, members, out, .. } = self;
        LogRecovery { volume, time, set, state, log, members, out }
    }

    pub(super) fn catch_up_driver(&mut self) -> CatchUpDriver<'_> {
        let Self { volume, state, time, log, set, members, requests, out, .. } = self;
        CatchUpDriver { volume, state, time, log, set, hedges: &requests.hedges, members, out }
    }

    pub(super) fn set_changer(&mut self) -> SetChanger<'_> {
        let is_in_use =
            self.in_flight() > 0 || !self.log.all_is_committed() || !self.snapshots.is_idle();
        let Self { volume, state, time, log, members, set, out, .. } = self;
        SetChanger { is_in_use, bounds: &volume.bounds, state, time, log, members, set, out }
    }
}
