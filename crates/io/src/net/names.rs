//! Resolves host names, and falls back on their last known addresses (ADR 0108, RFC 8767).
//!
//! Every use asks the system's resolver, so a changed address takes effect at once. A name has one
//! lookup at a time, which outlives its callers: a slow answer then serves their next attempt.

use crate::waits::{Dependency, Wait};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// A lookup that takes longer gives way to the known addresses. A Raft heartbeat allows 150 ms.
const PROMPT: Duration = Duration::from_millis(100);
/// The longest wait for a name without known addresses. The resolver spends 5 s on a dead server, for
/// each of the search domains.
const LOOKUP_MAX: Duration = Duration::from_secs(30);
/// The number of names that are remembered, which is twice the number of nodes in a catalogue.
const NAMES_MAX: usize = 2048;
/// The number of names that a probe looks up. Some of them may be in `/etc/hosts`.
const PROBED_MAX: usize = 3;

static NAMES: Mutex<BTreeMap<String, Name>> = Mutex::new(BTreeMap::new());

struct Name {
    used_at: Instant,
    state: watch::Sender<State>,
}

#[derive(Clone)]
struct State {
    answer: Result<Vec<SocketAddr>, (io::ErrorKind, String)>,
    /// The start of the lookup in progress.
    asked_at: Option<Instant>,
    /// Since when the name servers have failed every lookup of a name with known addresses.
    failing_since: Option<Instant>,
}

impl State {
    fn finish(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        let asked_at = self.asked_at.take();
        // An error of the system, such as a lack of descriptors, is not the name server's fault.
        let has_failed = self.answer.is_ok()
            && answer.as_ref().is_err_and(|it| is_temporary(it) && it.raw_os_error().is_none());
        self.failing_since = if has_failed { self.failing_since.or(asked_at) } else { None };
        if self.answer.is_err() || !answer.as_ref().is_err_and(is_temporary) {
            self.answer = answer.map_err(|error| (error.kind(), error.to_string()));
        }
    }
}

/// Whether the error leaves open if the name exists. The standard library reports `EAI_AGAIN` only
/// as the text of glibc or musl.
fn is_temporary(error: &io::Error) -> bool {
    let text = error.to_string();
    error.raw_os_error().is_some()
        || text.contains("Temporary failure")
        || text.contains("Try again")
}

/// Returns the socket addresses of `HOST:PORT`.
///
/// # Errors
/// The name does not exist, or no name server answers and the name has no known address.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse::<SocketAddr>() {
        return Ok(vec![literal]);
    }
    let state = remember(address);
    look_up(address, &state);
    let before = state.borrow().clone();
    let patience = match (before.answer, before.asked_at) {
        (Ok(_), Some(asked_at)) => PROMPT.saturating_sub(asked_at.elapsed()),
        _ => LOOKUP_MAX,
    };
    let (asked_at, mut changes) = (before.asked_at, state.subscribe());
    if asked_at.is_some() {
        let _ = timeout(patience, changes.wait_for(|now| now.asked_at != asked_at)).await;
    }
    let answer = state.borrow().answer.clone();
    answer.map_err(|(kind, text)| io::Error::new(kind, text))
}

/// Looks up the most recently used names in the background, so that a process with lasting
/// connections notices a failed name server.
pub fn probe() {
    let mut known = Vec::new();
    for (address, name) in NAMES.lock().iter().filter(|(_, it)| it.state.borrow().answer.is_ok()) {
        known.push((name.used_at, address.clone(), name.state.clone()));
    }
    known.sort_by_key(|it| it.0);
    for (_, address, state) in known.iter().rev().take(PROBED_MAX) {
        look_up(address, state);
    }
}

fn remember(address: &str) -> watch::Sender<State> {
    let mut names = NAMES.lock();
    let state = names.remove(address).map(|name| name.state).unwrap_or_else(|| {
        let answer = Err((io::ErrorKind::TimedOut, "no name server has answered".to_owned()));
        watch::Sender::new(State { answer, asked_at: None, failing_since: None })
    });
    if names.len() >= NAMES_MAX {
        let oldest = names.values().map(|name| name.used_at).min();
        names.retain(|_, name| Some(name.used_at) != oldest);
    }
    names.insert(address.to_owned(), Name { used_at: Instant::now(), state: state.clone() });
    state
}

/// Starts a lookup, unless one is in progress. It has its own thread, because a runtime that shuts
/// down waits for its blocking tasks.
fn look_up(address: &str, state: &watch::Sender<State>) {
    let is_first = state.send_if_modified(|it| {
        let is_idle = it.asked_at.is_none();
        it.asked_at.get_or_insert_with(Instant::now);
        is_idle
    });
    if !is_first {
        return;
    }
    let (address, shared) = (address.to_owned(), state.clone());
    let started = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let wait = Wait::begin(Dependency::NameServer, &address);
        let answer = address.to_socket_addrs().map(Vec::from_iter);
        shared.send_modify(|it| {
            it.finish(answer);
            match it.failing_since {
                Some(since) => wait.fail(since),
                None => drop(wait),
            }
        });
    });
    if let Err(error) = started {
        state.send_modify(|it| it.finish(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_outlast_an_outage_but_not_their_name() {
        let known = vec![SocketAddr::from(([127, 0, 0, 1], 1))];
        let mut state = State { answer: Ok(known.clone()), asked_at: None, failing_since: None };
        state.finish(Err(io::Error::other("Temporary failure in name resolution")));
        assert_eq!(state.answer, Ok(known));
        state.finish(Err(io::Error::other("Name or service not known")));
        assert!(state.answer.is_err());
    }
}
