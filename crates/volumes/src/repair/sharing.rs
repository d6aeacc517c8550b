//! Attributes the disks' space to replicas, and announces moves that separate clones.

use holdfast_cluster::NodeStates;
use holdfast_meta::{
    Catalogue, Command,
    repair_controller::{Footprint, ObservedState},
};

/// Adds space attribution to `observed`. The `states` must list all replicas.
pub(super) fn attribute(states: &NodeStates, observed: &mut ObservedState) {
    for space in states.known.values().flat_map(|it| &it.spaces) {
        let data = space.replicas.iter().map(|(_, bytes)| bytes).sum();
        observed.unattributed_bytes.insert(space.disk, space.used_bytes.saturating_sub(data));
    }
    for (disk, replicas) in states.known.values().flat_map(|it| &it.layers) {
        for (replica, own_bytes, layers) in replicas.iter().cloned() {
            observed.sharing.insert(*disk, replica, Footprint { own_bytes, layers });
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
