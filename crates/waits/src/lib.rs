//! The register of this process's waits outside the data path (ADR 0108).
//!
//! A blocked system call cannot be cancelled. It therefore runs on a thread that nothing else needs,
//! and holds a [`Wait`], through which the diagnostics find it.

pub use holdfast_types::waits::{Dependency, OverdueWait};

use parking_lot::Mutex;
use slab::Slab;
use std::{
    collections::BTreeMap,
    io,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

/// How long a late answer of a server is reported, unless a prompt one follows. It spans the pause
/// between two probes.
const LATE_ANSWER_LIFETIME: Duration = Duration::from_secs(20);

/// The interval at which a step that must not be interrupted is reported.
pub const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

static REGISTER: Mutex<Register> = Mutex::new(Register::new());

type Key = (Dependency, String);

/// The time after which a wait is overdue. A busy CPU alone does not cause such a delay.
fn limit(dependency: Dependency) -> Duration {
    Duration::from_secs(match dependency {
        // Both clients give up on a server after 5 s.
        Dependency::NameServer | Dependency::KeyServer => 4,
        Dependency::LogReader | Dependency::File => 5,
        // A flush can take seconds on a loaded file system.
        Dependency::MetadataStore | Dependency::DataDirectory => 10,
        Dependency::DiskSetup => REMINDER_INTERVAL.as_secs(),
    })
}

struct Register {
    running: Slab<(Key, Instant)>,
    /// The end and the duration of each server's last wait, if it was overdue.
    late: BTreeMap<Key, (Instant, Duration)>,
}

impl Register {
    const fn new() -> Self {
        Self { running: Slab::new(), late: BTreeMap::new() }
    }

    fn end(&mut self, slot: usize, now: Instant) {
        let (key, since) = self.running.remove(slot);
        self.late.retain(|other, (ended, _)| *other != key && now - *ended < LATE_ANSWER_LIFETIME);
        // A timeout ends the wait for a server that is still down.
        let times_out = matches!(key.0, Dependency::NameServer | Dependency::KeyServer);
        if times_out && now - since >= limit(key.0) {
            self.late.insert(key, (now, now - since));
        }
    }

    fn overdue(&self, now: Instant) -> Vec<OverdueWait> {
        let running = self.running.iter().map(|(_, (key, since))| (key, now - *since));
        let late = self.late.iter().filter(|(_, (ended, _))| now - *ended < LATE_ANSWER_LIFETIME);
        let all = running.chain(late.map(|(key, (_, waited))| (key, *waited)));
        let mut found: Vec<_> = all
            .filter(|(key, waited)| *waited >= limit(key.0))
            .map(|(key, waited)| OverdueWait {
                dependency: key.0,
                subject: key.1.clone(),
                waited_ms: waited.as_millis() as u64,
            })
            .collect();
        found.sort_by_key(|it| (it.dependency, std::cmp::Reverse(it.waited_ms)));
        found.dedup_by_key(|it| it.dependency);
        found
    }
}

/// A wait in progress, which ends when this value is dropped.
#[derive(Debug)]
#[must_use]
pub struct Wait(usize);

impl Wait {
    /// Registers a wait. Users see `subject`, so it must contain no secret.
    pub fn begin(dependency: Dependency, subject: impl ToString) -> Self {
        let entry = ((dependency, subject.to_string()), Instant::now());
        Self(REGISTER.lock().running.insert(entry))
    }

    /// Ends a failed attempt. The wait counts from `since`, when the server began to fail.
    pub fn fail(self, since: Instant) {
        REGISTER.lock().running[self.0].1 = since;
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        REGISTER.lock().end(self.0, Instant::now());
    }
}

/// Reports a step until this value is dropped. It serves commands and starting nodes, whose register
/// nobody can query.
#[derive(Debug)]
#[must_use]
pub struct Reminder {
    _running: mpsc::Sender<()>,
}

impl Reminder {
    /// Calls `report` on a new thread after each `interval`, with the seconds so far.
    pub fn every(interval: Duration, report: impl Fn(u64) + Send + 'static) -> Self {
        let (began, (running, ended)) = (Instant::now(), mpsc::channel::<()>());
        // If no thread can be started, only the report is missing.
        let _ = thread::Builder::new().name("overdue".to_owned()).spawn(move || {
            while ended.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
                report(began.elapsed().as_secs());
            }
        });
        Self { _running: running }
    }
}

/// The longest overdue wait for each kind of dependency.
#[must_use]
pub fn overdue() -> Vec<OverdueWait> {
    REGISTER.lock().overdue(Instant::now())
}

/// Runs `work` on a new thread, and blocks for at most `within`. While an earlier call for the same
/// subject is past that time, this fails at once, so neither threads nor delays accumulate.
///
/// # Errors
/// The work has failed or has not finished in time.
pub fn bounded<T: Send + 'static>(
    dependency: Dependency,
    subject: String,
    within: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let timed_out =
        || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {within:?}"));
    let key = (dependency, subject);
    let is_stuck =
        REGISTER.lock().running.iter().any(|(_, it)| it.0 == key && it.1.elapsed() >= within);
    if is_stuck {
        return Err(timed_out());
    }
    let (wait, (sender, result)) = (Wait::begin(dependency, key.1), mpsc::channel());
    thread::Builder::new().name("wait".to_owned()).spawn(move || {
        let done = work();
        drop(wait);
        // The caller may have given up.
        let _ = sender.send(done);
    })?;
    result.recv_timeout(within).map_err(|_| timed_out())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_server_is_reported_until_it_answers_promptly() {
        let (mut register, start) = (Register::new(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let key = (Dependency::NameServer, "a".to_owned());
        let slot = register.running.insert((key.clone(), at(0)));
        assert!(register.overdue(at(1)).is_empty());
        assert_eq!(register.overdue(at(4)).len(), 1);
        register.end(slot, at(5));
        assert_eq!(register.overdue(at(9))[0].waited_ms, 5000);
        assert!(register.overdue(at(60)).is_empty());
        let slot = register.running.insert((key, at(10)));
        register.end(slot, at(10));
        assert!(register.overdue(at(10)).is_empty());
    }

    #[test]
    fn hung_work_times_out_and_is_not_started_twice() {
        let (_release, held) = mpsc::channel::<()>();
        let within = Duration::from_millis(50);
        let first =
            bounded(Dependency::File, "hung".into(), within, move || Ok(held.recv().is_ok()));
        assert_eq!(first.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(bounded(Dependency::File, "hung".into(), within, || Ok(())).is_err());
    }
}
