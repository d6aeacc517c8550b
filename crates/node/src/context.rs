//! The shared handles that the management API and the peer service use. Controllers must not import
//! this module, and take only the handles that they need.

use crate::controllers::data_dir_monitor::DataDirFault;
use holdfast_cluster::{Cluster, security::Security};
use holdfast_health::HealthContext;
use holdfast_local::{
    PlacementConfig, StoreConfig, added_disks::AddedDisks, disks::DiskInventory,
    known_disks::KnownDisks,
};
use holdfast_protect::backups::Backups;
use holdfast_serving::{
    attach_failures::AttachFailures, clients::ClientRegistry, exports::ExportList,
    partition_check::SectorSizeMismatches, portals::Portals,
};
use holdfast_volumes::scrub::ScrubSchedule;
use std::{path::PathBuf, sync::Arc};

/// Every shared handle of a node. Cloned handles share the same state.
pub(crate) type NodeContext = Arc<NodeHandles>;

/// The fields of a [`NodeContext`].
pub(crate) struct NodeHandles {
    pub(crate) cluster: Cluster,
    pub(crate) security: Arc<Security>,
    pub(crate) backups: Backups,
    pub(crate) exports: ExportList,
    pub(crate) portals: Arc<Portals>,
    pub(crate) clients: ClientRegistry,
    pub(crate) sector_mismatches: SectorSizeMismatches,
    pub(crate) attachments: AttachFailures,
    pub(crate) disks: DiskInventory,
    pub(crate) data_dir: PathBuf,
    pub(crate) data_dir_fault: DataDirFault,
    /// The layout of disks that are added.
    pub(crate) store: StoreConfig,
    pub(crate) added_disks: AddedDisks,
    pub(crate) known_disks: KnownDisks,
    pub(crate) health: Arc<HealthContext>,
    pub(crate) scrubs: ScrubSchedule,
    /// The tags of this node and its disks.
    pub(crate) placement: PlacementConfig,
}
