//! Observes how the disks' space is attributed, and announces moves that separate clones.

use crate::{
    cluster::{Cluster, REPORT_MAX},
    peer::{PeerQuery, PeerResponse, SpaceQuery, SpaceResponse},
    storage::space::SpaceReport,
};
use holdfast_meta::{
    Catalogue, Command,
    repair_controller::{Footprint, ObservedState},
};

/// Adds space attribution to `observed`. `spaces` must list all replicas.
pub(super) async fn observe(
    cluster: &Cluster,
    spaces: &[SpaceReport],
    observed: &mut ObservedState,
) {
    for space in spaces {
        let data = space.replicas.iter().map(|(_, bytes)| bytes).sum();
        observed.unattributed_bytes.insert(space.disk, space.used_bytes.saturating_sub(data));
    }
    let catalogue = cluster.catalogue();
    if catalogue.volumes().all(|it| it.origin.is_none()) {
        return;
    }
    let answering = catalogue.storage_nodes().filter(|it| !observed.silent_ms.contains_key(&it.id));
    let ask = |node| {
        let cluster = cluster.clone();
        async move { cluster.query(node, PeerQuery::SharedSpace(SpaceQuery::Layers), REPORT_MAX).await }
    };
    let asked: tokio::task::JoinSet<_> = answering.map(|node| ask(node.id)).collect();
    for answer in asked.join_all().await {
        let Ok(PeerResponse::SharedSpace(SpaceResponse::Layers(disks))) = answer else { continue };
        for (disk, replicas) in disks {
            for (replica, own_bytes, layers) in replicas {
                observed.sharing.insert(disk, replica, Footprint { own_bytes, layers });
            }
        }
    }
}

/// Describes the cost of the move that `command` starts, if it needs more space than it frees.
pub(super) fn extra_cost(
    catalogue: &Catalogue,
    observed: &ObservedState,
    command: &Command,
) -> Option<String> {
    let (Command::AddReplica { stripe, member, .. }
    | Command::MoveWithinNode { stripe, member, .. }) = command
    else {
        return None;
    };
    let stripe = catalogue.stripe(*stripe)?;
    let old =
        stripe.set.members.iter().find(|it| it.node == member.node || catalogue.is_leaving(it))?;
    let needed = observed.needed_bytes(catalogue, stripe, member.disk);
    cost_warning(needed, observed.freed_bytes(stripe, old))
}

/// Returns a warning if moving needs more space than it frees.
pub(crate) fn cost_warning(needed_bytes: u64, freed_bytes: u64) -> Option<String> {
    (needed_bytes > freed_bytes).then(|| {
        format!(
            "moving needs {} MiB and frees {} MiB, because clones share data only within a disk",
            needed_bytes.div_ceil(1 << 20),
            freed_bytes >> 20
        )
    })
}
