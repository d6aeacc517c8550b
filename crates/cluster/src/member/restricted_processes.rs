//! Serves one process of each restricted node, and finds the others that have its key (ADR 0124).

use crate::peer::restricted::{Process, ProcessId, Standing};
use holdfast_io::net::{Hangup, ShutdownHandle};
use holdfast_trust::Fingerprint;
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// The silence after which a restricted node counts as down. It allows for the node's search for a new
/// leader, in which each dead storage node costs it three seconds.
pub const DOWN_AFTER_MS: u64 = 15_000;
/// The silence after which a process counts as ended, although its connections are open. It allows for
/// a probe that times out, and for the detour that follows.
const ENDED_AFTER: Duration = Duration::from_secs(10);
/// Two processes run together if their messages overlap for this long. The last messages of one that
/// has ended can be read after the first of its successor.
const OVERLAP_MIN: Duration = Duration::from_secs(2);
/// The most refused processes that are remembered for one node, which can make up any number.
const REFUSED_MAX: usize = 8;

/// Whether a process is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Served,
    /// Another process is served, and may have ended without closing its connections.
    Waits,
    /// Another process is served, and has been running at the same time.
    Duplicate,
}

#[derive(Debug)]
struct Refused {
    first_heard: Instant,
    last_heard: Instant,
    from: SocketAddr,
    is_duplicate: bool,
}

/// The processes that have the key of one node.
#[derive(Debug, Default)]
struct Processes {
    /// The served process, and the time of its last message.
    served: Option<(Process, Instant)>,
    refused: BTreeMap<ProcessId, Refused>,
}

impl Processes {
    /// Decides about a message. `is_connected` says whether the served process has an open connection.
    fn hear(
        &mut self,
        (mut process, from): (Process, SocketAddr),
        now: Instant,
        is_connected: impl FnOnce() -> bool,
    ) -> Verdict {
        let is_served = match self.served {
            _ if process.standing == Standing::Duplicate => false,
            Some((served, _)) if served.id == process.id => {
                // A probe does not repeat the standing.
                if served.standing == Standing::Used {
                    process = served;
                }
                true
            }
            Some((served, heard)) => {
                // After an election or a restart of this node, the copy may have been heard first.
                let has_precedence =
                    (process.standing, served.standing) == (Standing::Used, Standing::Unused);
                has_precedence || now - heard >= ENDED_AFTER || !is_connected()
            }
            None => true,
        };
        if is_served {
            self.refused.remove(&process.id);
            self.served = Some((process, now));
            return Verdict::Served;
        }
        self.refuse((process, from), now, self.served.map(|it| it.1))
    }

    /// Records a process that is not served. The served one was last `heard` at that time.
    fn refuse(
        &mut self,
        (process, from): (Process, SocketAddr),
        now: Instant,
        heard: Option<Instant>,
    ) -> Verdict {
        self.refused.retain(|_, it| now - it.last_heard < ENDED_AFTER);
        if self.refused.len() >= REFUSED_MAX && !self.refused.contains_key(&process.id) {
            self.refused.pop_first();
        }
        let new = Refused { first_heard: now, last_heard: now, from, is_duplicate: false };
        let it = self.refused.entry(process.id).or_insert(new);
        (it.last_heard, it.from) = (now, from);
        it.is_duplicate |= process.standing == Standing::Duplicate
            || heard.is_some_and(|heard| heard >= it.first_heard + OVERLAP_MIN);
        if it.is_duplicate { Verdict::Duplicate } else { Verdict::Waits }
    }

    fn record_use(&mut self, id: ProcessId) {
        if let Some((served, _)) = self.served.as_mut().filter(|it| it.0.id == id) {
            served.standing = Standing::Used;
        }
    }

    fn duplicate(&self, now: Instant) -> Option<SocketAddr> {
        let mut running = self.refused.values().filter(|it| now - it.last_heard < ENDED_AFTER);
        running.find(|it| it.is_duplicate).map(|it| it.from)
    }
}

/// For each restricted node, its processes and the connections of the served one.
#[derive(Debug, Default)]
pub struct RestrictedProcesses(Mutex<BTreeMap<NodeId, (Processes, Vec<ShutdownHandle>)>>);

impl RestrictedProcesses {
    /// Decides about a message of `node`. If its process is served, this takes its `connection`, and
    /// closes those of any predecessor.
    pub fn admit(
        &self,
        node: NodeId,
        sender: (Process, SocketAddr),
        connection: &mut Option<ShutdownHandle>,
    ) -> Verdict {
        let mut all = self.0.lock();
        let (processes, connections) = all.entry(node).or_default();
        let before = processes.served.map(|it| it.0.id);
        let is_connected = || connections.iter().any(|it| it.hangup() == Hangup::No);
        let verdict = processes.hear(sender, Instant::now(), is_connected);
        if verdict == Verdict::Served {
            if before != Some(sender.0.id) {
                connections.drain(..).for_each(|it| it.cut());
            }
            connections.retain(|it| !it.is_gone());
            connections.extend(connection.take());
        }
        verdict
    }

    /// Records that a served process opens a volume, which its own messages say only afterwards.
    pub fn record_use(&self, node: NodeId, id: ProcessId) {
        if let Some((processes, _)) = self.0.lock().get_mut(&node) {
            processes.record_use(id);
        }
    }

    /// Records a refused join with a new `key` as `node`, which has been silent for `silence`. A copy
    /// whose key has been renewed since appears in this way.
    pub fn refuse_join(
        &self,
        node: NodeId,
        (key, from): (Fingerprint, SocketAddr),
        silence: Duration,
    ) {
        let id = key.0.first_chunk().copied().map(ProcessId).unwrap_or_default();
        let (mut all, sender) = (self.0.lock(), (Process { id, standing: Standing::Unused }, from));
        let now = Instant::now();
        all.entry(node).or_default().0.refuse(sender, now, now.checked_sub(silence));
    }

    /// Forgets the nodes that the catalogue no longer lists.
    pub(crate) fn retain(&self, is_listed: impl Fn(NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_listed(*node));
    }

    /// The nodes of which this node refuses a second process, each with that one's address.
    pub fn duplicates(&self) -> Vec<(NodeId, String)> {
        let all = self.0.lock();
        let now = Instant::now();
        all.iter()
            .filter_map(|(id, it)| Some((*id, it.0.duplicate(now)?.ip().to_string())))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Standing::{Unused, Used},
        Verdict::{Duplicate, Served, Waits},
        *,
    };

    /// Each message has its second, its process, whether the served process is connected, and its verdict.
    #[track_caller]
    fn check(messages: &[(u64, u8, Standing, bool, Verdict)]) -> impl Fn(u64) -> bool + use<> {
        let (mut processes, start) = (Processes::default(), Instant::now());
        let at = move |second| start + Duration::from_secs(second);
        for &(second, id, standing, is_connected, verdict) in messages {
            let sender =
                (Process { id: ProcessId([id; 16]), standing }, ([127, 0, 0, 1], 1).into());
            assert_eq!(processes.hear(sender, at(second), || is_connected), verdict, "at {second}");
        }
        move |second| processes.duplicate(at(second)).is_some()
    }

    #[test]
    fn a_restart_is_served_at_once_and_a_power_loss_after_the_silence() {
        let is_reported = check(&[
            (0, 1, Used, false, Served),
            (1, 2, Unused, false, Served),
            (2, 3, Unused, true, Waits),
            // This message of the ended process was read late.
            (3, 2, Used, true, Served),
            (12, 3, Unused, true, Waits),
            (13, 3, Unused, true, Served),
        ]);
        assert!(!is_reported(13));
    }

    #[test]
    fn a_second_process_is_reported_while_it_runs_and_never_succeeds_the_first() {
        let is_reported = check(&[
            (0, 0, Unused, false, Served),
            (1, 2, Unused, true, Waits),
            (3, 0, Unused, true, Served),
            (4, 2, Unused, true, Duplicate),
            (60, 2, Standing::Duplicate, false, Duplicate),
            (61, 3, Unused, false, Served),
        ]);
        assert!(is_reported(69) && !is_reported(70));
    }

    #[test]
    fn an_open_counts_before_its_process_has_reported_it() {
        let (mut processes, now) = (Processes::default(), Instant::now());
        let sender = |id, standing| {
            (Process { id: ProcessId([id; 16]), standing }, ([127, 0, 0, 1], 1).into())
        };
        assert_eq!(processes.hear(sender(2, Unused), now, || false), Served);
        processes.record_use(ProcessId([2; 16]));
        assert_eq!(processes.hear(sender(1, Used), now, || true), Waits);
    }

    #[test]
    fn a_process_that_has_used_a_volume_displaces_only_one_that_has_not() {
        let is_reported = check(&[
            (0, 2, Unused, false, Served),
            (1, 1, Used, true, Served),
            (2, 1, Unused, true, Served),
            (3, 2, Used, true, Waits),
        ]);
        assert!(!is_reported(3));
    }
}
