//! Names iSCSI targets, and lists the portals through which initiators reach them.
//!
//! Target names and portal group tags derive from the catalogue, so they are the same on all nodes
//! and across restarts. Each node reports its own portal address. The last reported address stays
//! in use until the node reports another, even while the node is unreachable.

use futures_util::future::join_all;
use holdfast_cluster::{
    Cluster, NodeStates,
    peer::{PortalAddresses, StateRequest, Topic},
};
use holdfast_frontend::{
    iscsi::{Portal, Target},
    scsi::Path,
};
use holdfast_meta::{Catalogue, Volume};
use holdfast_types::{NodeId, VolumeId};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// The naming authority of all targets (RFC 7143, §4.2.7.5), a domain that nobody can own. The
/// cluster id that follows it makes the names unique.
const AUTHORITY: &str = "iqn.2025-12.internal.holdfast";
/// The number of hex digits of the cluster id in a target name.
const CLUSTER_DIGITS: usize = 12;
/// How long a node's portal address is used without asking again.
const CACHE_TTL: Duration = Duration::from_secs(2);
/// The timeout for fetching portal addresses. It is short because an initiator's login is waiting.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// This node's iSCSI portal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalPortal {
    /// The portal's `HOST:PORT`, or empty if iSCSI is disabled.
    pub address: String,
    /// The port, if the node listens on a wildcard address and has no advertised one. Each
    /// initiator is then given the address that it connected to.
    pub wildcard_port: Option<u16>,
}

/// Where nodes listen for initiators.
#[derive(Debug, Default)]
pub struct Portals {
    pub own: LocalPortal,
    pub own_nvme: LocalPortal,
    others: Mutex<BTreeMap<NodeId, CachedPortal>>,
}

#[derive(Clone, Debug)]
struct CachedPortal {
    addresses: PortalAddresses,
    at: Instant,
}

impl Portals {
    pub fn new(own: LocalPortal, own_nvme: LocalPortal) -> Self {
        Self { own, own_nvme, others: Mutex::default() }
    }

    /// Remembers the addresses that the other nodes have reported in `states`.
    pub fn record(&self, me: NodeId, states: &NodeStates) {
        for (node, state) in states.known.iter().filter(|it| *it.0 != me && it.1.portals.is_some())
        {
            self.record_answer(*node, state.portals.clone());
        }
    }

    /// Fetches the portal addresses of the nodes that have no fresh cache entry.
    pub(crate) async fn refresh(&self, cluster: &Cluster) {
        let is_fresh =
            |node| self.others.lock().get(&node).is_some_and(|it| it.at.elapsed() <= CACHE_TTL);
        let mut nodes = cluster.node_ids();
        nodes.retain(|node| *node != cluster.me.id && !is_fresh(*node));
        let request = &StateRequest::of([Topic::Portals]);
        let ask = |node| async move {
            let state = cluster.state(node, request, QUERY_TIMEOUT).await;
            self.record_answer(node, state.ok().and_then(|it| it.portals));
        };
        join_all(nodes.into_iter().map(ask)).await;
    }

    /// Without an answer the last addresses stay, and the next query is delayed all the same.
    fn record_answer(&self, node: NodeId, answer: Option<PortalAddresses>) {
        let mut others = self.others.lock();
        let addresses = answer.or_else(|| Some(others.get(&node)?.addresses.clone()));
        let cached = CachedPortal { addresses: addresses.unwrap_or_default(), at: Instant::now() };
        others.insert(node, cached);
    }

    /// Whether any node is known to listen for NVMe hosts.
    pub fn has_nvme(&self) -> bool {
        !self.own_nvme.address.is_empty()
            || self.others.lock().values().any(|it| !it.addresses.nvme.is_empty())
    }

    /// Returns the host and port on which a node serves NVMe, if they are known.
    pub(crate) fn nvme_address(&self, me: NodeId, node: NodeId) -> Option<(String, u16)> {
        let others = self.others.lock();
        let address =
            if node == me { &self.own_nvme.address } else { &others.get(&node)?.addresses.nvme };
        let (host, port) = address.rsplit_once(':')?;
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    }

    /// Returns a node's portal address, if it has one and it is known.
    pub fn address(&self, me: NodeId, node: NodeId) -> Option<String> {
        let address = if node == me {
            self.own.address.clone()
        } else {
            self.others.lock().get(&node)?.addresses.iscsi.clone()
        };
        (!address.is_empty()).then_some(address)
    }
}

/// The nodes that `me` announces for a volume, the engine's first. Readers and writable nodes never announce each
/// other, because a multipath writer would fail over to a write-protected path.
pub(crate) fn serving(volume: &Volume, me: NodeId) -> Vec<NodeId> {
    let is_reader = |node: &NodeId| volume.readers.contains(node);
    volume.serving_nodes().filter(|node| is_reader(node) == is_reader(&me)).collect()
}

/// The paths to a volume that are reported to initiators. The engine's node has the optimised path.
pub(crate) fn paths(catalogue: &Catalogue, volume: VolumeId, me: NodeId) -> Vec<Path> {
    let Some(volume) = catalogue.volume(volume) else { return Vec::new() };
    let engine = volume.attached.map(|attached| attached.node);
    let path =
        |node| Path { port: portal_group_tag(catalogue, node), optimized: Some(node) == engine };
    serving(volume, me).into_iter().map(path).collect()
}

/// The iSCSI name of a volume. The export of a snapshot ends in `VOLUME:SNAPSHOT`, because iSCSI names
/// cannot contain `@`.
pub(crate) fn target_name(catalogue: &Catalogue, volume: &Volume) -> String {
    let cluster = catalogue.cluster().unwrap_or_default().to_string().replace('-', "");
    format!("{AUTHORITY}:{}:{}", &cluster[..CLUSTER_DIGITS], volume.name.as_str().replace('@', ":"))
}

/// Describes a volume as an iSCSI target, with its portals.
pub fn target(portals: &Portals, me: NodeId, catalogue: &Catalogue, volume: &Volume) -> Target {
    let portals = serving(volume, me).into_iter().filter_map(|node| {
        let address = portals.address(me, node)?;
        Some(Portal { address, group: portal_group_tag(catalogue, node) })
    });
    Target { name: target_name(catalogue, volume), portals: portals.collect() }
}

/// Returns a node's portal group tag, which is also its SCSI port identifier. Tags are nonzero and
/// unique in the cluster. They derive from node ids, so that they normally survive the addition and
/// removal of other nodes.
pub(crate) fn portal_group_tag(catalogue: &Catalogue, node: NodeId) -> u16 {
    node_number(catalogue, node, u16::MAX)
}

/// Derives a number from 1 to `max` from a node's id. It is unique among up to `max` active nodes.
pub(crate) fn node_number(catalogue: &Catalogue, node: NodeId, max: u16) -> u16 {
    let mut taken = BTreeSet::new();
    // On a collision, a storage node keeps the number, and otherwise the node with the lower id.
    let known: BTreeSet<_> = catalogue.active_nodes().map(|it| (it.is_compute, it.id)).collect();
    for id in known.range(..(catalogue.is_compute(node), node)).map(|(_, id)| *id).chain([node]) {
        let [high, low, ..] = id.to_bytes();
        let mut number = u16::from_be_bytes([high, low]).saturating_sub(1) % max + 1;
        while taken.len() < max.into() && !taken.insert(number) {
            number = number % max + 1;
        }
        if id == node {
            return number;
        }
    }
    unreachable!("the loop always reaches the requested node")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_meta::{Command, LifecyclePhase, NodeSpec, ReplicaSet};
    use holdfast_types::{ClusterId, Epoch, Generation, HistoryId, VolumeId};

    fn node(high: u128, low: u128) -> NodeId {
        NodeId::from_u128(high << 112 | low)
    }

    fn put(catalogue: &mut Catalogue, id: NodeId) {
        let text = String::new;
        let (name, peer) = (format!("n{id}"), id.to_string());
        let node = NodeSpec { id, name, zone: text(), peer, api: text(), nbd: text() };
        catalogue.apply(&Command::PutNode(node)).unwrap();
    }

    #[test]
    fn portal_group_tags_are_unique_and_derive_from_node_ids() {
        let mut catalogue = Catalogue::default();
        let nodes = [node(0, 1), node(7, 1), node(7, 2), node(8, 1), node(u16::MAX.into(), 1)];
        nodes.into_iter().for_each(|id| put(&mut catalogue, id));
        let numbers = nodes.map(|id| portal_group_tag(&catalogue, id));
        assert_eq!(numbers, [1, 7, 8, 9, u16::MAX]);
        assert_eq!(
            portal_group_tag(&Catalogue::default(), node(8, 1)),
            8,
            "an unregistered node has a tag too"
        );
    }

    #[test]
    fn names_come_from_cluster_and_volume() {
        let mut catalogue = Catalogue::default();
        let cluster = ClusterId::from_u128(0x0123_4567_89ab_cdef << 64);
        catalogue.apply(&Command::InitCluster { cluster }).unwrap();
        let volume = holdfast_meta::VolumeSummary {
            id: VolumeId::from_u128(1).first_stripe(),
            name: "db".parse().unwrap(),
            size_bytes: 4096,
            logical_block_bytes: 512,
            history: HistoryId::from_u128(2),
            epoch: Epoch::ZERO,
            attached: None,
            set: ReplicaSet {
                generation: Generation::new(1),
                members: Vec::new(),
                learners: Vec::new(),
            },
            replicas: 1,
            min_replicas: 1,
            phase: LifecyclePhase::Active,
        };
        let name = target_name(&catalogue, &volume.into());
        assert_eq!(name, "iqn.2025-12.internal.holdfast:0123456789ab:db");
    }
}
