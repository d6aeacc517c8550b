//! The order of commands (RFC 7143, §4.2.2.1): each has a number, and is taken when all before it have been. So
//! many may be open at a time; what comes from beyond the window is not there.

use super::pdu::{PduHeader, SerialNumber};
use std::collections::VecDeque;

/// Commands of one session that may be open: as many as Linux sends at most.
pub const COMMANDS_MAX: usize = 128;

/// A request that waits for its turn, with the data that came with it.
#[derive(Debug)]
pub(super) struct HeldRequest {
    /// Its header.
    pub(super) header: PduHeader,
    /// Its data.
    pub(super) data: Vec<u8>,
}

/// The command window of a session, which delivers commands in `CmdSN` order.
#[derive(Debug)]
pub(super) struct CommandWindow {
    /// The number of the next request to be taken.
    next: SerialNumber,
    /// Taken, and not answered.
    open: usize,
    /// By number. `None`: it will not come any more.
    held: VecDeque<(SerialNumber, Option<HeldRequest>)>,
}

impl CommandWindow {
    /// That of a session whose first command has this number.
    #[must_use]
    pub(super) fn new(next: SerialNumber) -> Self {
        Self { next, open: 0, held: VecDeque::new() }
    }

    /// What initiators are told: the next number that is expected, and the last that may be used.
    #[must_use]
    pub(super) fn advertised(&self) -> (SerialNumber, SerialNumber) {
        // Each that is taken moves both ends, so the last number never goes back.
        let room = COMMANDS_MAX - self.open;
        (self.next, SerialNumber(self.next.plus(room as u32).0.wrapping_sub(1)))
    }

    /// Whether a request with this number may come.
    #[must_use]
    pub(super) fn admits(&self, number: SerialNumber) -> bool {
        let room = (COMMANDS_MAX - self.open) as u32;
        number.since(self.next).is_some_and(|ahead| ahead < room)
            && !self.held.iter().any(|(held, _)| *held == number)
    }

    /// Whether it is the turn of this number.
    #[must_use]
    pub(super) fn is_next(&self, number: SerialNumber) -> bool {
        number == self.next
    }

    /// The next request is taken, and open until [`Self::answered`].
    pub(super) fn take(&mut self) {
        self.next = self.next.plus(1);
        self.open += 1;
    }

    /// One of the open ones has its answer.
    pub(super) fn answered(&mut self) {
        self.open -= 1;
    }

    /// Keeps a request until it is its turn; `None` in place of one that is not to be carried out.
    ///
    /// # Panics
    /// If it is not admitted.
    pub(super) fn hold(&mut self, number: SerialNumber, held: Option<HeldRequest>) {
        assert!(self.admits(number), "a request beyond the window");
        let ahead = |other: &(SerialNumber, _)| other.0.since(number).is_none();
        let at = self.held.partition_point(ahead);
        self.held.insert(at, (number, held));
    }

    /// The request whose turn it is, if it is there. [`Self::take`] it.
    pub(super) fn release(&mut self) -> Option<Option<HeldRequest>> {
        let is_next = self.held.front().is_some_and(|(number, _)| *number == self.next);
        is_next.then(|| self.held.pop_front()).flatten().map(|(_, held)| held)
    }

    /// Gives up the held request with this number and task tag, and hands it out.
    pub(super) fn give_up(&mut self, number: SerialNumber, tag: u32) -> Option<HeldRequest> {
        let is_it = |held: &Option<HeldRequest>| {
            held.as_ref().is_some_and(|held| held.header.task_tag() == tag)
        };
        let found = self.held.iter_mut().find(|(held, what)| *held == number && is_it(what));
        found.and_then(|(_, held)| held.take())
    }

    /// Gives up all that are held: what was sent before an order to abort everything.
    pub(super) fn give_up_all(&mut self) {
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
    fn the_window_moves_with_answers_and_never_back() {
        let mut window = CommandWindow::new(SerialNumber(u32::MAX));
        let last = window.advertised().1;
        assert_eq!(last, SerialNumber(COMMANDS_MAX as u32 - 2));
        for _ in 0..COMMANDS_MAX {
            assert_eq!(window.advertised().1, last);
            assert!(window.admits(window.advertised().0) && window.admits(last));
            window.take();
        }
        assert!(!window.admits(window.advertised().0), "it is closed");
        assert_eq!(window.advertised(), (last.plus(1), last));
        window.answered();
        assert!(window.admits(last.plus(1)) && !window.admits(last.plus(2)));
        assert!(!window.admits(last), "that was there");
    }

    #[test]
    fn requests_wait_for_those_before_them() {
        let mut window = CommandWindow::new(SerialNumber(5));
        for (number, tag) in [(8, 80), (6, 60), (7, 70)] {
            window.hold(SerialNumber(number), held(tag));
        }
        assert!(!window.admits(SerialNumber(7)), "it is there already");
        assert_eq!(tag(window.release()), None);
        window.take();
        assert_eq!(tag(window.release()), Some(60));
        window.take();
        assert!(window.give_up(SerialNumber(7), 71).is_none(), "another task's number");
        assert!(window.give_up(SerialNumber(7), 70).is_some());
        assert!(
            window.release().is_some_and(|held| held.is_none()),
            "it has its turn all the same"
        );
        window.take();
        assert_eq!(tag(window.release()), Some(80));
    }
}
