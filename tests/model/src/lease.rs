//! Models lease grants and their expiry, and the reads that depend on leases.

use crate::model::Protocol;
use crate::mutant::Mutant;
use crate::property::Invariant;
use crate::state::{Change, Lease, Link, NODES, Phase, PromisedTo, Replica, State, majority};

impl Protocol {
    /// A replica receives and grants a lease renewal. The model assumes that it was sent just now,
    /// which gives the longest lease. Renewals that no engine can use are skipped.
    pub(crate) fn renew(&self, state: &State, node: u8, r: usize) -> Option<State> {
        let replica = &state.replicas[r];
        let engine = state.engine_of(node)?;
        let silent = replica.health == crate::state::Health::Suspect
            && !self.bounds.breaks(Mutant::SuspectNotFloored);
        let useless = replica.home == Some(node)
            || replica.views[engine].link == Link::None
            || state.engines[engine].phase != Phase::Started
            || self.is_last(engine);
        if useless || silent {
            return None;
        }
        let mut next = state.clone();
        let ticks = self.bounds.lease_ticks;
        let has_notice =
            replica.leases[node as usize].fenced && !self.bounds.breaks(Mutant::RenewedAfterFence);
        let lease = &mut next.replicas[r].leases[node as usize];
        lease.granted = ticks;
        lease.grant = Some((0, has_notice));
        match self.bounds.grants_travel {
            true => Some(next),
            false => self.granted(&next, node, r),
        }
    }

    /// Delivers a lease grant. If the grant lists the volume as fenced, the superseded engine stops
    /// before it can use the lease, and the replica receives the confirmation.
    pub(crate) fn granted(&self, state: &State, node: u8, r: usize) -> Option<State> {
        let (age, has_notice) = state.replicas[r].leases[node as usize].grant?;
        let mut next = state.clone();
        let promised = next.replicas[r].promised;
        let lease = &mut next.replicas[r].leases[node as usize];
        lease.grant = None;
        let ticks = self.bounds.lease_ticks;
        let left = match self.bounds.breaks(Mutant::LeaseFromReceipt) {
            true => ticks,
            false => ticks.saturating_sub(age),
        };
        if has_notice {
            (lease.fenced, lease.debt) = (false, 0);
        }
        lease.held = lease.held.max(left);
        if has_notice
            && let Some(engine) = next.engine_of(node)
            && next.engines[engine].epoch < promised
        {
            next.end(engine);
        }
        Some(next)
    }

    pub(crate) fn tick(&self, state: &State) -> Option<State> {
        let mut next = state.clone();
        let kept = self.bounds.breaks(Mutant::LeaseFromReceipt);
        let ticks = self.bounds.lease_ticks;
        for replica in &mut next.replicas {
            replica.owes_all = replica.owes_all.saturating_sub(1);
            for lease in &mut replica.leases {
                for left in [&mut lease.held, &mut lease.granted, &mut lease.debt] {
                    *left = left.saturating_sub(1);
                }
                // An expired grant is dropped, unless it carries a fencing notice.
                let aged = lease.grant.map(|(age, has_notice)| ((age + 1).min(ticks), has_notice));
                lease.grant = aged.filter(|(age, has_notice)| *age < ticks || *has_notice || kept);
            }
        }
        for engine in &mut next.engines {
            engine.wait = engine.wait.saturating_sub(1);
        }
        Some(next)
    }

    /// Reads at the commit LSN from a replica that holds every committed record. The engine needs
    /// leases from a commit quorum.
    pub(crate) fn read(&self, state: &State, at: usize, r: usize) -> Option<State> {
        let (engine, replica) = (&state.engines[at], &state.replicas[r]);
        let leased =
            state.is_leased(at) || self.is_last(at) || self.bounds.breaks(Mutant::ReadWithoutLease);
        let view = &replica.views[at];
        if !self.serves(engine)
            || !leased
            || view.link != Link::Streaming
            || view.matched < engine.commit
            || replica.promised != engine.epoch
            || replica.is_suspect()
        {
            return None;
        }
        let as_of = match self.bounds.breaks(Mutant::UncommittedRead) {
            true => replica.log.len(),
            false => engine.commit,
        };
        let newest = replica.log.newest_write(as_of);
        let is_committed = newest == 0 || replica.log.at(newest) == state.committed.at(newest);
        let mut next = state.clone();
        if newest < state.seen || !is_committed {
            next.broken = Some(Invariant::I6);
        }
        next.seen = next.seen.max(newest);
        Some(next)
    }

    /// A restarted replica has forgotten its grants. It assumes that every node holds a full lease,
    /// and notifies all of them of its promise.
    pub(crate) fn forget_leases(&self, replica: &mut Replica) {
        let unfloored = replica.is_suspect() && !self.bounds.breaks(Mutant::SuspectNotFloored);
        let owes =
            (replica.promised > 0 || unfloored) && !self.bounds.breaks(Mutant::LeaseForgotten);
        let ticks = if owes { self.bounds.lease_ticks } else { 0 };
        let home = replica.home;
        replica.owes_all = ticks;
        for (node, lease) in replica.leases.iter_mut().enumerate() {
            let granted = if home == Some(node as u8) { 0 } else { ticks };
            *lease = Lease { granted, debt: 0, fenced: false, ..*lease };
        }
        let nobody = replica.promised == 0 && !unfloored || replica.to == PromisedTo::Nobody;
        replica.to = if nobody { PromisedTo::Nobody } else { PromisedTo::Unknown };
        if owes {
            replica.queue_fencing_notices();
        }
    }
}

impl Replica {
    /// Prepares a promise to an engine on `node`, by recording other nodes' remaining leases as
    /// debts that this engine must wait out.
    pub(crate) fn record_lease_debts(&mut self, node: u8) {
        let owes = |other: u8| match self.to {
            PromisedTo::Nobody => false,
            PromisedTo::Unknown => other != node,
            PromisedTo::Node(old) => other == old && old != node,
        };
        let owed: [bool; NODES] =
            std::array::from_fn(|other| owes(other as u8) && self.home != Some(other as u8));
        for (lease, owed) in self.leases.iter_mut().zip(owed) {
            if owed {
                lease.debt = lease.debt.max(lease.granted);
                lease.fenced = true;
            }
        }
        let own = &mut self.leases[node as usize];
        (own.debt, own.fenced) = (0, false);
    }

    /// The number of ticks that an engine on `node` must wait before it serves.
    pub(crate) fn owed_to(&self, node: u8) -> u8 {
        let others = self.leases.iter().enumerate().filter(|(other, _)| *other as u8 != node);
        others.map(|(_, lease)| lease.debt).max().unwrap_or(0).max(self.owes_all)
    }

    /// Queues a fencing notice for every remote node.
    pub(crate) fn queue_fencing_notices(&mut self) {
        for (node, lease) in self.leases.iter_mut().enumerate() {
            lease.fenced = self.home != Some(node as u8);
        }
    }
}

impl State {
    /// Whether the engine holds leases from a commit quorum of members that have promised its
    /// epoch.
    #[must_use]
    pub fn is_leased(&self, at: usize) -> bool {
        let engine = &self.engines[at];
        let node = engine.node;
        let owes = |replica: &Replica| {
            let promised = !matches!(replica.views[at].link, Link::None | Link::Suspect);
            let held = replica.leases[node as usize].held > 0 || replica.home == Some(node);
            promised && held
        };
        majority(&self.replicas, |r| r.views[at].current, owes)
            && (engine.change == Change::None
                || majority(&self.replicas, |r| r.views[at].next, owes))
    }
}
