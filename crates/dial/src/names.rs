//! Resolves host names, and falls back on their last known addresses (ADR 0108, RFC 8767).
//!
//! Every use asks the system's resolver, so a changed address takes effect at once. A name has one
//! lookup at a time, which outlives its callers: a slow answer then serves their next attempt.

use crate::{
    DialError, Step,
    lookup::{self, Answer},
    sources::{Sources, Turn},
};
use holdfast_waits::{Dependency, Wait};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// A lookup that takes longer gives way to the known addresses. A Raft heartbeat allows 150 ms.
const PROMPT: Duration = Duration::from_millis(100);
/// The longest wait for a name without known addresses. The resolver spends 5 s on a dead server, for
/// each of the search domains.
pub(crate) const LOOKUP_MAX: Duration = Duration::from_secs(30);
/// Where a lookup can start a process, its answer is reused for this long. A dead peer is dialled
/// about twenty times a second.
const GETENT_REUSE: Duration = Duration::from_secs(1);
/// The number of names that are remembered, which is twice the number of nodes in a catalogue.
const NAMES_MAX: usize = 2048;
/// The number of names that a probe looks up. Some of them may be in `/etc/hosts`.
const PROBED_MAX: usize = 3;

/// The cause of a failed lookup that leaves open whether the name exists.
const UNANSWERED: &str = "no name server has answered";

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
    /// The end of the last lookup.
    answered_at: Option<Instant>,
    /// Since when the name servers have failed every lookup of a name with known addresses.
    failing_since: Option<Instant>,
    /// Whether the last connection used IPv6.
    used_ipv6: Option<bool>,
}

impl State {
    fn unknown() -> Self {
        let answer = Err((io::ErrorKind::TimedOut, UNANSWERED.to_owned()));
        Self { answer, asked_at: None, answered_at: None, failing_since: None, used_ipv6: None }
    }

    fn finish(&mut self, answer: Answer) {
        let (asked_at, is_known) = (self.asked_at.take(), self.answer.is_ok());
        self.answered_at = Some(Instant::now());
        let has_failed = is_known && matches!(answer, Answer::Unanswered);
        self.failing_since = if has_failed { self.failing_since.or(asked_at) } else { None };
        self.answer = match answer {
            Answer::Found(addresses) => Ok(addresses),
            Answer::Unanswered | Answer::Failed(_) if is_known => return,
            Answer::Denied => Err((io::ErrorKind::Other, "the name is not known".to_owned())),
            Answer::Unanswered => Self::unknown().answer,
            Answer::Failed(error) => Err((error.kind(), error.to_string())),
        };
    }
}

/// Alternates the address families (RFC 8305, section 4). The family of the last connection starts,
/// because some callers give up before a second attempt would begin.
fn in_order(addresses: Vec<SocketAddr>, used_ipv6: Option<bool>) -> Vec<SocketAddr> {
    let starts_with_ipv6 = used_ipv6.or(addresses.first().map(SocketAddr::is_ipv6));
    let (first, second): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|it| Some(it.is_ipv6()) == starts_with_ipv6);
    let pairs = (0..first.len().max(second.len())).flat_map(|at| [first.get(at), second.get(at)]);
    pairs.flatten().copied().collect()
}

/// Returns the socket addresses of `HOST:PORT`, in the order in which to try them.
///
/// # Errors
/// The name does not exist, or no name server answers and the name has no known address.
pub async fn resolve(address: &str) -> Result<Vec<SocketAddr>, DialError> {
    resolve_within(address, LOOKUP_MAX).await
}

pub(crate) async fn resolve_within(
    address: &str,
    limit: Duration,
) -> Result<Vec<SocketAddr>, DialError> {
    if let Ok(literal) = address.parse::<SocketAddr>() {
        return Ok(vec![literal]);
    }
    let state = remember(address);
    look_up(address, &state);
    let before = state.borrow().clone();
    let patience = match (before.answer, before.asked_at) {
        (Ok(_), Some(asked_at)) => PROMPT.saturating_sub(asked_at.elapsed()),
        _ => limit,
    };
    let (asked_at, mut changes) = (before.asked_at, state.subscribe());
    if asked_at.is_some() {
        let _ = timeout(patience, changes.wait_for(|now| now.asked_at != asked_at)).await;
    }
    let State { answer, used_ipv6, .. } = state.borrow().clone();
    let failed = |(kind, text)| DialError::new(Step::Lookup, address, io::Error::new(kind, text));
    Ok(in_order(answer.map_err(failed)?, used_ipv6))
}

/// Whether `HOST:PORT` is a socket address, or its last lookup has left it with one.
pub(crate) fn has_address(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok()
        || NAMES.lock().get(address).is_some_and(|it| it.state.borrow().answer.is_ok())
}

/// Remembers the family of the address at which a name has accepted a connection.
pub(crate) fn note_success(address: &str, winner: SocketAddr) {
    if let Some(name) = NAMES.lock().get(address) {
        name.state.send_modify(|it| it.used_ipv6 = Some(winner.is_ipv6()));
    }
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
    let known = names.remove(address).map(|name| name.state);
    let state = known.unwrap_or_else(|| watch::Sender::new(State::unknown()));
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
    let is_recent = state.borrow().answered_at.is_some_and(|at| at.elapsed() < GETENT_REUSE);
    if is_recent && Sources::of_host().getent != Turn::Never {
        return;
    }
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
        let answer = match split(&address) {
            Some((host, port)) => lookup::look_up(host, port),
            None => {
                Answer::Failed(io::Error::new(io::ErrorKind::InvalidInput, "it is not HOST:PORT"))
            }
        };
        shared.send_modify(|it| {
            it.finish(answer);
            match it.failing_since {
                Some(since) => wait.fail(since),
                None => drop(wait),
            }
        });
    });
    if let Err(error) = started {
        state.send_modify(|it| it.finish(Answer::Failed(error)));
    }
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_outlast_an_outage_but_not_their_name() {
        let (known, mut state) = (vec![SocketAddr::from(([127, 0, 0, 1], 1))], State::unknown());
        state.finish(Answer::Found(known.clone()));
        state.finish(Answer::Unanswered);
        state.finish(Answer::Failed(io::ErrorKind::OutOfMemory.into()));
        assert_eq!(state.answer, Ok(known));
        state.finish(Answer::Denied);
        assert!(state.answer.is_err());
    }

    #[test]
    fn families_alternate_and_the_last_successful_one_starts() {
        let [a, b, c, d] =
            ["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1"].map(|it| it.parse().unwrap());
        assert_eq!(in_order(vec![a, b, c, d], None), [a, d, b, c]);
        assert_eq!(in_order(vec![a, b, c, d], Some(false)), [d, a, b, c]);
        assert_eq!(in_order(vec![d], Some(true)), [d]);
    }
}
