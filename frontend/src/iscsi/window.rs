//! Command ordering (RFC 7143, §4.2.2.1). Commands are delivered in `CmdSN` order. The window
//! limits how many are outstanding, and commands outside it are ignored.

use super::pdu::{PduHeader, SerialNumber};
use std::collections::VecDeque;

/// The limit on outstanding commands per session, which matches the maximum that Linux sends.
pub const COMMANDS_MAX: usize = 128;

/// A request that cannot be delivered yet, with its data segment.
#[derive(Debug)]
pub(super) struct HeldRequest {
    pub(super) header: PduHeader,
    pub(super) data: Vec<u8>,
}

/// The command window of a session, which delivers commands in `CmdSN` order.
#[derive(Debug)]
pub(super) struct CommandWindow {
    /// The `CmdSN` of the next request to deliver.
    next: SerialNumber,
    /// The number of delivered requests that are unanswered.
    open: usize,
    /// Waiting requests, sorted by `CmdSN`. `None` stands for an aborted request.
    held: VecDeque<(SerialNumber, Option<HeldRequest>)>,
}

impl CommandWindow {
    /// Creates a window whose first `CmdSN` is `next`.
    #[must_use]
    pub(super) fn new(next: SerialNumber) -> Self {
        Self { next, open: 0, held: VecDeque::new() }
    }

    /// Returns the `ExpCmdSN` and `MaxCmdSN` to advertise.
    #[must_use]
    pub(super) fn advertised(&self) -> (SerialNumber, SerialNumber) {
        // A delivery increments both `next` and `open`, so `MaxCmdSN` never decreases.
        let free = COMMANDS_MAX - self.open;
        (self.next, SerialNumber(self.next.plus(free as u32).0.wrapping_sub(1)))
    }

    /// Returns whether `number` is inside the window and not a duplicate.
    #[must_use]
    pub(super) fn admits(&self, number: SerialNumber) -> bool {
        let free = (COMMANDS_MAX - self.open) as u32;
        number.since(self.next).is_some_and(|ahead| ahead < free)
            && !self.held.iter().any(|(held, _)| *held == number)
    }

    #[must_use]
    pub(super) fn is_next(&self, number: SerialNumber) -> bool {
        number == self.next
    }

    /// Records the delivery of the next request, which is outstanding until [`Self::answered`].
    pub(super) fn take(&mut self) {
        self.next = self.next.plus(1);
        self.open += 1;
    }

    /// Records that an outstanding request was answered, which opens the window by one.
    pub(super) fn answered(&mut self) {
        self.open -= 1;
    }

    /// Holds a request until it is next in order. `None` fills the position of an aborted request.
    ///
    /// # Panics
    /// Panics if the window does not admit `number`.
    pub(super) fn hold(&mut self, number: SerialNumber, held: Option<HeldRequest>) {
        assert!(self.admits(number), "the request is outside the command window");
        let ahead = |other: &(SerialNumber, _)| other.0.since(number).is_none();
        let at = self.held.partition_point(ahead);
        self.held.insert(at, (number, held));
    }

    /// Removes the held request that is next in order, if any. The caller must then call
    /// [`Self::take`].
    pub(super) fn release(&mut self) -> Option<Option<HeldRequest>> {
        let is_next = self.held.front().is_some_and(|(number, _)| *number == self.next);
        is_next.then(|| self.held.pop_front()).flatten().map(|(_, held)| held)
    }

    /// Aborts and returns the held request with this `CmdSN` and task tag.
    pub(super) fn abort_held(&mut self, number: SerialNumber, tag: u32) -> Option<HeldRequest> {
        let is_it = |held: &Option<HeldRequest>| {
            held.as_ref().is_some_and(|held| held.header.task_tag() == tag)
        };
        let found = self.held.iter_mut().find(|(held, what)| *held == number && is_it(what));
        found.and_then(|(_, held)| held.take())
    }

    /// Aborts all held requests, for a task management function that aborts every earlier task.
    pub(super) fn abort_all_held(&mut self) {
        self.held.iter_mut().for_each(|(_, held)| *held = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iscsi::pdu::{at, request};

    fn held(tag: u32) -> Option<HeldRequest> {
        let header = PduHeader::new(request::COMMAND, 0).with_u32(at::TASK_TAG, tag);
        Some(HeldRequest { header, data: Vec::new() })
    }

    fn tag(held: Option<Option<HeldRequest>>) -> Option<u32> {
        held.flatten().map(|held| held.header.task_tag())
    }

    #[test]
    fn the_window_advances_with_responses_and_never_moves_back() {
        let mut window = CommandWindow::new(SerialNumber(u32::MAX));
        let last = window.advertised().1;
        assert_eq!(last, SerialNumber(COMMANDS_MAX as u32 - 2));
        for _ in 0..COMMANDS_MAX {
            assert_eq!(window.advertised().1, last);
            assert!(window.admits(window.advertised().0) && window.admits(last));
            window.take();
        }
        assert!(!window.admits(window.advertised().0), "the window is closed");
        assert_eq!(window.advertised(), (last.plus(1), last));
        window.answered();
        assert!(window.admits(last.plus(1)) && !window.admits(last.plus(2)));
        assert!(!window.admits(last), "a number that was already received is rejected");
    }

    #[test]
    fn requests_are_released_in_sequence_order() {
        let mut window = CommandWindow::new(SerialNumber(5));
        for (number, tag) in [(8, 80), (6, 60), (7, 70)] {
            window.hold(SerialNumber(number), held(tag));
        }
        assert!(!window.admits(SerialNumber(7)), "a number that is already held is rejected");
        assert_eq!(tag(window.release()), None);
        window.take();
        assert_eq!(tag(window.release()), Some(60));
        window.take();
        assert!(window.abort_held(SerialNumber(7), 71).is_none(), "another task's number");
        assert!(window.abort_held(SerialNumber(7), 70).is_some());
        assert!(
            window.release().is_some_and(|held| held.is_none()),
            "an aborted command still consumes its number"
        );
        window.take();
        assert_eq!(tag(window.release()), Some(80));
    }
}
