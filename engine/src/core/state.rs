//! The engine's lifecycle states, the table of legal transitions, and the reasons for stopping.

use super::MemberId;
use holdfast_block::BlockError;
use holdfast_types::{Epoch, Generation, Lsn};
use std::{fmt, time::Instant};

/// The lifecycle state of an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StateName {
    /// Created, but not yet attached.
    Idle,
    /// Collecting promises.
    Fencing,
    /// The best log is known, and the other logs are being reconciled with it.
    Recovering,
    /// Waiting for the epoch's first record to commit and for earlier leases to expire.
    Starting,
    /// The engine serves client requests.
    Serving,
    /// Detaching: submitted requests are finished, and new ones are refused.
    Draining,
    /// The final state. Attaching again needs a new engine and a new epoch.
    Stopped,
}

/// The legal transitions. Any other transition is a bug.
const TRANSITIONS: &[(StateName, StateName)] = {
    use StateName::{Draining, Fencing, Idle, Recovering, Serving, Starting, Stopped};
    &[
        (Idle, Fencing),
        (Idle, Stopped),
        (Fencing, Recovering),
        (Fencing, Stopped),
        (Recovering, Starting),
        // Every holder of the best log is gone, so the best log is selected again.
        (Recovering, Fencing),
        (Recovering, Stopped),
        (Starting, Serving),
        (Starting, Stopped),
        (Serving, Draining),
        (Serving, Stopped),
        (Draining, Stopped),
    ]
};

/// The engine's current state, which only [`Lifecycle::step`] can change.
#[derive(Debug)]
pub(super) struct Lifecycle {
    name: StateName,
    /// The boot clock time by which every earlier engine's lease has expired.
    serve_after_ms: u64,
    /// The deadline for draining.
    drain_by: Option<Instant>,
    /// The error that requests receive once the engine has stopped.
    stop_error: BlockError,
}

impl Lifecycle {
    pub(super) fn new() -> Self {
        Self {
            name: StateName::Idle,
            serve_after_ms: 0,
            drain_by: None,
            stop_error: BlockError::Stopped,
        }
    }

    pub(super) fn name(&self) -> StateName {
        self.name
    }

    pub(super) fn serves(&self) -> bool {
        matches!(self.name, StateName::Serving | StateName::Draining)
    }

    /// Moves to the state `to`.
    ///
    /// # Panics
    ///
    /// Panics if `TRANSITIONS` does not allow the transition.
    pub(super) fn step(&mut self, to: StateName) {
        assert!(TRANSITIONS.contains(&(self.name, to)), "no step from {:?} to {to:?}", self.name);
        self.name = to;
    }

    /// Records that an earlier engine may hold a lease until `until_ms`.
    pub(super) fn wait_for_lease(&mut self, until_ms: u64) {
        self.serve_after_ms = self.serve_after_ms.max(until_ms);
    }

    /// Returns whether every earlier engine's lease has expired.
    pub(super) fn earlier_leases_expired(&self, boot_ms: u64) -> bool {
        boot_ms >= self.serve_after_ms
    }

    pub(super) fn drain(&mut self, deadline: Instant) {
        self.step(StateName::Draining);
        self.drain_by = Some(deadline);
    }

    /// Returns whether the engine is draining and its deadline has passed.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.name == StateName::Draining && self.drain_by.is_some_and(|at| now >= at)
    }

    pub(super) fn stop(&mut self, reason: &StopReason) {
        self.step(StateName::Stopped);
        self.stop_error = match reason {
            StopReason::Detached
            | StopReason::NoSpace
            | StopReason::Fenced { .. }
            | StopReason::SetChanged { .. } => BlockError::Stopped,
            StopReason::Suspect
            | StopReason::RolledBack { .. }
            | StopReason::Diverged { .. }
            | StopReason::NoQuorum { .. }
            | StopReason::Contradiction { .. } => BlockError::Io,
        };
    }

    pub(super) fn stop_error(&self) -> BlockError {
        self.stop_error
    }
}

impl fmt::Display for StateName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "idle",
            Self::Fencing => "fencing",
            Self::Recovering => "recovering",
            Self::Starting => "starting",
            Self::Serving => "serving",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
        })
    }
}

/// The reason why an engine stopped. Its message states the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// The volume was detached on request.
    #[error("it was detached")]
    Detached,
    /// Another engine took over.
    #[error("epoch {promised} was granted to another engine; attach again to take it back")]
    Fenced {
        /// The higher epoch.
        promised: Epoch,
    },
    /// Too many logs are suspect to determine the best one.
    #[error(
        "the log of its replica is damaged at or below its durable mark and may lack acknowledged \
         writes; restore the disk from a copy, or accept the loss explicitly"
    )]
    Suspect,
    /// Too many members have failed permanently to form a commit quorum.
    #[error(
        "member {member} is lost ({cause}) and no commit quorum is left; keep its disk, and see `holdfast volume recover`"
    )]
    NoQuorum {
        /// The member whose loss broke the quorum.
        member: MemberId,
        /// The reason why that member was lost.
        cause: holdfast_wire::Refusal,
    },
    /// The replica set was changed without this engine.
    #[error(
        "the replica set was changed to generation {generation} outside this engine; attach again to use it"
    )]
    SetChanged {
        /// The generation of the current replica set.
        generation: Generation,
    },
    /// The log ends with uncommitted records that no quorum has space for.
    #[error(
        "too few replicas have space for its unacknowledged writes; the next engine drops them"
    )]
    NoSpace,
    /// Every voter has answered, and none has a record that is known to be committed.
    #[error(
        "its replicas were rolled back, and none has the acknowledged writes up to LSN {commit}; \
         bring back a disk with the newer state, or see `holdfast volume recover`"
    )]
    RolledBack {
        /// The commit LSN in the catalogue.
        commit: Lsn,
    },
    /// A member has committed records that the engine's log lacks.
    #[error(
        "member {member} contradicts the committed log: it has committed other records after LSN \
         {common}; `holdfast volume recover` shows both histories"
    )]
    Diverged {
        /// The member with the other history.
        member: MemberId,
        /// The last record that both logs share.
        common: Lsn,
    },
    /// A member's report violates an invariant.
    #[error(
        "member {member} contradicts the committed log: {detail}; do not write to this volume \
         until it has been examined"
    )]
    Contradiction {
        /// The member whose report violates the invariant.
        member: MemberId,
        /// A description of the contradiction.
        detail: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_engine_never_serves_again() {
        assert!(TRANSITIONS.iter().all(|(from, _)| *from != StateName::Stopped));
    }

    #[test]
    #[should_panic(expected = "no step from Fencing to Serving")]
    fn a_step_outside_the_table_panics() {
        let mut state = Lifecycle::new();
        state.step(StateName::Fencing);
        state.step(StateName::Serving);
    }
}
