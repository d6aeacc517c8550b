//! Finds the engines that keep clients waiting because their node is sick, although it responds.
//!
//! A slow start alone causes no failover, because a new engine would only repeat it.

use super::finding::Answers;
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::NodeId;

impl Answers {
    /// Whether a relayed volume waits for its engine to start, or to enforce a reservation.
    pub(super) fn awaits_engine(&self, catalogue: &Catalogue, volume: &Volume) -> bool {
        let id = volume.id;
        let report = volume.attached.and_then(|it| self.reports.get(&it.node));
        let Some(report) = report.filter(|_| id.is_whole()) else { return false };
        let is_ready = report.engine(id).is_some_and(|it| it.serving)
            && catalogue.enforces(id, catalogue.reservations(id).fence);
        !is_ready && catalogue.relays(id).next().is_some()
    }

    /// Returns the nodes that cannot run the volume's engine, if its own node is among them and
    /// another node can.
    pub(super) fn unfit_nodes(
        &self,
        catalogue: &Catalogue,
        volume: &Volume,
    ) -> Option<Vec<NodeId>> {
        let (fit, unfit): (Vec<NodeId>, Vec<NodeId>) =
            self.vitals.keys().copied().partition(|node| self.is_fit(catalogue, volume, *node));
        (unfit.contains(&volume.attached?.node) && !fit.is_empty()).then_some(unfit)
    }

    /// Whether `node` applies metadata changes, and reaches a majority of each stripe's voters.
    fn is_fit(&self, catalogue: &Catalogue, volume: &Volume, node: NodeId) -> bool {
        let Some(vitals) = self.vitals.get(&node) else { return false };
        let reaches = |peer: NodeId| {
            self.reports.contains_key(&peer)
                && !self.broken_paths.contains(&(node, peer))
                && vitals.unreachable.iter().all(|it| it.0 != peer)
        };
        let has_quorum = |stripe: &Volume| {
            let voters = &stripe.set.members;
            2 * voters.iter().filter(|it| reaches(it.node)).count() > voters.len()
        };
        !vitals.is_store_hung() && catalogue.stripes(volume.id).all(has_quorum)
    }
}
