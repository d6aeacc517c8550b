//! The states of a catch-up and the legal transitions between them.

/// The state of a catch-up. The parent module has a diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUpState {
    /// The catch-up is queued behind others on the same disk.
    Waiting,
    /// The puller is connecting to a source.
    Connecting,
    /// The puller has requested the source's state.
    Opening,
    /// The replica is applying its whole log.
    Settling,
    /// The replica chooses the next map to fetch from a source with snapshots.
    Planning,
    /// Slots are fetched.
    Filling,
    /// The fetched map is being frozen or, after the head, the replica's log is being moved to the
    /// source's applied LSN.
    Jumping,
    /// Records are fetched.
    Recording,
    /// Nothing more is needed from the source, but the last records are not durable yet.
    Finishing,
    /// The source has failed, and a disk store call is still outstanding.
    Draining,
    /// Every source has failed, and the puller waits before it retries.
    Pausing,
    /// The catch-up has ended. No transition leaves this state.
    Ended,
}

/// All legal transitions.
const STEPS: &[(CatchUpState, CatchUpState)] = {
    use CatchUpState::*;
    &[
        (Waiting, Connecting),
        (Waiting, Ended),
        (Connecting, Opening),
        (Connecting, Connecting),
        (Connecting, Pausing),
        (Connecting, Ended),
        (Opening, Settling),
        (Opening, Recording),
        (Opening, Connecting),
        (Opening, Pausing),
        (Opening, Ended),
        (Settling, Filling),
        (Settling, Draining),
        (Settling, Connecting),
        (Settling, Pausing),
        (Settling, Ended),
        (Settling, Planning),
        (Jumping, Planning),
        (Planning, Filling),
        (Planning, Draining),
        (Planning, Connecting),
        (Planning, Pausing),
        (Planning, Ended),
        (Filling, Jumping),
        (Filling, Draining),
        (Filling, Connecting),
        (Filling, Pausing),
        (Filling, Ended),
        (Jumping, Recording),
        (Jumping, Draining),
        (Jumping, Connecting),
        (Jumping, Pausing),
        (Jumping, Ended),
        (Recording, Opening),
        (Recording, Finishing),
        (Recording, Draining),
        (Recording, Connecting),
        (Recording, Pausing),
        (Recording, Ended),
        (Finishing, Connecting),
        (Finishing, Pausing),
        (Finishing, Ended),
        (Draining, Connecting),
        (Draining, Pausing),
        (Draining, Ended),
        (Pausing, Connecting),
        (Pausing, Ended),
    ]
};

impl CatchUpState {
    /// # Panics
    /// If the table has no such step.
    pub(super) fn step(self, to: Self) -> Self {
        assert!(STEPS.contains(&(self, to)), "no step from {self:?} to {to:?}");
        to
    }

    /// Returns the state's name in status reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Connecting => "connecting",
            Self::Opening => "opening",
            Self::Settling => "settling",
            Self::Planning | Self::Filling => "slots",
            Self::Jumping => "jumping",
            Self::Recording => "records",
            Self::Finishing => "finishing",
            Self::Draining => "draining",
            Self::Pausing => "pausing",
            Self::Ended => "ended",
        }
    }
}
