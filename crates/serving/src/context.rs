//! The handles with which a node serves volumes to its clients.

use crate::{
    attach_failures::AttachFailures, clients::ClientRegistry,
    connection_limiter::ConnectionLimiter, exports::ExportList,
    partition_check::SectorSizeMismatches, portals::Portals,
};
use holdfast_cluster::{Cluster, security::Security};
use holdfast_protect::backups::Backups;
use std::sync::Arc;

/// The state that attachments, admission control and the frontends share.
pub struct ServingContext {
    pub cluster: Cluster,
    pub security: Arc<Security>,
    pub backups: Backups,
    pub portals: Arc<Portals>,
    /// Incoming relays count towards this limit too.
    pub connections: ConnectionLimiter,
    pub exports: ExportList,
    pub clients: ClientRegistry,
    pub failures: AttachFailures,
    pub sector_mismatches: SectorSizeMismatches,
}
