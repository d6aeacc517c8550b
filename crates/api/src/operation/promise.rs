//! How soon an operation answers, and which faults may make it fail.

use super::Route;
use std::time::Duration;

/// A part of a cluster that an operation may need, besides the process of the node that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// A quorum of the metadata group, and the metadata store of the node that is asked.
    Metadata,
    /// The node that runs the volume's engine, if the volume is attached.
    Engine,
    /// The other nodes that use or relay the volume, of which one must take its engine over.
    Successor,
    /// The metadata stores of the nodes that relay the volume.
    Relays,
    /// Enough of the volume's replicas to commit a write.
    Quorum,
    /// One replica of the volume that can be read.
    Replica,
    /// The nodes of all of the volume's replicas.
    AllReplicas,
    /// Enough nodes with working disks and free space for the replicas or the space that the
    /// request adds.
    Space,
    /// The node that the request names.
    Node,
    /// The disk that the request names, and its node.
    Disk,
    /// Every node of the cluster.
    AllNodes,
    /// The wrapping key, if the volume is encrypted.
    Key,
    /// The backup target, and the wrapping key of its credentials.
    Target,
}

/// An operation succeeds within its deadline while its dependencies are healthy. Otherwise it ends
/// within its deadline, and its error names the fault. `docs/development/lasting-faults.md`
/// describes the test of this.
#[derive(Clone, Copy, Debug)]
pub struct Promise {
    /// The time until the answer, apart from work that grows with the stored or logged data.
    pub deadline: Duration,
    /// The parts whose faults may make the operation fail.
    pub dependencies: &'static [Dependency],
}

impl Promise {
    /// Fails to compile if the client would give up before the deadline.
    pub(crate) const fn new(
        route: Route,
        deadline_s: u64,
        dependencies: &'static [Dependency],
    ) -> Self {
        assert!(deadline_s <= route.timeout.as_secs(), "the deadline exceeds the client's timeout");
        Self { deadline: Duration::from_secs(deadline_s), dependencies }
    }
}
