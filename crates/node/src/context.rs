//! The shared handles that the management API and the peer service use. Controllers must not import
//! this module, and take only the handles that they need.

use crate::controllers::data_dir_monitor::DataDirFault;
use holdfast_cluster::{Cluster, security::Security};
use holdfast_health::HealthContext;
use holdfast_local::{
    Config, added_disks::AddedDisks, disks::DiskInventory, known_disks::KnownDisks,
};
use holdfast_serving::ServingContext;
use holdfast_volumes::scrub::ScrubSchedule;
use std::sync::Arc;

/// Every shared handle of a node. Cloned handles share the same state.
pub(crate) type NodeContext = Arc<NodeHandles>;

/// The fields of a [`NodeContext`].
pub(crate) struct NodeHandles {
    /// The settings with which the node was started.
    pub(crate) config: Config,
    pub(crate) cluster: Cluster,
    pub(crate) security: Arc<Security>,
    pub(crate) serving: Arc<ServingContext>,
    pub(crate) disks: DiskInventory,
    pub(crate) data_dir_fault: DataDirFault,
    pub(crate) added_disks: AddedDisks,
    pub(crate) known_disks: KnownDisks,
    pub(crate) health: Arc<HealthContext>,
    pub(crate) scrubs: ScrubSchedule,
}
