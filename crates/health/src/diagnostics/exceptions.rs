//! Compares a node's engines and replicas with the catalogue. Only the differences travel to the
//! node that computes the conditions, so healthy volumes cost no traffic.

use super::Diagnostics;
use holdfast_cluster::{
    Cluster, SILENT_MS, SummedStatus,
    peer::{Exceptions, Vitals},
};
use holdfast_engine::runtime::{Census, Shard, ShardGone};
use holdfast_meta::Catalogue;
use holdfast_types::{DiskId, NodeId};
use std::time::Instant;

impl Diagnostics {
    pub(super) async fn find_exceptions(&self, cluster: &Cluster) -> Result<Exceptions, ShardGone> {
        let waits = self.client_waits(cluster).await?;
        // The catalogue is read first, so that every replica that it calls ready is in the census.
        let catalogue = cluster.catalogue();
        let census = cluster.shard.each(|shard| async move { shard.census() }).await?;
        let census = census.into_iter().collect();
        let disks = cluster.shard.status_of(Vec::new()).await?.disks;
        let disks =
            disks.iter().map(|it| (it.disk, self.failure(it.disk.drive(), &it.failure).is_some()));
        let mut found = compare(&catalogue, cluster.me.id, census, disks.collect());
        found.not_serving.extend(waits.longest_ms.into_iter().map(|(stripe, _)| stripe));
        let cut_off = waits.cut_off_users.into_iter();
        found.not_serving.extend(cut_off.map(|(volume, ..)| volume.first_stripe()));
        Ok(found)
    }

    pub async fn vitals(&self, cluster: &Cluster) -> Result<Vitals, ShardGone> {
        let unusable_files = self.unusable_files().await;
        let status = SummedStatus::of(cluster.shard.status_of(Vec::new()).await?);
        let catch_ups = cluster.shard.gather(Shard::catch_ups).await?;
        let busy = status.disks.iter().filter(|disk| {
            (disk.in_flight > 0 || self.disks.is_check_overdue(disk.disk)) && disk.failure.is_none()
        });
        let mut vitals = Vitals {
            seeds: cluster.seeds.iter().cloned().collect(),
            connection_limit: self.connections.exhausted(),
            busy_disks: busy.map(|disk| (disk.disk, disk.work.operations)).collect(),
            rebuild_marks: self.rebuild_marks.lock().sample(&catch_ups, Instant::now()),
            unusable_files,
            orphans: cluster.orphan_names(),
            overdue: holdfast_io::waits::overdue(),
            disk_paces: self.disk_paces(),
            duplicate_nodes: cluster.restricted_processes.duplicates(),
            ..Vitals::default()
        };
        for peer in status.peers {
            if peer.alive {
                vitals.reachable.push(peer.node);
            } else if cluster.silent_ms(peer.node).await >= Some(SILENT_MS) {
                let error = peer.error.unwrap_or_else(|| "no response".to_owned());
                vitals.unreachable.push((peer.node, error));
            }
        }
        Ok(vitals)
    }
}

fn compare(
    catalogue: &Catalogue,
    node: NodeId,
    census: Census,
    disks: Vec<(DiskId, bool)>,
) -> Exceptions {
    let Census { serving, lagging, held, suspect } = census;
    let mut found = Exceptions { disks, lagging, suspect, ..Exceptions::default() };
    for stripe in catalogue.stripes_on(node) {
        for replica in stripe.set.all() {
            if replica.node == node && held.binary_search(&replica.replica).is_err() {
                found.absent.push(replica.replica);
            }
        }
        let is_attached = stripe.volume.attached.is_some_and(|attached| attached.node == node);
        if is_attached && serving.binary_search(&stripe.id).is_err() {
            found.not_serving.push(stripe.id);
        }
    }
    found
}
