//! The engine's decisions, without I/O: [`Event`]s in, [`Command`]s out. It has
//! no clock, no socket, no file and no async in it, so that the simulator drives
//! the very code that ships.
//!
//! A request passes, in this order:
//! 1. its session's queue (`admission`): validation, then a place among the
//!    requests under way, which no single session can take all of;
//! 2. for a write, `conflict`: it waits behind earlier writes of which one reads
//!    a block (to fill in a part of it) that the other writes;
//! 3. `write`: reads of partial blocks (`edge`), then room in the window and space on a
//!    commit quorum (`space`), then its LSNs;
//! 4. `replicate`: to every member at once; commit by quorum; the answer (`answers`).
//!
//! Reads (`read`) go to the nearest member that holds all that is committed, while
//! leases (`lease`) say that no other engine serves; a bad copy of a block that one finds is
//! written anew (`mend`). `fencing` and `recovery` lead from an epoch granted
//! to a volume served; `catchup` brings members back that were away; `sets` takes members
//! out of the replica set and in again, `roster` brings new ones and forgets old ones; `size` lets the volume grow.
//! `encrypted` has all that is different for a volume with a key.
//!
//! The state is in the parts that are the fields of [`EngineCore`]. An operation on several of them is a
//! method of a handler, which borrows those that it needs (`handlers`). No handler calls up: it returns
//! what follows, such as a commit that may move or a reason to stop, and `dispatch` takes that to the next.

mod admission;
mod answers;
mod catchup;
mod compare;
mod conflict;
mod credits;
mod cut;
mod dispatch;
mod edge;
mod encrypted;
mod fencing;
mod handlers;
mod latency;
mod lease;
mod log;
mod member;
mod members;
mod mend;
mod message;
mod ops;
mod output;
mod pace;
mod past;
mod patience;
mod queues;
mod quorum;
mod read;
mod recovery;
mod replicate;
mod requests;
mod roster;
mod sessions;
mod sets;
mod size;
mod space;
mod state;
mod status;
mod tally;
mod time;
mod volume;
mod window;
mod write;

#[cfg(test)]
mod tests;

pub use admission::REQUEST_BYTES_MAX;
pub use latency::{BOUNDS_US, Histogram, Latencies};
pub use log::{
    UNCOMMITTED_BYTES_MAX, UNCOMMITTED_RECORDS_MAX, WINDOW_BYTES_MAX, WINDOW_RECORDS_MAX,
};
pub use member::Link;
pub use message::{Attach, CatchUp, Command, Config, Event};
pub use ops::{OPS_MAX, OpTag};
pub use patience::STANDSTILL_MAX;
pub use quorum::{MEMBERS_MAX, MemberSet, Quorums};
pub use read::STATUS_BYTES_MAX;
pub use replicate::APPEND_BYTES_MAX;
pub use roster::{Aim, Colocated, Roster};
pub use sessions::{SESSION_BYTES_MAX, SESSION_OPS_MAX, SESSION_QUEUE_MAX};
pub use space::RESERVE_BLOCKS_MAX;
pub use state::{StateName, StopReason};
pub use status::MemberView;
pub use tally::VolumeCounters;

use admission::Admission;
use answers::Answers;
use encrypted::Secrecy;
use holdfast_types::mutant::{Mutant, active};
use holdfast_wire::Record;
use log::Log;
use members::{Count, Members};
use output::Output;
use read::Reader;
use replicate::Sender;
use requests::Requests;
use sets::ReplicaSet;
use state::State;
use std::{fmt, time::Instant};
use time::Time;
use volume::Volume;

/// Names a member of a volume's replica set within its engine; below [`MEMBERS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u8);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The engine of one volume, for one epoch.
pub struct EngineCore {
    volume: Volume,
    state: State,
    time: Time,
    log: Log,
    members: Members,
    set: ReplicaSet,
    secrecy: Secrecy,
    requests: Requests,
    out: Output,
}

impl EngineCore {
    /// An engine that waits for [`Event::Attach`].
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            volume: Volume::new(&config),
            state: State::new(),
            time: Time::default(),
            log: Log::new(config.blocks),
            members: Members::default(),
            set: ReplicaSet::new(config.aim, config.shrink_after_ms),
            secrecy: Secrecy::new(config.encryption, config.volume, config.salt),
            requests: Requests::default(),
            out: Output::default(),
        }
    }

    /// Takes an event.
    pub fn handle(&mut self, event: Event) {
        if self.state.name() == StateName::Stopped {
            if let Event::Request { session, request } = event {
                let error = self.state.stop_error();
                self.answers().refuse(session, request.tag, error);
            }
            return;
        }
        if let Err(reason) = self.dispatch(event) {
            self.stop(reason);
        }
    }

    /// The end of a turn: lets waiting requests go on and sends what was
    /// sequenced, one batch for each member.
    pub fn flush(&mut self) {
        if matches!(self.state.name(), StateName::Idle | StateName::Stopped) {
            return;
        }
        if let Err(reason) = self.end_turn() {
            self.stop(reason);
        }
    }

    /// The commands since the last call, in order, appended to `into`.
    pub fn take_commands(&mut self, into: &mut Vec<Command>) {
        self.out.take(into);
    }

    /// Takes an emptied list of records back for the next append.
    pub fn recycle(&mut self, records: Vec<Record>) {
        self.out.recycle(records);
    }

    fn detach(&mut self, deadline: Instant) -> Result<(), StopReason> {
        match self.state.name() {
            StateName::Serving if active(Mutant::AnswersAfterHandOver) => {
                self.members.release(self.volume.epoch, &mut self.out)
            }
            StateName::Serving => self.state.drain(deadline),
            StateName::Draining | StateName::Stopped => {}
            StateName::Idle | StateName::Fencing | StateName::Recovering | StateName::Starting => {
                return Err(StopReason::Detached);
            }
        }
        Ok(())
    }

    fn stop(&mut self, reason: StopReason) {
        self.state.stop(&reason);
        let error = self.state.stop_error();
        self.answers().fail_all(error);
        self.log.close();
        self.out.push(Command::Stopped { reason });
    }
}
