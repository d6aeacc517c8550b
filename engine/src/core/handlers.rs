//! Builds the engine's handlers. Each handler borrows only the parts of the engine that it needs,
//! so its fields show what it reads and what it modifies.
//!
//! Calls between handlers go one way. `Admission` calls `Reader`. `Admission`, `Reader`, `Space`
//! and `Patience` call `Answers`. `CatchUps` calls `Sender`. A handler returns every other
//! consequence to `dispatch`.

use super::{Admission, Answers, EngineCore, Reader, Sender};
use super::{
    catchup::CatchUps, encrypted::Poller, fencing::Fencer, patience::Patience, recovery::Recovery,
};
use super::{replicate::Committer, sets::SetChanger, space::Space, write::Sequencer};

impl EngineCore {
    pub(super) fn answers(&mut self) -> Answers<'_> {
        let Self { time, log, requests, out, .. } = self;
        Answers { time, log, requests, out }
    }

    pub(super) fn patience(&mut self) -> Patience<'_> {
        let Self { time, log, members, set, requests, out, .. } = self;
        Patience { time, log, members, set, requests, out }
    }

    pub(super) fn space(&mut self) -> Space<'_> {
        let Self { time, log, members, set, requests, out, .. } = self;
        Space { time, log, members, set, requests, out }
    }

    pub(super) fn reader(&mut self) -> Reader<'_> {
        let Self { volume, time, log, members, set, secrecy, requests, out, .. } = self;
        Reader { volume, time, log, members, set, secrecy, requests, out }
    }

    pub(super) fn poller(&mut self) -> Poller<'_> {
        let Self { volume, time, log, members, secrecy, requests, out, .. } = self;
        Poller { volume, time, log, members, secrecy, requests, out }
    }

    pub(super) fn admission(&mut self) -> Admission<'_> {
        let Self { volume, state, time, log, members, set, secrecy, requests, out } = self;
        Admission { volume, state, time, log, members, set, secrecy, requests, out }
    }

    pub(super) fn sequencer(&mut self) -> Sequencer<'_> {
        let Self { volume, state, set, log, members, secrecy, requests, out, .. } = self;
        Sequencer { volume, state, set, log, members, secrecy, requests, out }
    }

    pub(super) fn sender(&mut self) -> Sender<'_> {
        let Self { volume, state, time, log, set, members, out, .. } = self;
        Sender { volume, state, time, log, set, members, out }
    }

    pub(super) fn committer(&mut self) -> Committer<'_> {
        let Self { volume, time, set, log, members, .. } = self;
        Committer { volume, time, set, log, members }
    }

    pub(super) fn fencer(&mut self) -> Fencer<'_> {
        let Self { volume, time, set, secrecy, members, out, .. } = self;
        Fencer { volume, time, set, secrecy, members, out }
    }

    pub(super) fn recovery(&mut self) -> Recovery<'_> {
        let Self { volume, time, set, state, log, members, out, .. } = self;
        Recovery { volume, time, set, state, log, members, out }
    }

    pub(super) fn catch_ups(&mut self) -> CatchUps<'_> {
        let Self { volume, state, time, log, set, members, out, .. } = self;
        CatchUps { volume, state, time, log, set, members, out }
    }

    pub(super) fn set_changer(&mut self) -> SetChanger<'_> {
        let Self { state, time, log, members, set, out, .. } = self;
        SetChanger { state, time, log, members, set, out }
    }
}
