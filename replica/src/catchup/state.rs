//! Where a catch-up stands, and every step that it may take.

/// See the picture in the parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatchUpState {
    /// Others of the disk come first.
    Waiting,
    /// To a source.
    Connecting,
    /// Asked where the source stands.
    Opening,
    /// The replica applies all that it has.
    Settling,
    /// The replica chooses the next map to fetch from a source with snapshots.
    Planning,
    /// Slots are fetched.
    Filling,
    /// The fetched map is frozen or, after the head, the replica's log is moved to where the slots are.
    Jumping,
    /// Records are fetched.
    Recording,
    /// The source has no more; the disk store has yet to make the last ones durable.
    Finishing,
    /// The source failed while the disk store has something in hand.
    Draining,
    /// Every source failed.
    Pausing,
    /// The catch-up has ended. No transition leaves this state.
    Ended,
}

/// Every legal step.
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

    /// In a word, for status.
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
