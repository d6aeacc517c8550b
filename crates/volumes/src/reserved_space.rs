//! Tells this node's disks which of their replicas have reserved space (ADR 0111).

use holdfast_cluster::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_meta::Catalogue;
use holdfast_types::{DiskId, NodeId, StripeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// The lists are repeated this often, because a disk that is opened again has forgotten its own.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

type Lists = BTreeMap<DiskId, Vec<(StripeId, u64)>>;

/// Gives every disk of a starting node its list, even an empty one.
pub async fn restore(cluster: &Cluster) -> Result<ReservedSpace, ShardGone> {
    let wanted = lists(&cluster.catalogue(), cluster.me.id);
    for (disk, ()) in cluster.shard.read_disks(|_| ()).await? {
        let sizes = wanted.get(&disk).cloned().unwrap_or_default();
        cluster.shard.change_disk(disk, move |it| it.set_reserved_space(&sizes)).await?;
    }
    let (cluster, shard_changes) = (cluster.clone(), cluster.shard.changes());
    Ok(ReservedSpace { cluster, shard_changes, sent: wanted, repeat_at: Instant::now() })
}

/// Keeps the lists up to date, until the shards have stopped.
pub struct ReservedSpace {
    cluster: Cluster,
    shard_changes: watch::Receiver<u64>,
    sent: Lists,
    repeat_at: Instant,
}

impl Controller for ReservedSpace {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.cluster.meta.catalogue()).or_on_change(self.shard_changes.clone())
    }

    async fn pass(&mut self) -> Next {
        let Self { cluster, shard_changes, sent, repeat_at } = self;
        let wanted = lists(&cluster.catalogue(), cluster.me.id);
        let may_have_reopened = shard_changes.borrow_and_update().has_changed();
        if wanted != *sent || may_have_reopened || Instant::now() >= *repeat_at {
            sent.values_mut().for_each(Vec::clear);
            sent.extend(wanted.clone());
            for (disk, sizes) in std::mem::replace(sent, wanted) {
                let set = cluster.shard.change_disk(disk, move |it| it.set_reserved_space(&sizes));
                if set.await.is_err() {
                    return Next::Stop;
                }
            }
            *repeat_at = Instant::now() + REPEAT_INTERVAL;
        }
        if sent.is_empty() { Next::Idle } else { Next::by(*repeat_at) }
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
