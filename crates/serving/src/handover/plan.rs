//! Decides where engines go, and where they have come from. This module performs no I/O.

use super::{Departure, HandoverError};
use holdfast_cluster::BrokenPaths;
use holdfast_meta::{Catalogue, ProposeError, SchedulingState, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

pub(crate) fn is_attached_to(catalogue: &Catalogue, volume: VolumeId, node: NodeId) -> bool {
    catalogue.volume(volume).and_then(|it| it.attached).is_some_and(|it| it.node == node)
}

/// The nodes on which the previous engine of a volume may still run.
pub(super) fn former_hosts(
    catalogue: &Catalogue,
    volume: VolumeId,
    me: NodeId,
) -> BTreeSet<NodeId> {
    // The previous engine of a restricted node leaves no relay behind.
    let restricted = catalogue.volume(volume).filter(|it| !it.restricted_users.is_empty());
    let holders = restricted.into_iter().flat_map(Volume::copies).map(|copy| copy.node);
    catalogue.relays(volume).chain(holders.filter(|node| *node != me)).collect()
}

/// The volumes whose engines on this node have clients on other nodes.
pub(super) fn leaving(catalogue: &Catalogue, me: NodeId) -> Vec<&Volume> {
    let is_here = |volume: &&Volume| volume.attached.is_some_and(|attached| attached.node == me);
    catalogue.volumes_on(me).filter(is_here).filter(|it| it.has_remote_clients()).collect()
}

/// What a stopping node knows about the others.
#[derive(Default)]
pub(super) struct Exits {
    /// The nodes that are alive, and those of them that apply metadata changes.
    pub(super) peers: Vec<NodeId>,
    pub(super) current: BTreeSet<NodeId>,
    pub(super) unfit: BTreeSet<NodeId>,
    pub(super) paths: BrokenPaths,
    pub(super) keyless: BTreeSet<(VolumeId, NodeId)>,
}

impl Exits {
    /// The nodes that might take each engine, and so must be asked for its key.
    pub(super) fn candidates(
        &self,
        catalogue: &Catalogue,
        leaving: &[&Volume],
    ) -> BTreeSet<(VolumeId, NodeId)> {
        let all = leaving.iter().flat_map(|volume| {
            let nodes = volume.copies().map(|copy| copy.node).chain(catalogue.relays(volume.id));
            nodes.map(|node| (volume.id, node))
        });
        all.filter(|(_, node)| self.current.contains(node)).collect()
    }

    /// A node that is unfit or draining gets an engine only if no other one can.
    pub(super) fn destination(&self, catalogue: &Catalogue, volume: &Volume) -> Option<NodeId> {
        // This node's replica is about to stop, so the new engine needs a quorum among the peers.
        let can_serve = |node| {
            self.current.contains(&node)
                && !self.keyless.contains(&(volume.id, node))
                && !self.paths.cut_off(catalogue, (volume.id, node), |it| self.peers.contains(&it))
        };
        let stays = |node| {
            !self.unfit.contains(&node)
                && catalogue.scheduling_state(node) != SchedulingState::Draining
        };
        let best = catalogue.next_engine_node(volume, |node| can_serve(node) && stays(node));
        best.or_else(|| catalogue.next_engine_node(volume, can_serve))
    }
}

/// Judges a proposal by its `error`, and by where the volume was attached before and after it.
pub(super) fn departure(
    was_here: bool,
    error: Option<HandoverError>,
    is_here: bool,
) -> Result<Departure, HandoverError> {
    match error {
        // The proposal may still commit, but clients do not wait for it. If it commits, this engine
        // stops as it does whenever the catalogue names another node.
        Some(reason) if is_here => Err(reason),
        Some(HandoverError::Propose(ProposeError::Rejected(_))) => Ok(Departure::Overtaken),
        _ if was_here => Ok(Departure::HandedOver),
        _ => Ok(Departure::Overtaken),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, attached_volume, copy};
    use holdfast_meta::Rejected;

    #[test]
    fn an_engine_goes_to_a_node_that_can_serve_and_preferably_to_a_fit_one() {
        let (catalogue, [second, third]) = (attached_volume(), [2, 3].map(|n| copy(n).node));
        let destination = |change: &dyn Fn(&mut Exits)| {
            let (peers, current) = (vec![second, third], [second, third].into());
            let mut exits = Exits { peers, current, ..Exits::default() };
            change(&mut exits);
            exits.destination(&catalogue, catalogue.volume(VOLUME).unwrap())
        };
        for (sick, other) in [(second, third), (third, second)] {
            assert_eq!(destination(&|it| _ = it.current.remove(&sick)), Some(other));
            assert_eq!(destination(&|it| _ = it.paths.0.insert((sick, other))), Some(other));
            assert_eq!(destination(&|it| _ = it.unfit.insert(sick)), Some(other));
            let no_choice =
                |it: &mut Exits| _ = (it.unfit.insert(sick), it.keyless.insert((VOLUME, other)));
            assert_eq!(destination(&no_choice), Some(sick));
        }
        assert_eq!(destination(&|it| it.current.clear()), None);
    }

    #[test]
    fn a_failover_that_came_first_is_no_handover() {
        let rejected = ProposeError::Rejected(Rejected::NotAttached(None));
        assert_eq!(departure(true, Some(rejected.into()), false).unwrap(), Departure::Overtaken);
        assert_eq!(departure(false, None, false).unwrap(), Departure::Overtaken);
        assert_eq!(departure(true, None, false).unwrap(), Departure::HandedOver);
        assert!(departure(true, Some(HandoverError::CommitTimedOut), true).is_err());
    }
}
