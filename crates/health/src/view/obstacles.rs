//! Asks the planner why a stripe lacks replicas, given the disks that the view has heard from.

use super::ClusterView;
use holdfast_api::types::ReplicaState;
use holdfast_meta::{
    PartRef, ReplicaMember, StripeRef,
    placement::{self, Obstacle},
    planner::Refusal,
    repair_controller::ObservedState,
};

impl ClusterView {
    /// Why the stripe gets no further replica, or no replacement for one that is down.
    pub(super) fn obstacle(&self, stripe: StripeRef<'_>) -> Option<Obstacle> {
        // A node that was not asked is assumed to work.
        let works = |disk: PartRef<'_>| match self.report(disk.drive.node) {
            Some(report) => report.drive(disk.drive.id).is_some_and(|it| it.failure.is_none()),
            None => !self.states.errors.contains_key(&disk.drive.node),
        };
        let is_down = |copy: &ReplicaMember| {
            matches!(
                self.replica_state(stripe, copy),
                ReplicaState::Down | ReplicaState::Unreachable | ReplicaState::AtRisk
            ) || self.catalogue.part(copy.disk).is_some_and(|it| !works(it))
        };
        let takes = |disk: PartRef<'_>| works(disk) && self.states.unfit(disk.drive.node).is_none();
        let measure = || {
            let mut observed = ObservedState::default();
            for (drive, space) in &self.spaces {
                observed.spaces.extend(drive.parts().map(|part| (part, space.space())));
            }
            for copy in stripe.set.all() {
                let held =
                    self.spaces.get(&copy.disk.drive()).into_iter().flat_map(|it| &it.replicas);
                observed.held_bytes.extend(held.filter(|it| it.0 == copy.replica).copied());
            }
            (observed, self.fill_limits)
        };
        placement::observed_obstacle(&self.catalogue, stripe, &is_down, &takes, measure)
    }

    /// Like [`Self::obstacle`], unless it ends when an unavailable disk returns.
    pub(super) fn lasting_obstacle(&self, stripe: StripeRef<'_>) -> Option<Obstacle> {
        let found = self.obstacle(stripe)?;
        match found.nearest() {
            Some(Refusal::Unavailable) => placement::obstacle(&self.catalogue, stripe),
            _ => Some(found),
        }
    }
}
