//! Reasons to move replicas: operators who tag disks, ask for tags and zones, or for evenness, and disks that
//! others fill.

use super::{World, machine::Machine};
use crate::rng::SimRng;
use holdfast_meta::{
    Command, PlacementRules, TagOwner, Tags, ZonePolicy, placement,
    repair_controller::{DiskUtilization, ObservedState},
};
use holdfast_types::DiskId;
use std::collections::BTreeMap;

/// How often something of this kind happens, among a hundred looks.
const CHANGE_PERCENT: u32 = 15;
/// A part of a disk, in bytes: what others take, and what a replica takes, is told in these.
const PERCENT_BYTES: u64 = 1 << 20;
/// What each replica takes of its disk.
const REPLICA_PERCENT: u64 = 10;
/// What others take of disks at most: with two replicas such a disk is full.
const OTHERS_PERCENT: std::ops::Range<u64> = 0..80;
/// And when nothing happens any more.
const OTHERS_QUIESCENT_PERCENT: u64 = 30;

/// Zones that nodes are in, in turn: with five nodes two are in one.
const ZONES: usize = 4;

/// The zone that a node is in.
pub(super) fn zone(node: usize) -> String {
    format!("zone{}", node % ZONES)
}

/// What others take of disks, where that is not as at the end.
#[derive(Default)]
pub(super) struct PlacementState {
    others_percent: BTreeMap<DiskId, u64>,
}

impl World {
    /// What operators and others do to the places of replicas. When nothing goes wrong any more, rules that
    /// cannot be kept are taken back.
    pub(super) fn change_placement(&mut self, rng: &mut SimRng) {
        if !self.storming {
            self.repair.placement.others_percent.clear();
            return self.allow_what_is();
        }
        if !rng.percent(CHANGE_PERCENT) {
            return;
        }
        let (node, volume) = (self.any_node(rng), self.any_volume(rng));
        let at = rng.within(0..self.shape.disks as u64) as usize;
        let disk = self.machines[node].drives[at].id;
        let volume = self.volumes[volume].id;
        let tags = || "fast".parse().into_iter().collect::<Tags>();
        let command = match rng.within(0..5) {
            0 => {
                self.repair.placement.others_percent.insert(disk, rng.within(OTHERS_PERCENT));
                return;
            }
            1 => Command::ChangeTags {
                owner: TagOwner::Disk(disk),
                add: tags(),
                remove: Tags::new(),
            },
            2 => Command::ChangeTags {
                owner: TagOwner::Disk(disk),
                add: Tags::new(),
                remove: tags(),
            },
            3 => {
                let tags = if rng.percent(50) { tags() } else { Tags::new() };
                let zones = if rng.percent(50) { ZonePolicy::Hard } else { ZonePolicy::Soft };
                Command::SetPlacementRules { volume, rules: PlacementRules { tags, zones } }
            }
            _ => Command::Rebalance { volume: Some(volume), wanted: true },
        };
        self.command(&command);
    }

    /// Takes back what cannot be.
    fn allow_what_is(&mut self) {
        let is_hurt = self.machines.iter().any(Machine::is_hurt);
        let catalogue = std::rc::Rc::clone(self.metadata.catalogue());
        let ruled = |volume: &&holdfast_meta::Volume| {
            *catalogue.placement_rules(volume.id) != PlacementRules::default()
                && (is_hurt || placement::obstacle(&catalogue, volume).is_some())
        };
        for volume in catalogue.volumes().filter(ruled).map(|volume| volume.id) {
            self.command(&Command::SetPlacementRules { volume, rules: PlacementRules::default() });
        }
    }

    /// Whether a volume's replicas are elsewhere than its rules say.
    pub(super) fn is_misplaced(&self, index: usize) -> bool {
        let catalogue = self.metadata.catalogue();
        let Some(volume) = catalogue.volume(self.volumes[index].id) else { return false };
        self.shape.replace_after_ms.is_some()
            && !self.is_beyond_help(index)
            && !placement::satisfies_rules(catalogue, volume)
    }

    /// What repair controllers are told of how full disks are.
    pub(super) fn tell_spaces(&self, sight: &mut ObservedState) {
        let catalogue = self.metadata.catalogue();
        for disk in sight.disks.keys().copied().collect::<Vec<_>>() {
            let others = self.repair.placement.others_percent.get(&disk).copied();
            let copies = catalogue.volumes().flat_map(|volume| volume.set.all());
            let mut used = others.unwrap_or(OTHERS_QUIESCENT_PERCENT);
            for copy in copies.filter(|copy| copy.disk == disk) {
                sight.held_bytes.insert(copy.replica, REPLICA_PERCENT * PERCENT_BYTES);
                used = (used + REPLICA_PERCENT).min(100);
            }
            let (used_bytes, free_bytes) = (used * PERCENT_BYTES, (100 - used) * PERCENT_BYTES);
            sight.spaces.insert(disk, DiskUtilization { used_bytes, free_bytes });
        }
    }
}
