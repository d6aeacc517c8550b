//! Chooses the disks of a new volume from what its nodes report now.

use crate::{
    cluster::{BrokenPaths, Cluster, Scope},
    context::NodeContext,
    peer::Topic,
    storage::space::utilizations,
};
use holdfast_meta::{
    Catalogue, PartRef, Rejected, placement,
    repair_controller::{ObservedState, shortfall_bytes},
};
use holdfast_types::{DiskId, NodeId};
use std::collections::BTreeSet;

/// Places a volume on `open` disks, and prefers those that work. Only the nodes of the first choice
/// are asked, unless one of their disks or paths fails, or a disk is short of space.
pub(super) async fn choose_healthy(
    context: &NodeContext,
    catalogue: &Catalogue,
    request: placement::PlacementRequest<'_>,
    stripes: u8,
    wishes: placement::Wishes<'_>,
    open: impl Fn(PartRef<'_>) -> bool,
) -> Result<Vec<Vec<holdfast_meta::ReplicaMember>>, Rejected> {
    let (cluster, limits) = (&context.cluster, context.rules.fill_limits);
    let mut observed = ObservedState::default();
    // Only the disks refuse a reservation, because they have the numbers and can purge their trash.
    let thin = placement::Wishes { reserve: false, ..wishes };
    let first =
        placement::place_volume(catalogue, (&observed, limits), request, stripes, thin, &open)?;
    let members = first.concat();
    let is_chosen = |node: &NodeId| members.iter().any(|copy| copy.node == *node);
    let (chosen, others): (Vec<_>, Vec<_>) = cluster.node_ids().into_iter().partition(is_chosen);
    // No measurement can find room for a replica that is larger than every disk.
    let may_fit = catalogue.drives().any(|disk| request.size_bytes <= disk.capacity_bytes);
    let (mut healthy, mut paths) = (BTreeSet::new(), BrokenPaths::default());
    for nodes in [chosen, others] {
        // This node's failing paths count too.
        let scope = Scope::disks(nodes.into_iter().chain([cluster.me.id]));
        let topics =
            [Topic::Report, Topic::Vitals, Topic::Faults, Topic::Spaces, Topic::PathFaults];
        let states = cluster.states(&scope, &topics).await;
        healthy.extend(states.usable_disks());
        paths.0.extend(states.broken_paths().0);
        observed.spaces.extend(utilizations(&states.spaces()));
        let has_room = |disk: DiskId| {
            let here = members.iter().filter(|it| it.disk.drive() == disk.drive()).count();
            let bytes = request.size_bytes.saturating_mul(here as u64);
            let limits = catalogue.fill_limits(disk.drive()).unwrap_or(limits);
            observed.spaces.get(&disk).is_none_or(|it| shortfall_bytes(*it, limits, bytes) == 0)
        };
        if paths.0.is_empty()
            && members
                .iter()
                .all(|it| healthy.contains(&it.disk) && (!may_fit || has_room(it.disk)))
        {
            return Ok(first);
        }
    }
    let suspects = paths.suspects();
    let usable = |disk: PartRef<'_>| healthy.contains(&disk.id) && open(disk);
    let connected = |disk: PartRef<'_>| usable(disk) && !suspects.contains(&disk.drive.node);
    let place = |open: &dyn Fn(PartRef<'_>) -> bool| {
        placement::place_volume(catalogue, (&observed, limits), request, stripes, wishes, open)
    };
    let second = place(&connected).or_else(|_| place(&usable));
    // If too few disks are healthy, fall back to the first choice, whose disks may return.
    Ok(second.unwrap_or(first))
}

/// The disks of `nodes` that can take a replica.
pub(super) async fn healthy_disks(cluster: &Cluster, nodes: Vec<NodeId>) -> BTreeSet<DiskId> {
    let topics = [Topic::Report, Topic::Vitals, Topic::Faults];
    cluster.states(&Scope::disks(nodes), &topics).await.usable_disks()
}
