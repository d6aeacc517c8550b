//! Finds the engines that keep clients waiting because their node is sick, although it responds.
//!
//! A slow start alone causes no failover, because a new engine would only repeat it.

use super::finding::Answers;
use holdfast_meta::{
    Catalogue, SchedulingState, StripeRef, Volume, repair_controller::ObservedState,
};
use holdfast_types::NodeId;

/// The volumes whose engines the planner considers, which it does with their first stripes.
pub(super) fn volumes_of<'a>(stripes: &[StripeRef<'a>]) -> impl Iterator<Item = &'a Volume> {
    stripes.iter().filter(|it| it.id.is_first()).map(|it| it.volume)
}

impl Answers {
    /// Whether the planner may have to choose a node for the volume's engine.
    pub(super) fn may_move_engine(&self, catalogue: &Catalogue, volume: &Volume) -> bool {
        let must_leave = volume.attached.is_some_and(|it| {
            !self.reports.contains_key(&it.node)
                || catalogue.scheduling_state(it.node) == SchedulingState::Draining
        });
        must_leave
            || catalogue.maintenance_attachment(volume.id).is_some()
            || self.awaits_engine(catalogue, volume)
    }

    /// Keeps the planner from sending engines and new replicas behind broken paths, or to a node that
    /// would not learn of them.
    pub(super) fn avoid_unfit_nodes(
        &self,
        catalogue: &Catalogue,
        stripes: &[StripeRef<'_>],
        observed: &mut ObservedState,
    ) {
        let paths = &self.broken_paths;
        let hung_stores = self.vitals.iter().filter(|it| it.1.is_store_hung());
        let hung_stores: Vec<NodeId> = hung_stores.map(|it| *it.0).collect();
        if paths.0.is_empty() && hung_stores.is_empty() {
            return;
        }
        for node in &hung_stores {
            observed.keyless.extend(stripes.iter().map(|stripe| (stripe.volume.id, *node)));
        }
        let is_up = |node: NodeId| self.reports.contains_key(&node);
        for volume in volumes_of(stripes) {
            let is_cut_off = |node: NodeId| paths.cut_off(catalogue, (volume.id, node), is_up);
            let other = catalogue.next_engine_node(volume, |node| is_up(node) && !is_cut_off(node));
            // A volume without an engine has nothing to lose on the only nodes that are left.
            if volume.attached.is_none()
                || other.is_some()
                || observed.served.contains_key(&volume.id.first_stripe())
            {
                let unfit = self.reports.keys().filter(|node| is_cut_off(**node));
                observed.keyless.extend(unfit.map(|node| (volume.id, *node)));
            }
        }
        // One broken link does not show which of its ends is sick.
        let mut sick = paths.suspects();
        sick.retain(|node| paths.lost_peers(*node) > 1);
        sick.extend(hung_stores);
        let drives = catalogue.drives().filter(|drive| sick.contains(&drive.node));
        observed.avoided_drives.extend(drives.map(|drive| drive.id));
    }

    /// Whether a relayed volume waits for its engine to start, or to enforce a reservation.
    pub(super) fn awaits_engine(&self, catalogue: &Catalogue, volume: &Volume) -> bool {
        let id = volume.id;
        let report = volume.attached.and_then(|it| self.reports.get(&it.node));
        let Some(report) = report else { return false };
        let is_ready =
            volume.stripes().all(|stripe| report.engine(stripe.id).is_some_and(|it| it.serving))
                && catalogue.enforces(id, catalogue.reservations(id).fence);
        !is_ready && volume.has_remote_clients()
    }

    /// Returns the nodes that cannot run the volume's engine, if its own node is among them and
    /// another node can.
    pub(super) fn unfit_nodes(&self, volume: &Volume) -> Option<Vec<NodeId>> {
        let (fit, unfit): (Vec<NodeId>, Vec<NodeId>) =
            self.vitals.keys().copied().partition(|node| self.is_fit(volume, *node));
        (unfit.contains(&volume.attached?.node) && !fit.is_empty()).then_some(unfit)
    }

    /// Whether `node` applies metadata changes, and reaches a majority of each stripe's voters.
    fn is_fit(&self, volume: &Volume, node: NodeId) -> bool {
        let Some(vitals) = self.vitals.get(&node) else { return false };
        let reaches = |peer: NodeId| {
            self.reports.contains_key(&peer)
                && !self.broken_paths.0.contains(&(node, peer))
                && vitals.unreachable.iter().all(|it| it.0 != peer)
        };
        let has_quorum = |stripe: StripeRef<'_>| {
            let voters = &stripe.set.members;
            2 * voters.iter().filter(|it| reaches(it.node)).count() > voters.len()
        };
        !vitals.is_store_hung() && volume.stripes().all(has_quorum)
    }
}
