//! A queue of future events. Events of the same time keep the order in which they were added.

use crate::units::Nanos;
use std::collections::BTreeMap;

/// The place of an event in its agenda.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket {
    pub(crate) due: Nanos,
    serial: u64,
}

pub(crate) struct Agenda<T> {
    events: BTreeMap<Ticket, T>,
    added: u64,
}

impl<T> Agenda<T> {
    pub(crate) fn new() -> Self {
        Self { events: BTreeMap::new(), added: 0 }
    }

    pub(crate) fn add(&mut self, due: Nanos, event: T) -> Ticket {
        self.added += 1;
        let ticket = Ticket { due, serial: self.added };
        self.events.insert(ticket, event);
        ticket
    }

    pub(crate) fn cancel(&mut self, ticket: Option<Ticket>) {
        if let Some(ticket) = ticket {
            self.events.remove(&ticket);
        }
    }

    pub(crate) fn next_due(&self) -> Option<Nanos> {
        self.events.first_key_value().map(|(ticket, _)| ticket.due)
    }

    pub(crate) fn take_due(&mut self, now: Nanos) -> Option<T> {
        self.events.first_entry().filter(|it| it.key().due <= now).map(|it| it.remove())
    }
}
