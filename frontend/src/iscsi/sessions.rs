//! The sessions of a target, by initiator. A new login replaces the initiator's old session
//! (session reinstatement, RFC 7143, §6.3.5).

use crate::scsi::Initiator;
use holdfast_block::Session;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};
use tokio::sync::Notify;

/// The sessions of one target on this node. Clones are cheap and share state.
#[derive(Clone, Default)]
pub struct Sessions {
    shared: Rc<SessionTable>,
}

#[derive(Default)]
struct SessionTable {
    entries: RefCell<Vec<Rc<SessionEntry>>>,
    left: Notify,
}

struct SessionEntry {
    initiator: Initiator,
    session: RefCell<Rc<Session>>,
    is_replaced: Cell<bool>,
}

/// A session's registration. Dropping it removes the session from the table.
pub(super) struct SessionRegistration {
    shared: Rc<SessionTable>,
    entry: Rc<SessionEntry>,
}

impl Sessions {
    /// Closes any existing session of `initiator` and waits until it has ended. Its unsequenced
    /// writes will never get an LSN.
    pub(super) async fn replace(&self, initiator: &Initiator) {
        loop {
            let left = self.shared.left.notified();
            let older: Vec<_> = {
                let entries = self.shared.entries.borrow();
                entries.iter().filter(|entry| entry.initiator == *initiator).cloned().collect()
            };
            if older.is_empty() {
                return;
            }
            for entry in older {
                entry.is_replaced.set(true);
                entry.session.borrow().close();
            }
            left.await;
        }
    }

    /// Registers a new session.
    pub(super) fn join(&self, initiator: Initiator, session: Rc<Session>) -> SessionRegistration {
        let (session, is_replaced) = (RefCell::new(session), Cell::new(false));
        let entry = Rc::new(SessionEntry { initiator, session, is_replaced });
        self.shared.entries.borrow_mut().push(entry.clone());
        SessionRegistration { shared: self.shared.clone(), entry }
    }
}

impl SessionRegistration {
    /// Replaces the registration's device session.
    pub(super) fn renew(&self, session: Rc<Session>) {
        self.entry.session.replace(session);
    }

    /// Returns whether a new login has replaced this session.
    pub(super) fn is_replaced(&self) -> bool {
        self.entry.is_replaced.get()
    }
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        self.shared.entries.borrow_mut().retain(|entry| !Rc::ptr_eq(entry, &self.entry));
        self.shared.left.notify_waiters();
    }
}
