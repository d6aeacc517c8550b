//! The state of the model: replicas, engines, the catalogue, and what only the checker knows.
//!
//! A [`Replica`] contains all state about that replica, including each engine's view of it. Sorting
//! the replicas therefore gives one representative for all their permutations.

use crate::log::{LOG_MAX, Log};
use crate::property::Invariant;

/// Replicas of the volume.
pub const REPLICAS: usize = 3;
/// Nodes that engines run on.
pub const NODES: usize = 2;
/// The maximum number of engines across all epochs.
pub const ENGINES_MAX: usize = 4;

/// An engine's progress in fencing and synchronising a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    /// The engine has not fenced the replica, or must fence it again.
    #[default]
    None,
    /// The replica has promised, but the engine has not received the promise.
    Fenced,
    /// The engine has the promise, and knows that the log may have lost something.
    Suspect,
    /// The engine has the promise.
    Promised,
    /// The replica's log is a prefix of the engine's, and it accepts appends.
    Streaming,
}

/// What an engine knows of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct View {
    /// The progress of fencing and synchronisation.
    pub link: Link,
    /// The replica holds the engine's log durably up to here.
    pub matched: u8,
    /// Whether the replica is in the engine's current set.
    pub current: bool,
    /// Member of the set that the engine has proposed.
    pub next: bool,
}

/// The recipient of a replica's latest promise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PromisedTo {
    /// The replica has made no promise.
    #[default]
    Nobody,
    /// The promise predates the replica's last restart.
    Unknown,
    /// The promise went to the engine on this node.
    Node(u8),
}

/// The leases between a replica and a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    /// The remaining ticks of the lease, as the node counts them.
    pub held: u8,
    /// The remaining ticks of the lease, as the replica counts them.
    pub granted: u8,
    /// The ticks that an engine on another node must wait for this lease to expire.
    pub debt: u8,
    /// Whether a fencing notice for the node is pending.
    pub fenced: bool,
    /// A grant is on its way: age in ticks, and whether it lists the volume as fenced.
    pub grant: Option<(u8, bool)>,
}

/// What is known of a replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The log holds every acknowledged record.
    #[default]
    Whole,
    /// The log may have lost acknowledged records and the promise. The replica answers no requests.
    Suspect,
    /// The log is still suspect, but the promise is again at least as high as any earlier one.
    Floored,
    /// The replica was reset as a learner, or restored from an image. It need not hold the records
    /// that it acknowledged before.
    Reset,
}

/// A replica, and what each engine and node knows of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The node whose engines share a process with this replica, if any.
    pub home: Option<u8>,
    /// Whether the replica is in the catalogue's current set.
    pub member: bool,
    /// The log, including records that are not durable yet.
    pub log: Log,
    /// The last durable LSN.
    pub durable: u8,
    /// The last LSN applied to the block map and data area.
    pub applied: u8,
    /// The promised epoch. The replica rejects lower ones.
    pub promised: u8,
    /// The promise on disk.
    pub promised_on_disk: u8,
    /// The recipient of the promise.
    pub to: PromisedTo,
    /// The ticks until all leases that may have been granted before the last restart have expired.
    pub owes_all: u8,
    /// Whether the log is intact, or how far it has recovered from damage.
    pub health: Health,
    /// The highest epoch whose engine has fenced the replica since the log was damaged.
    pub refenced_epoch: u8,
    /// Whether the catalogue marks the replica as rolled back.
    pub doubted: bool,
    /// Leases, by node.
    pub leases: [Lease; NODES],
    /// Each engine's view of this replica.
    pub views: [View; ENGINES_MAX],
}

/// The phases of an engine's life cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The engine has not been created yet, or has stopped.
    #[default]
    Gone,
    /// The engine collects promises.
    Fencing,
    /// The engine synchronises the other logs with the best one.
    Recovering,
    /// The engine has written the first record of its epoch.
    Started,
}

/// A change of the set that an engine has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// No change has been requested.
    #[default]
    None,
    /// Not decided yet.
    Proposed,
    /// The set has changed, but the engine has not learned this yet.
    Accepted,
    /// The proposal was refused, but the engine has not learned this yet.
    Refused,
}

/// An engine. A crash needs no action, because it is equivalent to taking no further steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Engine {
    /// The engine's progress through recovery.
    pub phase: Phase,
    /// The index of the node that runs the engine.
    pub node: u8,
    /// The epoch that the metadata group granted.
    pub epoch: u8,
    /// The engine's log. During fencing, it is the best log reported so far.
    pub log: Log,
    /// The last LSN inherited from earlier epochs.
    pub base: u8,
    /// The highest LSN that this engine knows to be committed.
    pub commit: u8,
    /// The ticks until earlier engines' leases have expired.
    pub wait: u8,
    /// The generation of the replica set that the engine uses.
    pub generation: u8,
    /// The state of the engine's pending set change.
    pub change: Change,
    /// The engine's last LSN at the moment when a quorum had promised a higher epoch.
    pub fenced_at: Option<u8>,
}

impl Engine {
    /// Whether the engine has been created and has not stopped.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.phase != Phase::Gone
    }
}

/// The global state of the model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// The replicas, in sorted order.
    pub replicas: [Replica; REPLICAS],
    /// The engines, in the order of their creation.
    pub engines: [Engine; ENGINES_MAX],
    /// The catalogue: the last epoch granted.
    pub epoch: u8,
    /// The catalogue: the generation of the current set.
    pub generation: u8,
    /// The catalogue: the highest commit LSN that an engine has recorded.
    pub recorded: u8,
    /// Engines so far.
    pub granted: u8,
    /// Writes so far.
    pub writes: u8,
    /// Restarts so far.
    pub crashes: u8,
    /// Damaged logs so far.
    pub damages: u8,
    /// Changes proposed so far.
    pub changes: u8,
    /// For the checker: every record that any engine has committed.
    pub committed: Log,
    /// For the checker: the epoch in which each record was first committed.
    pub committed_by: [u8; LOG_MAX as usize],
    /// For the checker: the LSN of the newest write that was acknowledged or read.
    pub seen: u8,
    /// For the checker: the invariant that the last action broke.
    pub broken: Option<Invariant>,
}

impl State {
    /// The initial state, before any epoch is granted.
    #[must_use]
    pub fn new(replicas: [Replica; REPLICAS]) -> Self {
        Self {
            replicas,
            engines: [Engine::default(); ENGINES_MAX],
            epoch: 0,
            generation: 0,
            recorded: 0,
            granted: 0,
            writes: 0,
            crashes: 0,
            damages: 0,
            changes: 0,
            committed: Log::default(),
            committed_by: [0; LOG_MAX as usize],
            seen: 0,
            broken: None,
        }
    }

    /// Whether a majority of the catalogue's current set passes `test`.
    pub fn is_quorum(&self, test: impl Fn(&Replica) -> bool) -> bool {
        majority(&self.replicas, |replica| replica.member, test)
    }

    /// The running engines, with their indices.
    pub fn alive(&self) -> impl Iterator<Item = (usize, &Engine)> {
        self.engines.iter().enumerate().filter(|(_, engine)| engine.is_alive())
    }

    /// The engine that runs on `node`.
    #[must_use]
    pub fn engine_of(&self, node: u8) -> Option<usize> {
        self.alive().find(|(_, engine)| engine.node == node).map(|(at, _)| at)
    }

    /// Stops an engine. None of its messages are delivered after this step.
    pub fn end(&mut self, engine: usize) {
        let node = self.engines[engine].node as usize;
        self.engines[engine] = Engine::default();
        for replica in &mut self.replicas {
            replica.views[engine] = View::default();
            replica.leases[node].held = 0;
            replica.leases[node].grant = None;
        }
    }

    /// Sets `fenced_at` for each engine that a quorum of the current set has newly fenced.
    pub fn note_fenced(&mut self) {
        for at in 0..ENGINES_MAX {
            let engine = self.engines[at];
            if !engine.is_alive() || engine.fenced_at.is_some() {
                continue;
            }
            let told = |replica: &Replica| {
                let has_promise =
                    |(other, _): &(usize, &Engine)| replica.views[*other].link >= Link::Suspect;
                let newer = self.alive().filter(|(_, other)| other.epoch > engine.epoch);
                replica.promised_on_disk > engine.epoch
                    || newer.into_iter().any(|o| has_promise(&o))
            };
            if self.is_quorum(told) {
                self.engines[at].fenced_at = Some(engine.log.len());
            }
        }
    }
}

/// Whether a majority of the replicas in `set` passes `test`.
pub(crate) fn majority<'a>(
    replicas: impl IntoIterator<Item = &'a Replica>,
    set: impl Fn(&Replica) -> bool,
    test: impl Fn(&Replica) -> bool,
) -> bool {
    let (mut size, mut have) = (0, 0);
    for replica in replicas.into_iter().filter(|replica| set(replica)) {
        size += 1;
        have += u8::from(test(replica));
    }
    2 * have > size
}
