//! The engine as a state machine without I/O: it consumes [`EngineEvent`]s and emits
//! [`EngineCommand`]s. It uses no clock, socket, file or async code, so the simulator runs the
//! production logic.
//!
//! The engine acts like a Raft leader that stores nothing. A *member* is one of the volume's
//! replicas. To *sequence* a write is to assign log sequence numbers (LSNs) to its records. The
//! *window* is the tail of the log that the engine keeps in memory for replication.
//!
//! A write passes through these stages:
//!
//! 1. `admission` queues it in its session until it may start, and validates it. No single session
//!    can use up the limit on requests in flight, and `qos` delays what exceeds the volume's limits
//!    or its share of a disk.
//! 2. `conflict` makes it wait for an earlier write if one of the two must read a block, for a
//!    read-modify-write, that the other modifies.
//! 3. `edge` completes partially covered blocks with the data read from a member.
//! 4. `write` sequences it once the window has capacity and a commit quorum has free space
//!    (`space`).
//! 5. `replicate` sends the records to all members in parallel and commits them on a quorum.
//! 6. `responder` replies to the client once the volume's minimum number of members holds them.
//!
//! A read (`read`) goes to the nearest member that holds every committed record, and only while
//! leases (`lease`) guarantee that no other engine is serving. If it finds a corrupt copy of a
//! block, `repair` rewrites it. If the member is late, `hedge` asks another one too. `drive` holds
//! what each member reports about its drive.
//!
//! `fencing` and `recovery` take the engine from a newly granted epoch to serving. `catchup`
//! resynchronizes members that fell behind, and `trailing` slows writes down for those that do
//! not gain. `sets` removes members from the replica set and adds them back, `membership` tracks
//! new and dropped replicas, and `size` grows the volume. `snapshots` sequences snapshot records,
//! `tap` copies committed records for continuous protection, and `encrypted` holds the logic
//! specific to encrypted volumes.
//!
//! All state is in the fields of [`EngineCore`]. An operation on several fields is a method of a
//! handler, a struct that borrows only the fields it needs (`handlers`). A handler never calls back
//! into the engine. It returns the consequence, such as a commit LSN that may advance or a reason
//! to stop, and `dispatch` passes that to the next handler.

mod admission;
mod catchup;
mod compare;
mod conflict;
mod credits;
mod dispatch;
mod drive;
mod edge;
mod encrypted;
mod epoch_history;
mod fencing;
mod full;
mod handlers;
mod hedge;
mod io_timeout;
mod lag;
mod latency;
mod lease;
mod log;
mod member;
mod members;
mod membership;
mod memory;
mod message;
mod ops;
mod output;
mod overflow;
mod qos;
mod queues;
mod quorum;
mod read;
mod recovery;
mod repair;
mod replicate;
mod requests;
mod responder;
mod sessions;
mod sets;
mod size;
mod snapshot_action;
mod snapshots;
mod space;
mod split;
mod state;
mod stats;
mod status;
mod stopping;
mod tap;
mod time;
mod trailing;
mod volume;
mod waiting;
mod window;
mod write;

#[cfg(test)]
mod tests;

pub use admission::REQUEST_BYTES_MAX;
pub use io_timeout::STALL_MAX;
pub use latency::{BOUNDS_US, Histogram, Latencies};
pub use log::{
    UNCOMMITTED_BYTES_MAX, UNCOMMITTED_RECORDS_MAX, WINDOW_BYTES_MAX, WINDOW_RECORDS_MAX,
};
pub use member::LinkState;
pub use membership::{Colocated, MembershipUpdate, ReplicaTarget};
pub use memory::EngineMemory;
pub use message::{Attach, CatchUp, EngineCommand, EngineConfig, EngineEvent};
pub use ops::{OPS_MAX, OpTag};
pub use overflow::{LIGHT_READ_DEPTH, OVERFLOW_GAIN_MS};
pub use qos::{BACKGROUND_SESSION, QosConfig, SharedLimits, THROTTLE_WAIT_MAX};
pub use quorum::{MEMBERS_MAX, MemberSet, Quorums};
pub use read::STATUS_BYTES_MAX;
pub use replicate::APPEND_BYTES_MAX;
pub use sessions::{SESSION_BYTES_MAX, SESSION_OPS_MAX, SESSION_QUEUE_MAX};
pub use snapshot_action::{PAUSE_MS_MAX, SnapshotAction, SnapshotError, SnapshotPoint};
pub use space::RESERVE_BLOCKS_MAX;
pub use state::{StateName, StopReason};
pub use stats::VolumeCounters;
pub use status::MemberView;
pub use tap::{CommitTap, Commits, TappedChange};

use admission::Admission;
use encrypted::EncryptionState;
use holdfast_types::mutant::{Mutant, active};
use holdfast_wire::Record;
use log::Log;
use members::{Members, VoteChange};
use output::CommandBuffer;
use read::ReadHandler;
use replicate::LogSender;
use requests::Requests;
use responder::Responder;
use sets::ReplicaSet;
use snapshots::{Barrier, Snapshots};
use state::Lifecycle;
use std::{fmt, time::Instant};
use time::Time;
use volume::VolumeSettings;

/// Identifies a replica within its engine. The value is below [`MEMBERS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u8);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The engine of one volume, for one epoch.
pub struct EngineCore {
    volume: VolumeSettings,
    state: Lifecycle,
    time: Time,
    log: Log,
    members: Members,
    set: ReplicaSet,
    encryption: EncryptionState,
    requests: Requests,
    snapshots: Snapshots,
    tap: tap::TapWriter,
    out: CommandBuffer,
}

impl EngineCore {
    /// An engine that waits for [`EngineEvent::Attach`].
    #[must_use]
    pub fn new(config: EngineConfig) -> Self {
        Self {
            volume: VolumeSettings::new(&config),
            state: Lifecycle::new(),
            time: Time::default(),
            log: Log::new(config.blocks),
            members: Members::default(),
            set: ReplicaSet::new(config.target, config.shrink_after_ms),
            encryption: EncryptionState::new(config.encryption, config.stripe, config.salt),
            requests: Requests::default(),
            snapshots: Snapshots::default(),
            tap: tap::TapWriter::default(),
            out: CommandBuffer::default(),
        }
    }

    /// Processes one event. Collect the resulting commands with `take_commands`.
    pub fn handle(&mut self, event: EngineEvent) {
        if self.state.name() == StateName::Stopped {
            if let EngineEvent::Request { session, request } = event {
                let error = self.state.stop_error();
                self.responder().refuse(session, request.tag, error);
            } else if let EngineEvent::Snapshot { tag, .. } = event {
                let result = Err(SnapshotError::Stopped);
                self.out.push(EngineCommand::SnapshotDone { tag, result });
            }
            return;
        }
        if let Err(reason) = self.dispatch(event) {
            self.stop(reason);
        }
    }

    /// Finishes a turn: resumes waiting requests and sends the newly sequenced records to each
    /// member as a batch.
    pub fn flush(&mut self) {
        if matches!(self.state.name(), StateName::Idle | StateName::Stopped) {
            return;
        }
        if let Err(reason) = self.end_turn() {
            self.stop(reason);
        }
    }

    /// Appends the commands emitted since the last call to `into`, in order.
    pub fn take_commands(&mut self, into: &mut Vec<EngineCommand>) {
        self.out.take(into);
    }

    /// Takes back an emptied record list, so that the next append can reuse its allocation.
    pub fn recycle(&mut self, records: Vec<Record>) {
        self.out.recycle(records);
    }

    fn detach(&mut self, deadline: Instant) -> Result<(), StopReason> {
        match self.state.name() {
            StateName::Serving if active(Mutant::AnswersAfterHandOver) => {
                self.members.release(self.volume.epoch, &mut self.out)
            }
            StateName::Serving => {
                self.requests.throttle.lift(deadline);
                self.state.drain(deadline);
            }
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
        self.responder().fail_all(error);
        self.snapshots.fail_all(&mut self.out);
        self.log.close();
        self.out.push(EngineCommand::Stopped { reason });
    }
}
