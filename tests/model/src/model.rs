//! The protocol's actions and state transitions.

use crate::bounds::Bounds;
use crate::property;
use crate::state::{Engine, NODES, REPLICAS, Replica, State};
use stateright::{Model, Property};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The replication protocol as a finite state machine for the model checker.
#[derive(Debug)]
pub struct Protocol {
    /// The limits of the exploration.
    pub bounds: Bounds,
    /// One bit for each goal that has been reached, so that the checker does not record it
    /// repeatedly.
    goals: AtomicU32,
}

/// One step. Engines are indexed in the order of their creation, and replicas by their sorted
/// position in the state before the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are named for what they are")]
pub enum Action {
    /// The metadata group grants an epoch to a new engine, which replaces any engine on that node.
    Grant { node: u8 },
    /// A replica promises an engine its epoch.
    Fence { engine: usize, replica: usize },
    /// The engine receives the replica's promise and log state.
    Promise { engine: usize, replica: usize },
    /// The replica's log is truncated where it diverges from the engine's.
    Truncate { engine: usize, replica: usize },
    /// The engine discards its chosen log and collects promises again.
    ChooseAgain { engine: usize },
    /// The engine writes the first record of its epoch.
    Start { engine: usize },
    /// A client's write gets its LSN.
    Write { engine: usize },
    /// A record reaches a replica.
    Append { engine: usize, replica: usize },
    /// A replica makes its buffered records and promise durable, and acknowledges the records.
    Flush { replica: usize },
    /// The engine advances its commit LSN. With a minimum of one copy, it also replies to the client.
    Commit { engine: usize },
    /// The engine acknowledges the committed write at `lsn`, for a minimum above one.
    Reply { engine: usize, lsn: u8 },
    /// A replica learns the commit LSN and applies records up to it.
    Apply { engine: usize, replica: usize },
    /// The engine proposes to add the replica to the set, or to remove it.
    Propose { engine: usize, replica: usize },
    /// The metadata group accepts or refuses the engine's proposal.
    Decide { engine: usize },
    /// The engine learns the result of its proposal.
    Learn { engine: usize },
    /// A replica's process restarts; what was not on disk is gone.
    Crash { replica: usize },
    /// A replica restarts and loses all records above `last`, even durable ones. With `forgets`, it
    /// also loses its promise.
    Damage { replica: usize, last: u8, forgets: bool },
    /// A damaged replica raises its promise to the catalogue's epoch.
    Floor { replica: usize },
    /// A damaged learner becomes usable again. With `drops`, it discards its unapplied records.
    Reset { replica: usize, drops: bool },
    /// The catalogue records the engine's commit LSN.
    Record { engine: usize },
    /// A replica is restored from an image that ends at `last`. If that `is_noticed`, as when its whole
    /// node goes back, the catalogue marks it.
    RollBack { replica: usize, last: u8, is_noticed: bool },
    /// A replica grants a node's lease renewal. The grant may be delayed.
    Renew { node: u8, replica: usize },
    /// A delayed lease grant reaches the node.
    Granted { node: u8, replica: usize },
    /// Time passes.
    Tick,
    /// A client's read is answered.
    Read { engine: usize, replica: usize },
}

impl Protocol {
    /// The model within `bounds`.
    #[must_use]
    pub fn new(bounds: Bounds) -> Self {
        Self { bounds, goals: AtomicU32::new(0) }
    }

    /// Returns true only for the first state in which `happens` holds for this goal.
    pub(crate) fn first(
        &self,
        goal: u32,
        state: &State,
        happens: impl FnOnce(&State) -> bool,
    ) -> bool {
        let bit = 1 << goal;
        self.goals.load(Relaxed) & bit == 0
            && happens(state)
            && self.goals.fetch_or(bit, Relaxed) & bit == 0
    }

    fn first_state(&self) -> State {
        let mut replicas = [Replica::default(); REPLICAS];
        for (at, replica) in replicas.iter_mut().enumerate() {
            replica.member = at < self.bounds.members as usize;
            replica.home = (self.bounds.colocated && at < NODES).then_some(at as u8);
        }
        self.canonicalize(State::new(replicas))
    }

    /// Applies `action` to `state`, or returns `None` if the action is not enabled.
    fn step(&self, state: &State, action: Action) -> Option<State> {
        use Action as A;
        match action {
            A::Grant { node } => self.grant(state, node),
            A::Fence { engine, replica } => self.fence(state, engine, replica),
            A::Promise { engine, replica } => self.promise(state, engine, replica),
            A::Truncate { engine, replica } => self.truncate(state, engine, replica),
            A::ChooseAgain { engine } => self.restart_log_selection(state, engine),
            A::Start { engine } => self.start(state, engine),
            A::Write { engine } => self.write(state, engine),
            A::Append { engine, replica } => self.append(state, engine, replica),
            A::Flush { replica } => self.flush(state, replica),
            A::Commit { engine } => self.commit(state, engine),
            A::Reply { engine, lsn } => self.reply(state, engine, lsn),
            A::Apply { engine, replica } => self.apply(state, engine, replica),
            A::Propose { engine, replica } => self.propose(state, engine, replica),
            A::Decide { engine } => self.decide(state, engine),
            A::Learn { engine } => self.learn(state, engine),
            A::Crash { replica } => self.crash(state, replica),
            A::Damage { replica, last, forgets } => self.damage(state, replica, last, forgets),
            A::Floor { replica } => self.floor(state, replica),
            A::Reset { replica, drops } => self.reset(state, replica, drops),
            A::Record { engine } => self.record(state, engine),
            A::RollBack { replica, last, is_noticed } => {
                self.roll_back(state, replica, last, is_noticed)
            }
            A::Renew { node, replica } => self.renew(state, node, replica),
            A::Granted { node, replica } => self.granted(state, node, replica),
            A::Tick => self.tick(state),
            A::Read { engine, replica } => self.read(state, engine, replica),
        }
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.broken.is_some() {
            return;
        }
        let bounds = &self.bounds;
        if state.granted < bounds.engines {
            // The nodes are symmetric until one has an engine, so the first grant always goes to
            // node 0.
            let nodes = if state.granted == 0 { 1 } else { NODES as u8 };
            actions.extend((0..nodes).map(|node| Action::Grant { node }));
        }
        // By symmetry, only one of several identical replicas needs to act.
        let twin = |at: usize| at > 0 && state.replicas[at] == state.replicas[at - 1];
        // Learners are skipped if no set change can promote them.
        let counts = |at: usize| state.replicas[at].member || bounds.changes > 0;
        let replicas: [Option<usize>; REPLICAS] =
            std::array::from_fn(|at| (counts(at) && !twin(at)).then_some(at));
        let replicas = || replicas.iter().flatten().copied();
        for (engine, _) in state.alive() {
            for replica in replicas() {
                actions.extend([
                    Action::Fence { engine, replica },
                    Action::Promise { engine, replica },
                    Action::Truncate { engine, replica },
                    Action::Append { engine, replica },
                    Action::Propose { engine, replica },
                ]);
                if bounds.applies {
                    actions.push(Action::Apply { engine, replica });
                }
                if bounds.leases() {
                    actions.push(Action::Read { engine, replica });
                }
            }
            actions.extend([
                Action::Start { engine },
                Action::Write { engine },
                Action::Commit { engine },
                Action::Decide { engine },
                Action::Learn { engine },
                Action::ChooseAgain { engine },
            ]);
            if bounds.rolls_back {
                actions.push(Action::Record { engine });
            }
            if bounds.minimum > 1 {
                let Engine { base, commit, .. } = state.engines[engine];
                // The epoch's first record follows `base`, and all later ones are writes.
                actions.extend((base + 2..=commit).map(|lsn| Action::Reply { engine, lsn }));
            }
        }
        for replica in replicas() {
            if bounds.flushes {
                actions.push(Action::Flush { replica });
            }
            if state.crashes < bounds.crashes {
                actions.push(Action::Crash { replica });
            }
            if state.damages < bounds.damages {
                for last in 0..state.replicas[replica].log.len() {
                    for forgets in [false, true] {
                        actions.push(Action::Damage { replica, last, forgets });
                    }
                }
            }
            if bounds.rolls_back {
                for last in 0..state.replicas[replica].log.len() {
                    actions.extend([false, true].map(|is_noticed| Action::RollBack {
                        replica,
                        last,
                        is_noticed,
                    }));
                }
            }
            if bounds.damages > 0 {
                actions.push(Action::Floor { replica });
                actions.push(Action::Reset { replica, drops: false });
                actions.push(Action::Reset { replica, drops: true });
            }
            if bounds.leases() {
                for node in 0..NODES as u8 {
                    actions.push(Action::Renew { node, replica });
                    if bounds.grants_travel {
                        actions.push(Action::Granted { node, replica });
                    }
                }
            }
        }
        if bounds.leases() {
            actions.push(Action::Tick);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let next = self.step(state, action).map(|next| self.canonicalize(next));
        next.filter(|next| next != state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        property::properties(self)
    }
}
