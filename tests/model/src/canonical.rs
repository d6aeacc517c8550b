//! Reduces the state space by mapping equivalent states to one canonical state.

use crate::model::Protocol;
use crate::mutant::Mutant;
use crate::state::{Lease, Link, NODES, Phase, REPLICAS, State};

impl Protocol {
    /// Returns the canonical form of `state`. Fields that no later step can read are cleared, and
    /// the replicas are sorted.
    pub(crate) fn canonicalize(&self, mut state: State) -> State {
        if state.broken.is_none() {
            if !self.bounds.chooses_again {
                // Starting an epoch is local to the engine, so it happens eagerly. Delaying the
                // delivery of its record is equivalent to delaying the start.
                for at in 0..state.granted as usize {
                    state = self.start(&state, at).unwrap_or(state);
                }
            }
            if self.bounds.flushes && state.crashes == self.bounds.crashes {
                // No further crash can lose unflushed state, so it is flushed eagerly.
                for r in 0..REPLICAS {
                    state = self.flush(&state, r).unwrap_or(state);
                }
            }
            self.forget_lost_links(&mut state);
            self.forget_spent_leases(&mut state);
        }
        state.replicas.sort_unstable();
        state
    }

    /// Whether this is the last engine within the bounds. It needs no lease, because a lease only
    /// keeps later engines from serving.
    pub(crate) fn is_last(&self, at: usize) -> bool {
        at + 1 == self.bounds.engines as usize
    }

    /// Normalises an engine's links to replicas that have durably promised a newer epoch and will
    /// never accept its requests again. It preserves what the engine can still use: the promise
    /// during fencing, the lease and earlier acknowledgements.
    fn forget_lost_links(&self, state: &mut State) {
        if self.bounds.damages > 0 || self.bounds.breaks(Mutant::PromiseNotPersisted) {
            return;
        }
        let least = if self.bounds.leases() { Link::Fenced } else { Link::None };
        for replica in &mut state.replicas {
            for (view, engine) in replica.views.iter_mut().zip(&state.engines) {
                let spent = match view.link {
                    Link::None | Link::Streaming => false,
                    Link::Fenced => true,
                    Link::Suspect | Link::Promised => engine.phase >= Phase::Recovering,
                };
                if spent && replica.promised_on_disk > engine.epoch {
                    view.link = least;
                }
            }
        }
    }

    /// Clears the leases, lease debts and fencing notices that can no longer affect a step. No
    /// engine waits for the last engine's leases. A replica's debt is irrelevant once the last
    /// engine has learned it or is serving.
    fn forget_spent_leases(&self, state: &mut State) {
        if !self.bounds.leases() {
            return;
        }
        for node in 0..NODES {
            let engine = state.engine_of(node as u8).map(|at| state.engines[at].epoch);
            for replica in &mut state.replicas {
                let tells = engine.is_some_and(|epoch| epoch < replica.promised);
                let lease = &mut replica.leases[node];
                // With log damage, the notice is kept: a replica that lost its promise reports it
                // again once the promise is restored.
                lease.fenced &= tells || self.bounds.damages > 0;
            }
        }
        if state.granted < self.bounds.engines {
            return;
        }
        let last = self.bounds.engines as usize - 1;
        let engine = state.engines[last];
        let over = !engine.is_alive() || self.serves(&engine);
        for replica in &mut state.replicas {
            if engine.is_alive() {
                replica.leases[engine.node as usize] = Lease::default();
            }
            let has_promise =
                replica.views[last].link >= Link::Suspect && !self.bounds.chooses_again;
            if over || has_promise {
                replica.owes_all = 0;
                for lease in &mut replica.leases {
                    (lease.granted, lease.debt) = (0, 0);
                }
            }
        }
    }
}
