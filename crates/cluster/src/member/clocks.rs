//! The time for decisions that a wrong wall clock must not make (ADR 0088).
//!
//! The median of the nodes' clocks outvotes one that is wrong, and the monotonic clock outlasts a
//! short step of all of them.

use super::{
    Cluster, REPORT_MAX,
    runner::{Controller, Next, Schedule},
};
use crate::peer::{PeerQuery, PeerResponse, Subject, TaskKind};
use holdfast_local::clock::{TOLERANCE_S, now_s};
use holdfast_trust::Clocks;
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// A step of the clocks is believed after this long. Time synchronisation corrects a wrong step
/// within a few polls, and expiry after a right one is late by no more than this.
const SETTLE_S: u64 = 600;
/// How often a node reads the other nodes' clocks.
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// A node's estimate of the Unix time.
pub struct ClusterClock {
    started: Instant,
    estimator: Mutex<Estimator>,
}

/// A reading of the `ClusterClock`, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The median of three or more clocks, and otherwise the local clock.
    pub now_s: u64,
    /// `now_s` without a step that is younger than `SETTLE_S`.
    pub settled_s: u64,
}

impl Reading {
    /// The time that both estimates have reached. Credentials expire by it.
    pub fn reached_s(self) -> u64 {
        self.now_s.min(self.settled_s)
    }

    /// Whether a stored time lies in the future by more than normal skew.
    pub fn is_future(self, at_s: u64) -> bool {
        at_s > self.now_s.saturating_add(TOLERANCE_S)
    }

    /// The time of a success for a metric. The age of one in the future is unknown, so it is 0,
    /// which counts as overdue.
    pub fn success_s(self, at_s: u64) -> u64 {
        if self.is_future(at_s) { 0 } else { at_s }
    }
}

impl ClusterClock {
    pub(super) fn start() -> Self {
        Self { started: Instant::now(), estimator: Mutex::new(Estimator::new(now_s())) }
    }

    pub fn read(&self) -> Reading {
        self.estimator.lock().read(self.uptime_s(), now_s())
    }

    fn uptime_s(&self) -> u64 {
        self.started.elapsed().as_secs()
    }
}

/// Combines clocks without reading any. It stores each as the Unix time at which this process
/// started according to that clock, which stays constant until the clock steps.
struct Estimator {
    others_s: Vec<u64>,
    settled_s: u64,
    /// An estimate that differs from `settled_s`, and the uptime at which it first did.
    step: Option<(u64, u64)>,
    /// Whether three clocks have ever been compared.
    has_compared: bool,
}

impl Estimator {
    fn new(local_s: u64) -> Self {
        Self { others_s: Vec::new(), settled_s: local_s, step: None, has_compared: false }
    }

    fn set_others(&mut self, uptime_s: u64, others_s: impl IntoIterator<Item = u64>) {
        self.others_s = others_s.into_iter().map(|at_s| at_s.saturating_sub(uptime_s)).collect();
    }

    fn read(&mut self, uptime_s: u64, local_s: u64) -> Reading {
        let agree = |a: u64, b: u64| a.abs_diff(b) <= TOLERANCE_S;
        let others_s = self.others_s.iter().map(|at_s| at_s.saturating_add(uptime_s)).collect();
        let now_s = Clocks::new(local_s, local_s, others_s).now_s;
        let start_s = now_s.saturating_sub(uptime_s);
        let step = self.step.filter(|(to_s, _)| agree(*to_s, start_s));
        let (to_s, since_s) = step.unwrap_or((start_s, uptime_s));
        // If the local clock has not stepped but is outvoted, it has been wrong from the start.
        let started_wrong =
            !self.has_compared && agree(local_s.saturating_sub(uptime_s), self.settled_s);
        self.has_compared |= self.others_s.len() >= 2;
        if agree(start_s, self.settled_s) || started_wrong || uptime_s >= since_s + SETTLE_S {
            (self.settled_s, self.step) = (start_s, None);
            return Reading { now_s, settled_s: now_s };
        }
        self.step = Some((to_s, since_s));
        Reading { now_s, settled_s: self.settled_s.saturating_add(uptime_s) }
    }
}

impl Cluster {
    /// Reads the clocks of those `nodes` that answer, except this node's.
    pub(crate) async fn read_clocks(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, u64> {
        let answers = self.query_each(nodes, PeerQuery::Clock, REPORT_MAX).await.into_iter();
        let others = answers.filter_map(|(node, answer)| match answer {
            Ok(PeerResponse::Clock(at_s)) if node != self.me.id => Some((node, at_s)),
            _ => None,
        });
        others.collect()
    }
}

/// Describes the `clocks` that disagree with the cluster's time.
fn wrong_clocks(mut clocks: BTreeMap<NodeId, u64>, agreed_s: u64) -> Vec<(Subject, String)> {
    clocks.retain(|_, at_s| at_s.abs_diff(agreed_s) > TOLERANCE_S);
    let wrong = clocks.into_iter().map(|(node, at_s)| {
        let direction = if at_s > agreed_s { "ahead" } else { "behind" };
        (Subject::Node(node), format!("it is {} s {direction}", at_s.abs_diff(agreed_s)))
    });
    wrong.collect()
}

/// Follows the voters' clocks. The leader reads those of all active nodes, and reports the ones that
/// are wrong. An idle compute node reads none, because there may be hundreds of them.
pub struct ClockReader {
    cluster: Cluster,
    leads: bool,
}

impl ClockReader {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, leads: false }
    }

    fn nodes(&self) -> Vec<NodeId> {
        let (cluster, catalogue) = (&self.cluster, self.cluster.catalogue());
        match (self.leads, catalogue.node(cluster.me.id).is_some_and(|me| catalogue.is_idle(me))) {
            (true, _) => cluster.node_ids(),
            (false, false) => cluster.meta.status().voters,
            (false, true) => Vec::new(),
        }
    }
}

impl Controller for ClockReader {
    fn schedule(&self) -> Schedule {
        Schedule::every(READ_INTERVAL).starting_now().in_either_role(&self.cluster.leadership)
    }

    fn leadership_changed(&mut self, leads: bool) {
        self.leads = leads;
    }

    async fn pass(&mut self) -> Next {
        let (cluster, clock, asked) = (&self.cluster, &self.cluster.clock, Instant::now());
        let mut clocks = cluster.read_clocks(self.nodes()).await;
        // The answers are outdated if this process was paused meanwhile.
        if asked.elapsed() > READ_INTERVAL {
            return Next::Obsolete;
        }
        clock.estimator.lock().set_others(clock.uptime_s(), clocks.values().copied());
        let agreed_s = clock.read().now_s;
        clocks.insert(cluster.me.id, now_s());
        let wrong = if self.leads { wrong_clocks(clocks, agreed_s) } else { Vec::new() };
        cluster.failures.set(TaskKind::ClockSkew, wrong);
        // A node that has just started or joined reads sooner, because it has no second opinion.
        let is_new = clock.started.elapsed() < READ_INTERVAL;
        if is_new { Next::After(READ_INTERVAL / 10) } else { Next::Idle }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;
    const YEAR: u64 = 365 * 86_400;

    #[test]
    fn a_step_of_all_clocks_is_believed_only_when_it_lasts() {
        for (wrong, others) in [(NOW + YEAR, 0), (NOW - YEAR, 0), (NOW + YEAR, 2), (NOW - YEAR, 2)]
        {
            let mut estimator = Estimator::new(NOW);
            let mut read = |uptime_s, start_s| {
                estimator.set_others(uptime_s, vec![start_s + uptime_s; others]);
                let reading = estimator.read(uptime_s, start_s + uptime_s);
                assert_eq!(reading.now_s, start_s + uptime_s);
                reading.settled_s - uptime_s
            };
            assert_eq!([read(10, wrong), read(15, NOW)], [NOW; 2]);
            assert_eq!([read(1000, wrong), read(999 + SETTLE_S, wrong)], [NOW; 2]);
            assert_eq!(read(1000 + SETTLE_S, wrong), wrong);
        }
    }

    #[test]
    fn two_other_clocks_outvote_the_local_one_for_good() {
        for (start_s, wrong) in [(NOW, NOW + YEAR), (NOW + YEAR, NOW + YEAR), (0, 0)] {
            let mut estimator = Estimator::new(start_s);
            estimator.set_others(0, [NOW, NOW]);
            for uptime_s in [0, 2 * SETTLE_S] {
                let right = Reading { now_s: NOW + uptime_s, settled_s: NOW + uptime_s };
                assert_eq!(estimator.read(uptime_s, wrong + uptime_s), right);
            }
        }
    }

    #[test]
    fn a_success_in_the_future_counts_as_overdue() {
        let reading = Reading { now_s: NOW, settled_s: NOW };
        assert_eq!([NOW + 5, NOW + YEAR].map(|at_s| reading.success_s(at_s)), [NOW + 5, 0]);
    }
}
