//! Where replicas are to be: what nodes and disks are tagged with, what volumes ask for, how full disks may
//! get, and replicas that are to move.
//!
//! A replica that is to move stays until another one is whole in its place: its engine, which knows who
//! holds what, lets it go then ([`Catalogue::is_leaving`]).

use super::limits::{check_limits, check_tags};
use super::repair_state::check_generation;
use super::{Catalogue, ReplicaMember, SchedulingState, Volume};
use crate::{CommandOutcome, Rejected, Tags};
use holdfast_types::{DiskId, Generation, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What carries tags. A disk has those of its node, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TagOwner {
    /// A node, and so all its disks.
    Node(NodeId),
    /// One disk.
    Disk(DiskId),
}

/// How much zones count for a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZonePolicy {
    /// Replicas go to different zones as far as there are some.
    #[default]
    Soft,
    /// No two replicas are in one zone. Nodes without a zone are in one together.
    Hard,
}

/// What a volume asks of the places of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRules {
    /// Each of their disks, or its node, has all of these.
    pub tags: Tags,
    /// Whether two may be in one zone.
    pub zones: ZonePolicy,
}

/// How full a disk may get, in percent of what it can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillLimits {
    /// From here on it gets no new replicas; 100: never.
    pub nearly_full: u8,
    /// From here on replicas move away; 100: never.
    pub full: u8,
}

impl Default for FillLimits {
    /// At 85 % there is time to buy a disk, and at 92 % still room for what clients write while replicas
    /// move.
    fn default() -> Self {
        Self { nearly_full: 85, full: 92 }
    }
}

/// How full a disk is, as far as that matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fullness {
    /// It has room.
    #[default]
    Normal,
    /// It gets no new replicas.
    Nearly,
    /// Replicas move away from it.
    Full,
}

/// A replica that is to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// Of which volume.
    pub volume: VolumeId,
    /// Where another one is to take its place.
    pub to: DiskId,
}

/// For which volumes an operator asked that disks are evened out now, and closely.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceRequest {
    /// For all.
    pub all: bool,
    /// For these.
    pub volumes: BTreeSet<VolumeId>,
}

/// The placement state: tags, placement rules, fill limits and pending replica moves. This is an
/// optional trailing section of the stored catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlacementState {
    /// What nodes and disks carry by the settings of their nodes.
    declared: BTreeMap<TagOwner, Tags>,
    /// What operators have given them beside that.
    given: BTreeMap<TagOwner, Tags>,
    rules: BTreeMap<VolumeId, PlacementRules>,
    moves: BTreeMap<ReplicaId, ReplicaMove>,
    /// Of disks that have their own.
    limits: BTreeMap<DiskId, FillLimits>,
    fullness: BTreeMap<DiskId, Fullness>,
    rebalance: RebalanceRequest,
}

/// Those of a volume that asks for nothing.
static NO_RULES: PlacementRules = PlacementRules { tags: BTreeSet::new(), zones: ZonePolicy::Soft };

impl PlacementState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn forget_tag_owner(&mut self, carrier: TagOwner) {
        self.declared.remove(&carrier);
        self.given.remove(&carrier);
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.forget_tag_owner(TagOwner::Node(node));
    }

    pub(super) fn forget_disk(&mut self, disk: DiskId) {
        self.forget_tag_owner(TagOwner::Disk(disk));
        self.limits.remove(&disk);
        self.fullness.remove(&disk);
        self.moves.retain(|_, wanted| wanted.to != disk);
    }

    pub(super) fn forget_volume(&mut self, volume: VolumeId) {
        self.rules.remove(&volume);
        self.rebalance.volumes.remove(&volume);
        self.cancel_moves(volume);
    }

    /// None of a volume's replicas is to move any more.
    pub(super) fn cancel_moves(&mut self, volume: VolumeId) {
        self.moves.retain(|_, wanted| wanted.volume != volume);
    }

    pub(super) fn mark(&mut self, replica: ReplicaId, wanted: ReplicaMove) {
        self.moves.insert(replica, wanted);
    }

    pub(super) fn forget_replica(&mut self, replica: ReplicaId) {
        self.moves.remove(&replica);
    }

    pub(super) fn set_rules(&mut self, volume: VolumeId, rules: &PlacementRules) {
        match *rules == PlacementRules::default() {
            true => self.rules.remove(&volume),
            false => self.rules.insert(volume, rules.clone()),
        };
    }
}

impl Catalogue {
    /// What a node or disk carries by the settings of its node, and what it was given beside that.
    #[must_use]
    pub fn tags(&self, carrier: TagOwner) -> (Tags, Tags) {
        let of = |tags: &BTreeMap<TagOwner, Tags>| tags.get(&carrier).cloned().unwrap_or_default();
        (of(&self.placement.declared), of(&self.placement.given))
    }

    /// All that a disk is tagged with: its own tags and those of its node.
    #[must_use]
    pub fn disk_tags(&self, disk: DiskId) -> Tags {
        let node = self.disk(disk).map(|disk| TagOwner::Node(disk.node));
        let carriers = node.into_iter().chain([TagOwner::Disk(disk)]);
        let both = carriers.map(|carrier| self.tags(carrier));
        both.flat_map(|(declared, given)| declared.into_iter().chain(given)).collect()
    }

    /// What a volume asks of the places of its replicas.
    #[must_use]
    pub fn placement_rules(&self, volume: VolumeId) -> &PlacementRules {
        self.placement.rules.get(&volume).unwrap_or(&NO_RULES)
    }

    /// How full a disk may get, if it has limits of its own.
    #[must_use]
    pub fn fill_limits(&self, disk: DiskId) -> Option<FillLimits> {
        self.placement.limits.get(&disk).copied()
    }

    /// How full a disk was found.
    #[must_use]
    pub fn fullness(&self, disk: DiskId) -> Fullness {
        self.placement.fullness.get(&disk).copied().unwrap_or_default()
    }

    /// Where a replica is to move.
    #[must_use]
    pub fn replica_move(&self, replica: ReplicaId) -> Option<ReplicaMove> {
        self.placement.moves.get(&replica).copied()
    }

    /// Replicas that are to move.
    pub fn replica_moves(&self) -> impl Iterator<Item = (ReplicaId, ReplicaMove)> {
        self.placement.moves.iter().map(|(replica, wanted)| (*replica, *wanted))
    }

    /// For which volumes an operator asked that disks are evened out now.
    #[must_use]
    pub fn rebalance(&self) -> &RebalanceRequest {
        &self.placement.rebalance
    }

    /// Whether another replica is to take the place of this one, which stays until that is whole.
    #[must_use]
    pub fn is_leaving(&self, copy: &ReplicaMember) -> bool {
        self.scheduling_state(copy.node) == SchedulingState::Draining
            || self.is_draining(copy.disk)
            || self.placement.moves.contains_key(&copy.replica)
    }

    fn check_tag_owner(&self, carrier: TagOwner) -> Result<(), Rejected> {
        match carrier {
            TagOwner::Node(node) if !self.nodes.contains_key(&node) => Err(Rejected::NoNode(node)),
            TagOwner::Disk(disk) if !self.disks.contains_key(&disk) => Err(Rejected::NoDisk(disk)),
            _ => Ok(()),
        }
    }

    pub(super) fn declare_tags(
        &mut self,
        carrier: TagOwner,
        tags: &Tags,
    ) -> Result<CommandOutcome, Rejected> {
        self.check_tag_owner(carrier)?;
        check_tags(tags)?;
        put(&mut self.placement.declared, carrier, tags.clone());
        Ok(CommandOutcome::Done)
    }

    pub(super) fn change_tags(
        &mut self,
        carrier: TagOwner,
        add: &Tags,
        remove: &Tags,
    ) -> Result<CommandOutcome, Rejected> {
        self.check_tag_owner(carrier)?;
        let (declared, held) = self.tags(carrier);
        if let Some(tag) = remove.iter().find(|tag| declared.contains(tag)) {
            return Err(Rejected::Text(format!(
                "the tag {tag} is set in the node's configuration; remove it there"
            )));
        }
        let given: Tags = held.union(add).filter(|tag| !remove.contains(tag)).cloned().collect();
        check_tags(&given)?;
        put(&mut self.placement.given, carrier, given);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn set_placement_rules(
        &mut self,
        volume: VolumeId,
        rules: &PlacementRules,
    ) -> Result<CommandOutcome, Rejected> {
        check_tags(&rules.tags)?;
        let held = self.active(volume)?.clone();
        self.placement.set_rules(volume, rules);
        Ok(CommandOutcome::Volume(held))
    }

    pub(super) fn create_with_placement(
        &mut self,
        volume: Volume,
        rules: &PlacementRules,
    ) -> Result<CommandOutcome, Rejected> {
        check_tags(&rules.tags)?;
        let id = volume.id;
        let created = self.create_volume(volume)?;
        self.placement.set_rules(id, rules);
        Ok(created)
    }

    pub(super) fn move_replica(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        replica: ReplicaId,
        to: DiskId,
    ) -> Result<CommandOutcome, Rejected> {
        let node = self.disks.get(&to).map(|disk| disk.node).ok_or(Rejected::NoDisk(to))?;
        let held = self.active(volume)?;
        let Some(copy) = held.set.all().find(|copy| copy.replica == replica).copied() else {
            return Err(Rejected::NoReplica { volume, replica });
        };
        check_generation(&held.set, generation)?;
        if copy.disk != to && held.set.all().any(|other| other.node == node) {
            return Err(Rejected::Members("each member must be on a different node".to_owned()));
        }
        // Whatever was decided on the set as it was is void.
        held.set.generation = generation.next();
        let now = held.clone();
        match copy.disk == to {
            true => self.placement.forget_replica(replica),
            false => self.placement.mark(replica, ReplicaMove { volume, to }),
        }
        Ok(CommandOutcome::Volume(now))
    }

    pub(super) fn set_fill_limits(
        &mut self,
        disk: DiskId,
        limits: Option<FillLimits>,
    ) -> Result<CommandOutcome, Rejected> {
        self.check_tag_owner(TagOwner::Disk(disk))?;
        match limits {
            Some(limits) => {
                check_limits(limits)?;
                self.placement.limits.insert(disk, limits);
            }
            None => drop(self.placement.limits.remove(&disk)),
        }
        Ok(CommandOutcome::Done)
    }

    pub(super) fn note_fullness(
        &mut self,
        disk: DiskId,
        fullness: Fullness,
    ) -> Result<CommandOutcome, Rejected> {
        self.check_tag_owner(TagOwner::Disk(disk))?;
        match fullness {
            Fullness::Normal => self.placement.fullness.remove(&disk),
            Fullness::Nearly | Fullness::Full => self.placement.fullness.insert(disk, fullness),
        };
        Ok(CommandOutcome::Done)
    }

    pub(super) fn set_rebalance(
        &mut self,
        volume: Option<VolumeId>,
        wanted: bool,
    ) -> Result<CommandOutcome, Rejected> {
        let held = &mut self.placement.rebalance;
        match (volume, wanted) {
            (None, true) => held.all = true,
            (None, false) => *held = RebalanceRequest::default(),
            (Some(volume), false) => drop(held.volumes.remove(&volume)),
            (Some(volume), true) => {
                self.active(volume)?;
                self.placement.rebalance.volumes.insert(volume);
            }
        }
        Ok(CommandOutcome::Done)
    }
}

fn put(held: &mut BTreeMap<TagOwner, Tags>, carrier: TagOwner, tags: Tags) {
    match tags.is_empty() {
        true => held.remove(&carrier),
        false => held.insert(carrier, tags),
    };
}
