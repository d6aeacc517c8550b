//! The topology labels with which the orchestrator places pods and volumes.

use crate::proto::{Topology, TopologyRequirement};

/// The label that holds a node's name, and selects the preferred node of a new volume.
const NODE: &str = "csi.holdfast.internal/node";
/// Every Holdfast node has this label, which keeps pods off machines that run none.
const SERVES: &str = "csi.holdfast.internal/serves";

/// Returns the topology that matches every node.
pub(crate) fn everywhere() -> Topology {
    Topology { segments: [(SERVES.to_owned(), "true".to_owned())].into() }
}

pub(crate) fn of_node(name: &str) -> Topology {
    let mut here = everywhere();
    here.segments.insert(NODE.to_owned(), name.to_owned());
    here
}

/// The node of a new volume's first pod.
pub(crate) fn preferred(wanted: &TopologyRequirement) -> Option<String> {
    let mut all = wanted.preferred.iter().chain(&wanted.requisite);
    all.find_map(node).cloned()
}

/// The node that a topology names, if it names one.
pub(crate) fn node(topology: &Topology) -> Option<&String> {
    topology.segments.get(NODE)
}
