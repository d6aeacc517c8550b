//! Compares a node's engines and replicas with the catalogue. Only the differences travel to the
//! node that computes the health summary, so healthy volumes cost no traffic.

use super::Diagnostics;
use crate::{
    cluster::Cluster,
    peer::{Exceptions, NodeReport},
};
use holdfast_engine::runtime::{Census, ShardGone};
use holdfast_meta::Catalogue;
use holdfast_types::{DiskId, NodeId};

impl Diagnostics {
    pub(super) async fn find_exceptions(&self, cluster: &Cluster) -> Result<Exceptions, ShardGone> {
        // The catalogue is read first, so that every replica that it calls ready is in the census.
        let catalogue = cluster.catalogue();
        let census = cluster.shard.each(|shard| async move { shard.census() }).await?;
        let census = census.into_iter().collect();
        let disks = cluster.shard.status_of(Vec::new()).await?.disks;
        let disks = disks.iter().map(|disk| (disk.disk, self.failure(disk).is_some()));
        Ok(compare(&catalogue, cluster.me.id, census, disks.collect()))
    }
}

/// Derives the exceptions of a node with an earlier release from its full, sorted report.
pub(crate) fn from_report(catalogue: &Catalogue, node: NodeId, report: &NodeReport) -> Exceptions {
    let serving = || report.engines.iter().filter(|engine| engine.serving);
    let lagging = serving().flat_map(|engine| &engine.members).filter(|it| it.state != "streaming");
    let census = Census {
        serving: serving().map(|engine| engine.volume).collect(),
        lagging: lagging.map(|member| (member.replica, member.state.clone())).collect(),
        held: report.replicas.iter().map(|held| held.replica).collect(),
        suspect: report.replicas.iter().filter(|it| it.suspect).map(|it| it.replica).collect(),
    };
    let disks = report.disks.iter().map(|disk| (disk.disk, disk.failure.is_some()));
    compare(catalogue, node, census, disks.collect())
}

fn compare(
    catalogue: &Catalogue,
    node: NodeId,
    census: Census,
    disks: Vec<(DiskId, bool)>,
) -> Exceptions {
    let Census { serving, lagging, held, suspect } = census;
    let mut found = Exceptions { disks, lagging, suspect, ..Exceptions::default() };
    for volume in catalogue.volumes_on(node) {
        for replica in volume.set.all() {
            if replica.node == node && held.binary_search(&replica.replica).is_err() {
                found.absent.push(replica.replica);
            }
        }
        let is_attached = volume.attached.is_some_and(|attached| attached.node == node);
        if is_attached && serving.binary_search(&volume.id).is_err() {
            found.not_serving.push(volume.id);
        }
    }
    found
}
