//! The sessions of a target, by initiator. A new login replaces the initiator's old session
//! (session reinstatement, RFC 7143, §6.3.5).

use crate::scsi::Initiator;
use holdfast_block::{Session, SessionLink};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};
use tokio::sync::Notify;

/// The sessions of one target on all shards. Clones are cheap and share state.
#[derive(Clone, Default)]
pub struct Sessions {
    shared: Arc<SessionTable>,
}

#[derive(Default)]
struct SessionTable {
    entries: Mutex<Vec<Arc<SessionEntry>>>,
    left: Notify,
}

struct SessionEntry {
    initiator: Initiator,
    session: Mutex<SessionLink>,
    is_replaced: AtomicBool,
}

/// A session's registration. Dropping it removes the session from the table.
pub(super) struct SessionRegistration {
    shared: Arc<SessionTable>,
    entry: Arc<SessionEntry>,
}

impl Sessions {
    /// Closes any existing session of `initiator` and waits until it has ended. Its unsequenced
    /// writes will never get an LSN.
    pub(super) async fn replace(&self, initiator: &Initiator) {
        loop {
            let left = self.shared.left.notified();
            if !close_sessions(&self.shared.entries.lock(), initiator) {
                return;
            }
            left.await;
        }
    }

    /// Registers a new session.
    pub(super) fn join(&self, initiator: Initiator, session: &Session) -> SessionRegistration {
        let (session, is_replaced) = (Mutex::new(session.link().clone()), false.into());
        let entry = Arc::new(SessionEntry { initiator, session, is_replaced });
        let mut entries = self.shared.entries.lock();
        // Another shard may have admitted the same initiator since `replace` returned.
        close_sessions(&entries, &entry.initiator);
        entries.push(entry.clone());
        SessionRegistration { shared: self.shared.clone(), entry }
    }
}

impl SessionRegistration {
    /// Replaces the registration's device session.
    pub(super) fn renew(&self, session: &Session) {
        *self.entry.session.lock() = session.link().clone();
        if self.is_replaced() {
            session.close();
        }
    }

    /// Returns whether a new login has replaced this session.
    pub(super) fn is_replaced(&self) -> bool {
        self.entry.is_replaced.load(SeqCst)
    }
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        self.shared.entries.lock().retain(|entry| !Arc::ptr_eq(entry, &self.entry));
        self.shared.left.notify_waiters();
    }
}

/// Closes the sessions of `initiator`, and returns whether it has any.
fn close_sessions(entries: &[Arc<SessionEntry>], initiator: &Initiator) -> bool {
    let older = || entries.iter().filter(|entry| entry.initiator == *initiator);
    for entry in older() {
        entry.is_replaced.store(true, SeqCst);
        entry.session.lock().close();
    }
    older().next().is_some()
}
