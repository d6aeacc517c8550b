//! Chooses the nodes with which this node renews leases.
//!
//! Storage nodes all do so with each other. A compute node does so only with the nodes of the
//! volumes that it serves, so that idle compute nodes cost the data plane nothing (ADR 0084).

use holdfast_meta::Catalogue;
use holdfast_types::{NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The peers that each local volume needs beyond the storage nodes' mesh.
#[derive(Default)]
pub(super) struct LeasePeers(BTreeMap<VolumeId, BTreeSet<NodeId>>);

impl LeasePeers {
    /// Follows a change of `volume`, and returns whether its peers have changed. A volume that has
    /// left this node keeps its peers while it `is_served`, so that its engine can finish.
    pub(super) fn follow(
        &mut self,
        catalogue: &Catalogue,
        me: NodeId,
        volume: VolumeId,
        is_served: bool,
    ) -> bool {
        let mut nodes: BTreeSet<_> =
            catalogue.volume(volume).iter().flat_map(|it| it.nodes()).collect();
        let is_local = nodes.remove(&me);
        if !is_local && is_served {
            return false;
        }
        nodes.retain(|node| is_local && (catalogue.is_compute(me) || catalogue.is_compute(*node)));
        match nodes.is_empty() {
            true => self.0.remove(&volume).is_some(),
            false => self.0.insert(volume, nodes.clone()) != Some(nodes),
        }
    }

    /// The volumes that have such peers.
    pub(super) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.0.keys().copied()
    }

    /// Lists all peers and their addresses.
    pub(super) fn list(
        &self,
        catalogue: &Catalogue,
        me: NodeId,
        is_compute: bool,
    ) -> Vec<(NodeId, String)> {
        let mut ids: BTreeSet<_> = self.0.values().flatten().copied().collect();
        if !is_compute {
            ids.extend(catalogue.storage_nodes().map(|node| node.id));
        }
        let others = ids.into_iter().filter(|id| *id != me).filter_map(|id| catalogue.node(id));
        let listening = others.filter(|node| !node.peer.is_empty());
        listening.map(|node| (node.id, node.peer.clone())).collect()
    }
}
