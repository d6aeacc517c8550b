//! Finds the nodes that failing paths make unfit for an engine or a new replica (ADR 0107).

use super::Cluster;
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use std::collections::BTreeSet;

/// The paths with a lasting fault, each from one node to another.
#[derive(Default)]
pub(crate) struct BrokenPaths(pub(crate) BTreeSet<(NodeId, NodeId)>);

impl BrokenPaths {
    /// Whether these paths keep `node` from a majority of a stripe's voters, of which only those
    /// count for which `is_up` holds.
    pub(crate) fn cut_off(
        &self,
        catalogue: &Catalogue,
        (volume, node): (VolumeId, NodeId),
        is_up: impl Fn(NodeId) -> bool,
    ) -> bool {
        catalogue.volume(volume).into_iter().flat_map(Volume::stripes).any(|stripe| {
            let up = || stripe.set.members.iter().filter(|it| is_up(it.node));
            let reached = up().filter(|it| !self.0.contains(&(node, it.node))).count();
            reached < up().count() && 2 * reached <= stripe.set.members.len()
        })
    }

    /// The number of nodes that `node` has no working link with.
    pub(crate) fn lost_peers(&self, node: NodeId) -> usize {
        let both_ways = self.0.iter().flat_map(|&(from, to)| [(from, to), (to, from)]);
        both_ways.filter(|it| it.0 == node).collect::<BTreeSet<_>>().len()
    }

    /// The end of each path that has lost more peers. All other nodes reach each other.
    pub(crate) fn suspects(&self) -> BTreeSet<NodeId> {
        let rank = |node: NodeId| (self.lost_peers(node), node);
        self.0.iter().map(|&(from, to)| rank(from).max(rank(to)).1).collect()
    }
}

impl Cluster {
    /// Fetches the broken paths that begin at `nodes` or at this node.
    pub(crate) async fn broken_paths(&self, nodes: Vec<NodeId>) -> BrokenPaths {
        let mut broken = BTreeSet::new();
        for (from, faults) in self.path_faults(nodes).await {
            broken.extend(faults.iter().filter(|it| it.is_lasting).map(|it| (from, it.to)));
        }
        BrokenPaths(broken)
    }

    /// Whether a move to `to` would cost the volume's engine its paths to a quorum.
    pub(crate) async fn move_loses_quorum(&self, volume: VolumeId, to: NodeId) -> bool {
        let catalogue = self.catalogue();
        let Some(at) = catalogue.volume(volume).and_then(|it| it.attached) else { return false };
        let is_cut_off =
            |paths: BrokenPaths, node: NodeId| paths.cut_off(&catalogue, (volume, node), |_| true);
        is_cut_off(self.broken_paths(vec![to]).await, to)
            && !is_cut_off(self.broken_paths(vec![at.node]).await, at.node)
    }
}
