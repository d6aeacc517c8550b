//! Reasons to move replicas: changes to disk tags, placement rules and balancing, and disks that
//! other users fill.

use super::{World, machine::Machine};
use crate::rng::SimRng;
use holdfast_meta::{
    Command, PlacementRules, StripeRef, TagOwner, Tags, ZonePolicy, placement,
    repair_controller::{DiskUtilization, ObservedState},
};
use holdfast_types::DiskId;
use std::collections::BTreeMap;

/// The percentage of repair passes that are preceded by such a change.
const CHANGE_PERCENT: u32 = 15;
/// One percent of a disk's reported capacity.
const PERCENT_BYTES: u64 = 1 << 20;
/// The percentage of its disk that each replica occupies.
const REPLICA_PERCENT: u64 = 10;
/// The percentage of a disk that other users occupy. At the maximum, two replicas fill the disk.
const OTHERS_PERCENT: std::ops::Range<u64> = 0..80;
/// The percentage that other users occupy by default, and after the faults.
const OTHERS_QUIESCENT_PERCENT: u64 = 30;

/// The number of zones. Nodes are assigned round-robin, so two of five nodes share a zone.
const ZONES: usize = 4;

/// The zone that a node is in.
pub(super) fn zone(node: usize) -> String {
    format!("zone{}", node % ZONES)
}

/// The disks on which other users' usage differs from the default.
#[derive(Default)]
pub(super) struct PlacementState {
    others_percent: BTreeMap<DiskId, u64>,
}

impl World {
    /// Sometimes makes a random change that affects placement. After the faults, it removes
    /// unsatisfiable rules instead.
    pub(super) fn change_placement(&mut self, rng: &mut SimRng) {
        if !self.in_fault_phase {
            self.repair.placement.others_percent.clear();
            return self.drop_unsatisfiable_rules();
        }
        if !rng.percent(CHANGE_PERCENT) {
            return;
        }
        let (node, volume) = (self.any_node(rng), self.any_volume(rng));
        let at = rng.within(0..self.params.disks as u64) as usize;
        let disk = self.machines[node].drives[at].id;
        let stripe = self.volumes[volume].id;
        let tags = || "fast".parse().into_iter().collect::<Tags>();
        let command = match rng.within(0..5) {
            0 => {
                self.repair.placement.others_percent.insert(disk, rng.within(OTHERS_PERCENT));
                return;
            }
            1 => Command::ChangeTags {
                owner: TagOwner::Disk(disk.drive()),
                add: tags(),
                remove: Tags::new(),
            },
            2 => Command::ChangeTags {
                owner: TagOwner::Disk(disk.drive()),
                add: Tags::new(),
                remove: tags(),
            },
            3 => {
                let tags = if rng.percent(50) { tags() } else { Tags::new() };
                let zones = if rng.percent(50) { ZonePolicy::Hard } else { ZonePolicy::Soft };
                Command::SetPlacementRules {
                    volume: stripe.volume(),
                    rules: PlacementRules { tags, zones },
                }
            }
            _ => Command::Rebalance { volume: Some(stripe.volume()), wanted: true },
        };
        self.command(&command);
    }

    /// Removes placement rules that cannot be satisfied.
    fn drop_unsatisfiable_rules(&mut self) {
        let has_damage = self.machines.iter().any(Machine::has_damage);
        let catalogue = std::rc::Rc::clone(self.metadata.catalogue());
        let ruled = |stripe: &StripeRef<'_>| {
            *catalogue.placement_rules(stripe.id.volume()) != PlacementRules::default()
                && (has_damage || placement::obstacle(&catalogue, *stripe).is_some())
        };
        for stripe in catalogue.stripes().filter(ruled).map(|stripe| stripe.id) {
            self.command(&Command::SetPlacementRules {
                volume: stripe.volume(),
                rules: PlacementRules::default(),
            });
        }
    }

    /// Returns whether a volume's replicas violate its placement rules.
    pub(super) fn is_misplaced(&self, index: usize) -> bool {
        let catalogue = self.metadata.catalogue();
        let Some(volume) = catalogue.stripe(self.volumes[index].id) else { return false };
        self.params.replace_after_ms.is_some()
            && !self.is_unrecoverable(index)
            && !placement::satisfies_rules(catalogue, volume)
    }

    /// Adds disk utilisation to the state that the repair controllers observe.
    pub(super) fn report_utilization(&self, observed: &mut ObservedState) {
        let catalogue = self.metadata.catalogue();
        for disk in observed.disks.keys().copied().collect::<Vec<_>>() {
            let others = self.repair.placement.others_percent.get(&disk).copied();
            let copies = catalogue.stripes().flat_map(|volume| volume.get().set.all());
            let mut used = others.unwrap_or(OTHERS_QUIESCENT_PERCENT);
            for copy in copies.filter(|copy| copy.disk == disk) {
                observed.held_bytes.insert(copy.replica, REPLICA_PERCENT * PERCENT_BYTES);
                used = (used + REPLICA_PERCENT).min(100);
            }
            let (used_bytes, free_bytes) = (used * PERCENT_BYTES, (100 - used) * PERCENT_BYTES);
            observed.spaces.insert(disk, DiskUtilization { used_bytes, free_bytes });
        }
    }
}
