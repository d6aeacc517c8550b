//! Who has a session with a target, by name: who logs in again takes the place of its old session
//! (RFC 7143, §6.3.5).

use crate::scsi::Initiator;
use holdfast_block::Session;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};
use tokio::sync::Notify;

/// The sessions with one target on this node. Cheap to clone; clones are the same.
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

/// One of them, until it is dropped.
pub(super) struct SessionRegistration {
    shared: Rc<SessionTable>,
    entry: Rc<SessionEntry>,
}

impl Sessions {
    /// Returns when the initiator has no session: one that it has ends, and nothing of it that has no place among
    /// the volume's writes will get one.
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

    /// A session begins.
    pub(super) fn join(&self, initiator: Initiator, session: Rc<Session>) -> SessionRegistration {
        let (session, is_replaced) = (RefCell::new(session), Cell::new(false));
        let entry = Rc::new(SessionEntry { initiator, session, is_replaced });
        self.shared.entries.borrow_mut().push(entry.clone());
        SessionRegistration { shared: self.shared.clone(), entry }
    }
}

impl SessionRegistration {
    /// The same initiator, with another session of the device.
    pub(super) fn renew(&self, session: Rc<Session>) {
        self.entry.session.replace(session);
    }

    /// Whether the initiator has logged in anew.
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
