//! Labels of nodes, by which pods and volumes find each other.

use crate::proto::{Topology, TopologyRequirement};

/// Says which node a new volume is wanted on.
const NODE: &str = "csi.holdfast.internal/node";
/// Every node has it, so that pods keep off machines without one.
const SERVES: &str = "csi.holdfast.internal/serves";

/// Where any volume can be used.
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
