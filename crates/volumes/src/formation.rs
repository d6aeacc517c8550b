//! The nodes that a new cluster still expects.

use holdfast_cluster::Cluster;
use holdfast_meta::Catalogue;
use std::{collections::BTreeSet, time::Duration};

/// How long a request waits for expected nodes. Nodes that are started together need about a second.
const FORMING_MAX: Duration = Duration::from_secs(5);

/// The addresses of the storage nodes. A wiped node is registered twice at the same address.
fn registered(catalogue: &Catalogue) -> BTreeSet<&str> {
    catalogue.storage_nodes().map(|node| node.peer.as_str()).collect()
}

/// The number of storage nodes that the cluster will have once it has formed.
pub(crate) fn expected_nodes(cluster: &Cluster, catalogue: &Catalogue) -> usize {
    // Nodes join the metadata group before they register, and seeds may not have started yet.
    let group = cluster.meta.status();
    let joined = group.voters.iter().chain(&group.learners);
    let joined = joined.filter(|node| !catalogue.was_removed(**node)).count();
    let seeds = cluster.seeds.len().saturating_sub(catalogue.removed_nodes());
    registered(catalogue).len().max(joined).max(seeds)
}

/// Waits for the expected nodes before the cluster is secured, because only registered nodes get
/// keys. Returns a warning if some are still missing, which may never start.
pub async fn wait_for_nodes(cluster: &Cluster) -> Option<String> {
    let has_all = |it: &Catalogue| it.storage_nodes().count() >= expected_nodes(cluster, it);
    let mut changes = cluster.meta.catalogue();
    let formed = async {
        while !has_all(&cluster.catalogue()) {
            changes.changed().await.ok()?;
        }
        Some(())
    };
    let _ = tokio::time::timeout(FORMING_MAX, formed).await;
    let catalogue = cluster.catalogue();
    let (known, mut absent) = (registered(&catalogue), (*cluster.seeds).clone());
    absent.extend(cluster.meta.status().addresses.into_values());
    absent.retain(|address| !known.contains(address.as_str()));
    (!has_all(&catalogue)).then(|| {
        format!(
            "not every seed has joined, and no node advertises {}; a missing node now needs \
             --join-token-file with a token from `holdfast token create --role join`",
            Vec::from_iter(absent).join(", ")
        )
    })
}
