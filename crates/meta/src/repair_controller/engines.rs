//! Plans engine moves, during which clients stay connected.
//!
//! An engine on a draining node hands over by itself once it has a target. An engine on an
//! unresponsive node cannot. If other nodes relay its volume, and thus have waiting clients, the
//! volume fails over to a new engine. That engine fences the old one as usual, in case it is still
//! running.

use super::StripePlanner;
use crate::{Command, ReplicaMember, SchedulingState, StripeRef};
use holdfast_types::NodeId;

impl StripePlanner<'_> {
    /// The next command for an engine that has to move.
    pub(super) fn plan_engine_move(&self) -> Option<Command> {
        let whole = self.stripe.volume;
        let (volume, epoch) = (whole.id, whole.epoch);
        let Some(at) = whole.attached.map(|it| it.node) else { return self.move_maintenance() };
        let silent_ms = self.observed.silent_ms.get(&at).copied();
        let is_silent = silent_ms.is_some_and(|ms| ms >= self.rules.take_over_after_ms);
        let is_stuck = self.observed.stuck_engines.contains(&volume);
        let is_lost = (is_silent || is_stuck) && whole.has_remote_clients();
        let is_drained = self.catalogue.scheduling_state(at) == SchedulingState::Draining
            && self.observed.served.contains_key(&self.stripe.id);
        let is_allowed = |node| self.works(node) && (is_lost || self.is_fit(node));
        let target = self.catalogue.moves_to(volume).filter(|to| is_allowed(*to));
        match target {
            Some(to) if is_lost => Some(Command::HandOver { volume, epoch, to }),
            // A move is already in progress.
            Some(_) => None,
            None if is_lost || is_drained => {
                let choose = |accepts: &dyn Fn(NodeId) -> bool| {
                    self.catalogue.next_engine_node(whole, |it| self.can_take(it) && accepts(it))
                };
                let to = choose(&|node| self.is_fit(node)).or_else(|| choose(&is_allowed))?;
                Some(Command::MoveEngine { volume, to })
            }
            None => None,
        }
    }

    /// Moves a maintenance engine off a node that cannot host it. It may well be running there, but would
    /// not learn of further work. A transfer may never end, so it also leaves a draining or unfit node.
    fn move_maintenance(&self) -> Option<Command> {
        let volume = self.stripe.volume;
        let at = volume.maintenance_node?;
        let is_unwanted =
            !self.is_fit(at) || self.catalogue.scheduling_state(at) == SchedulingState::Draining;
        if self.observed.can_host(volume.id, at) && !(is_unwanted && volume.has_transfer()) {
            return None;
        }
        let present = volume.voters().filter(|copy| !self.observed.is_missing(copy));
        let node = present.map(|copy| copy.node).find(|it| self.works(*it) && self.is_fit(*it))?;
        Some(self.maintain_on(Some(node)))
    }

    /// Whether another stripe of the volume no longer needs its maintenance engine.
    pub(super) fn is_repaired(&self, stripe: StripeRef<'_>) -> bool {
        let (set, in_sync) = (&stripe.set, self.observed.served.get(&stripe.id));
        let stays = |copy: &ReplicaMember| {
            !self.is_leaving(copy) && in_sync.is_some_and(|it| it.contains(&copy.replica))
        };
        set.learners.is_empty()
            && set.members.len() == self.wanted()
            && set.members.iter().all(stays)
    }

    pub(super) fn is_fit(&self, node: NodeId) -> bool {
        !self.observed.unfit_nodes.contains(&node)
    }

    /// Whether an engine on `node` could serve the volume.
    fn works(&self, node: NodeId) -> bool {
        let mut disks = self.catalogue.parts().filter(|disk| disk.drive.node == node);
        self.catalogue.scheduling_state(node) != SchedulingState::Draining
            && self.observed.can_host(self.stripe.volume.id, node)
            && match self.catalogue.is_compute(node) {
                true => !self.observed.silent_ms.contains_key(&node),
                false => disks.any(|disk| self.observed.disks.contains_key(&disk.id)),
            }
    }

    /// Whether the engine can move to `node`, which must relay the volume or have a reachable
    /// voter.
    fn can_take(&self, node: NodeId) -> bool {
        let relays = self.catalogue.relays(self.stripe.volume.id).any(|relay| relay == node);
        self.works(node) && (relays || self.present().any(|copy| copy.node == node))
    }
}
