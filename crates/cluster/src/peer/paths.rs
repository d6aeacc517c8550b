//! What the probes have shown about the network path to each peer (ADR 0107).
//!
//! The table performs no I/O. It counts rounds of probes instead of time, so a pause of this
//! process is never evidence against a path.

#[cfg(test)]
mod tests;

use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A fault is reported after this many rounds in which the path failed although the peer was
/// running. A peer that restarts or pauses causes one or two.
const LASTING_ROUNDS: u32 = 5;
/// A peer that shows no sign of life for this many rounds is down, which is not the path's fault.
const SILENT_ROUNDS: u32 = 3;
/// A peer must call this node isolated in this many rounds in a row. After a restart of this node,
/// it does so until its next probe.
const ISOLATED_ROUNDS: u32 = 3;
/// The number of healthy paths that a round probes on average, which bounds the idle traffic.
const HEALTHY_PER_ROUND: usize = 8;
/// However large the cluster is, every path is probed once in this many rounds.
const STRIDE_MAX: usize = 3;
/// One in this many probes of a healthy path is thorough.
const THOROUGH_EVERY: usize = 2;
/// The faults that an idle compute node announces are forgotten after this many rounds.
const ANNOUNCED_ROUNDS: usize = 4;
/// A late control plane excuses the failures of the current round and of the next.
const LATE_ROUNDS: usize = 2;
/// A suspicion lasts for long enough that regular rounds can find a fault.
const SUSPECT_ROUNDS: usize = 4;

/// How a node that answers a probe reaches the sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReturnPath {
    #[default]
    Works,
    Fails,
    /// Not even a detour works, although the node reaches a majority of the voters.
    Isolated,
}

/// How a path fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Symptom {
    Cut,
    /// Established connections still work.
    BlocksNewConnections,
    DropsLargePackets,
    /// The peer's host name has no known address.
    Unresolved,
}

impl Symptom {
    /// Whether the peer has answered the last small probe. A stopped pod loses its name too.
    pub fn proves_life(self) -> bool {
        matches!(self, Self::BlocksNewConnections | Self::DropsLargePackets)
    }
}

/// A path that fails although the node at its other end is running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFault {
    pub to: NodeId,
    pub symptom: Symptom,
    /// Whether the fault has lasted for long enough to be reported.
    pub is_lasting: bool,
    /// The node that forwards control plane requests meanwhile.
    pub detour: Option<NodeId>,
}

/// A node and its peer address.
pub(super) type Endpoint = (NodeId, String);

/// What a round tries on one path.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) to: Endpoint,
    /// Whether small packets and a new connection are tried too.
    pub(super) is_thorough: bool,
    pub(super) detour: Option<Endpoint>,
}

/// The parts of a [`Probe`] that were answered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) large: Option<ReturnPath>,
    pub(super) small: Option<ReturnPath>,
    pub(super) detour: Option<NodeId>,
    /// A new connection was tried and failed. `large` is then `None`.
    pub(super) cannot_connect: bool,
    /// The peer's host name was looked up in vain.
    pub(super) cannot_resolve: bool,
}

#[derive(Debug, Default)]
struct Path {
    address: String,
    failure: Option<Failure>,
    /// What the peer said in the last round, and in how many rounds in a row.
    return_path: (ReturnPath, u32),
}

/// The evidence since full-sized packets last passed.
#[derive(Debug, Default)]
struct Failure {
    last: Outcome,
    /// A probe from the peer has arrived since the last round.
    was_heard: bool,
    /// A probe has failed while neither end ran late.
    is_confirmed: bool,
    alive_rounds: u32,
    silent_rounds: u32,
}

/// The paths from this node to its peers.
#[derive(Debug, Default)]
pub(crate) struct PathTable {
    me: NodeId,
    voters: Vec<NodeId>,
    paths: BTreeMap<NodeId, Path>,
    /// The faults of idle compute nodes, with the round in which each node last announced them.
    announced: BTreeMap<NodeId, (usize, Vec<PathFault>)>,
    /// The nodes whose control planes run late, with the round in which that last showed.
    late: BTreeMap<NodeId, usize>,
    /// An idle compute node probes until this round, even if it knows of no fault.
    suspect_until: usize,
    round: usize,
}

impl PathTable {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, ..Self::default() }
    }

    fn follow(&mut self, peers: BTreeMap<NodeId, String>) {
        self.paths.retain(|node, path| peers.get(node) == Some(&path.address));
        for (node, address) in peers {
            self.paths.entry(node).or_insert_with(|| Path { address, ..Path::default() });
        }
    }

    /// Records a sign that a path fails, and takes up the paths to `peers` at once.
    pub(super) fn suspect(&mut self, peers: BTreeMap<NodeId, String>) {
        self.follow(peers);
        self.suspect_until = self.round + SUSPECT_ROUNDS;
    }

    /// Whether a path fails, or has recently seemed to.
    pub(super) fn has_suspicion(&self) -> bool {
        self.round < self.suspect_until || !self.faults().is_empty()
    }

    /// Follows the cluster's membership, and returns the probes that are due.
    pub(super) fn begin_round(
        &mut self,
        peers: BTreeMap<NodeId, String>,
        voters: Vec<NodeId>,
    ) -> Vec<Probe> {
        self.follow(peers);
        self.voters = voters;
        self.round += 1;
        self.announced.retain(|_, (round, _)| self.round - *round < ANNOUNCED_ROUNDS);
        self.late.retain(|_, round| self.round - *round < LATE_ROUNDS);
        let working: Vec<NodeId> =
            self.paths.keys().copied().filter(|it| self.works(*it)).collect();
        let candidate = working.get(self.round % working.len().max(1)).copied();
        let stride = self.paths.len().div_ceil(HEALTHY_PER_ROUND).min(STRIDE_MAX);
        let mut probes = Vec::new();
        for (at, (node, path)) in self.paths.iter().enumerate() {
            let has_failed = path.failure.is_some();
            let is_suspect = has_failed || path.return_path.0 != ReturnPath::Works;
            if is_suspect || at % stride == self.round % stride {
                let via = path.failure.as_ref().and_then(|it| it.last.detour.or(candidate));
                let detour = via.and_then(|via| self.endpoint(via));
                let is_thorough =
                    has_failed || (self.round / stride).is_multiple_of(THOROUGH_EVERY);
                probes.push(Probe { to: (*node, path.address.clone()), is_thorough, detour });
            }
        }
        probes
    }

    /// Records that the control plane of `node`, which may be this one, runs late.
    pub(super) fn record_late(&mut self, node: NodeId) {
        self.late.insert(node, self.round);
    }

    pub(super) fn is_late(&self, node: NodeId) -> bool {
        self.late.contains_key(&node)
    }

    /// A round in which either end ran late can find a detour or end a fault, but counts towards no
    /// lasting fault and no isolation.
    pub(super) fn record(&mut self, node: NodeId, outcome: Outcome) {
        let is_evidence = !self.is_late(self.me) && !self.is_late(node);
        let weight = u32::from(is_evidence);
        let Some(path) = self.paths.get_mut(&node) else { return };
        let said = outcome.large.or(outcome.small).unwrap_or_default();
        let (before, rounds) = path.return_path;
        path.return_path =
            (said, if said == before { rounds.saturating_add(weight) } else { weight });
        if outcome.large.is_some() {
            path.failure = None;
            return;
        }
        let failure = path.failure.get_or_insert_default();
        failure.last = outcome;
        failure.is_confirmed |= is_evidence;
        let was_heard = std::mem::take(&mut failure.was_heard);
        if was_heard || outcome.small.is_some() || outcome.detour.is_some() {
            failure.alive_rounds = failure.alive_rounds.saturating_add(weight).max(1);
            failure.silent_rounds = 0;
        } else {
            failure.silent_rounds = failure.silent_rounds.saturating_add(1);
            if failure.silent_rounds >= SILENT_ROUNDS {
                failure.alive_rounds = 0;
            }
        }
    }

    /// Records a detour that was found between two rounds. The next round judges the path again.
    pub(super) fn adopt_detour(&mut self, node: NodeId, via: NodeId) {
        let Some(path) = self.paths.get_mut(&node) else { return };
        let failure = path.failure.get_or_insert_default();
        failure.last.detour = Some(via);
        failure.alive_rounds = failure.alive_rounds.max(1);
    }

    /// Records a probe from `node`, and returns the answer to it.
    pub(super) fn probed_by(&mut self, node: NodeId) -> ReturnPath {
        let reaches_majority = self.is_majority(|voter| voter == self.me || self.works(voter));
        let Some(failure) = self.paths.get_mut(&node).and_then(|it| it.failure.as_mut()) else {
            return ReturnPath::Works;
        };
        failure.was_heard = true;
        match reaches_majority && failure.is_confirmed && failure.last.detour.is_none() {
            true => ReturnPath::Isolated,
            false => ReturnPath::Fails,
        }
    }

    /// Whether a majority of the voters can work without this node, but cannot reach it.
    pub(super) fn is_isolated(&self) -> bool {
        self.is_majority(|voter| {
            let said = self.paths.get(&voter).map(|path| path.return_path);
            matches!(said, Some((ReturnPath::Isolated, rounds)) if rounds >= ISOLATED_ROUNDS)
        })
    }

    /// The node that forwards the requests for `node` at `address`, if the direct path fails.
    pub(super) fn detour(&self, node: NodeId, address: &str) -> Option<Endpoint> {
        let path = self.paths.get(&node).filter(|path| path.address == address)?;
        self.endpoint(path.failure.as_ref()?.last.detour?)
    }

    pub(super) fn endpoint(&self, node: NodeId) -> Option<Endpoint> {
        Some((node, self.paths.get(&node)?.address.clone()))
    }

    /// The address of `node`, unless the path to it fails.
    pub(super) fn working_address(&self, node: NodeId) -> Option<String> {
        self.endpoint(node).filter(|_| self.works(node)).map(|(_, address)| address)
    }

    /// The nodes that might forward to `node`, in an order that changes with each round.
    pub(super) fn forwarders(&self, node: NodeId) -> Vec<NodeId> {
        let mut all: Vec<_> =
            self.paths.keys().copied().filter(|it| *it != node && self.works(*it)).collect();
        let first = self.round % all.len().max(1);
        all.rotate_left(first);
        all
    }

    pub(super) fn faults(&self) -> Vec<PathFault> {
        let faults = self.paths.iter().filter_map(|(node, path)| {
            let failure = path.failure.as_ref().filter(|it| it.alive_rounds > 0)?;
            Some(PathFault {
                to: *node,
                symptom: match failure.last {
                    Outcome { cannot_resolve: true, .. } => Symptom::Unresolved,
                    Outcome { small: None, .. } => Symptom::Cut,
                    Outcome { cannot_connect: true, .. } => Symptom::BlocksNewConnections,
                    _ => Symptom::DropsLargePackets,
                },
                is_lasting: failure.alive_rounds >= LASTING_ROUNDS,
                detour: failure.last.detour,
            })
        });
        faults.collect()
    }

    pub(crate) fn record_announced(&mut self, from: NodeId, faults: Vec<PathFault>) {
        self.announced.insert(from, (self.round, faults));
    }

    pub(crate) fn announced(&self) -> Vec<(NodeId, Vec<PathFault>)> {
        self.announced.iter().map(|(node, (_, faults))| (*node, faults.clone())).collect()
    }

    pub(super) fn blocks_new_connections(&self, node: NodeId) -> bool {
        let failure = self.paths.get(&node).and_then(|path| path.failure.as_ref());
        failure.is_some_and(|it| it.last.cannot_connect && it.last.small.is_some())
    }

    pub(super) fn works(&self, node: NodeId) -> bool {
        self.paths.get(&node).is_some_and(|path| path.failure.is_none())
    }

    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.voters.iter().filter(|voter| counts(**voter)).count() * 2 > self.voters.len()
    }
}
