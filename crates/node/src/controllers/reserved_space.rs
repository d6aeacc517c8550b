//! Tells this node's disks which of their replicas have reserved space (ADR 0111).

use crate::cluster::Cluster;
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::Catalogue;
use holdfast_types::{DiskId, NodeId, StripeId};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep_until};

/// The lists are repeated this often, because a disk that is opened again has forgotten its own.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

type Lists = BTreeMap<DiskId, Vec<(StripeId, u64)>>;

/// Gives every disk of a starting node its list, even an empty one, and returns the lists.
pub(crate) async fn restore(cluster: &Cluster) -> Result<Lists, ShardGone> {
    let wanted = lists(&cluster.catalogue(), cluster.me.id);
    for (disk, ()) in cluster.shard.read_disks(|_| ()).await? {
        let sizes = wanted.get(&disk).cloned().unwrap_or_default();
        cluster.shard.change_disk(disk, move |it| it.set_reserved_space(&sizes)).await?;
    }
    Ok(wanted)
}

/// Keeps the lists that were `sent` up to date, until it is dropped or the shards have stopped.
pub(crate) async fn run(cluster: Cluster, mut sent: Lists) {
    let (mut catalogues, mut shard_changes) = (cluster.meta.catalogue(), cluster.shard.changes());
    let mut repeat_at = Instant::now();
    loop {
        let wanted = lists(&catalogues.borrow_and_update(), cluster.me.id);
        if wanted != sent || Instant::now() >= repeat_at {
            sent.values_mut().for_each(Vec::clear);
            sent.extend(wanted.clone());
            for (disk, sizes) in std::mem::replace(&mut sent, wanted) {
                let set = cluster.shard.change_disk(disk, move |it| it.set_reserved_space(&sizes));
                if set.await.is_err() {
                    return;
                }
            }
            repeat_at = Instant::now() + REPEAT_INTERVAL;
        }
        tokio::select! {
            changed = catalogues.changed() => if changed.is_err() { return },
            Ok(()) = shard_changes.changed(), if !sent.is_empty() => repeat_at = Instant::now(),
            () = sleep_until(repeat_at), if !sent.is_empty() => {}
        }
    }
}

fn lists(catalogue: &Catalogue, node: NodeId) -> Lists {
    let mut lists = Lists::new();
    for part in catalogue.drives().filter(|it| it.node == node).flat_map(|it| it.id.parts()) {
        for stripe in catalogue.reserved_on(part) {
            lists.entry(part).or_default().push((stripe.id, stripe.full_bytes()));
        }
    }
    lists
}
