//! Where replicas are to be: what nodes and disks are tagged with, what volumes ask for, how full disks may
//! get, and replicas that are to move.
//!
//! A replica that is to move stays until another one is whole in its place: its engine, which knows who
//! holds what, lets it go then ([`Catalogue::is_leaving`]).

use super::limits::{check_limits, check_tags};
use super::repair_state::check_generation;
use super::{Catalogue, IndexKey, ReplicaMember, SchedulingState};
use crate::{CommandOutcome, Rejected, Tags};
use holdfast_types::{DiskId, Generation, NodeId, ReplicaId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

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

/// Those of a volume that asks for nothing.
static NO_RULES: PlacementRules = PlacementRules { tags: BTreeSet::new(), zones: ZonePolicy::Soft };

impl Catalogue {
    /// What a node or disk carries by the settings of its node, and what it was given beside that.
    #[must_use]
    pub fn tags(&self, owner: TagOwner) -> (Tags, Tags) {
        let tags = match owner {
            TagOwner::Node(id) => self.node(id).map(|it| (&it.configured_tags, &it.added_tags)),
            TagOwner::Disk(id) => self.disk(id).map(|it| (&it.configured_tags, &it.added_tags)),
        };
        tags.map(|(configured, added)| (configured.clone(), added.clone())).unwrap_or_default()
    }

    /// All that a disk is tagged with: its own tags and those of its node.
    #[must_use]
    pub fn disk_tags(&self, disk: DiskId) -> Tags {
        let node = self.disk(disk).map(|disk| TagOwner::Node(disk.node));
        let owners = node.into_iter().chain([TagOwner::Disk(disk)]);
        let both = owners.map(|owner| self.tags(owner));
        both.flat_map(|(declared, given)| declared.into_iter().chain(given)).collect()
    }

    /// What a volume asks of the places of its replicas.
    #[must_use]
    pub fn placement_rules(&self, volume: VolumeId) -> &PlacementRules {
        self.volume(volume).map_or(&NO_RULES, |volume| &volume.rules)
    }

    /// How full a disk may get, if it has limits of its own.
    #[must_use]
    pub fn fill_limits(&self, disk: DiskId) -> Option<FillLimits> {
        self.disk(disk)?.fill_limits
    }

    /// How full a disk was found.
    #[must_use]
    pub fn fullness(&self, disk: DiskId) -> Fullness {
        self.disk(disk).map(|disk| disk.fullness).unwrap_or_default()
    }

    /// Where a replica is to move.
    #[must_use]
    pub fn replica_move(&self, replica: ReplicaId) -> Option<ReplicaMove> {
        let volume = self.volumes.find(IndexKey::Moving(replica)).next()?;
        Some(ReplicaMove { volume: volume.id, to: *volume.replica_moves.get(&replica)? })
    }

    /// Replicas that are to move.
    pub fn replica_moves(&self) -> impl Iterator<Item = (ReplicaId, ReplicaMove)> {
        let [first, last] = [0, u128::MAX].map(|id| IndexKey::Moving(ReplicaId::from_u128(id)));
        self.volumes.find_between(first, last).filter_map(|(key, volume)| {
            let IndexKey::Moving(replica) = key else { return None };
            let to = *volume.replica_moves.get(replica)?;
            Some((*replica, ReplicaMove { volume: volume.id, to }))
        })
    }

    /// For which volumes an operator asked that disks are evened out now.
    #[must_use]
    pub fn rebalance(&self) -> &RebalanceRequest {
        &self.cluster.rebalance
    }

    /// Whether another replica is to take the place of this one, which stays until that is whole.
    #[must_use]
    pub fn is_leaving(&self, copy: &ReplicaMember) -> bool {
        self.scheduling_state(copy.node) == SchedulingState::Draining
            || self.is_draining(copy.disk)
            || self.replica_move(copy.replica).is_some()
    }

    /// Changes the configured and the added tags of a node or disk.
    fn update_tags(
        &mut self,
        owner: TagOwner,
        change: impl FnOnce(&mut Tags, &mut Tags) -> Result<(), Rejected>,
    ) -> Result<CommandOutcome, Rejected> {
        match owner {
            TagOwner::Node(id) => {
                self.update_node(id, |it| change(&mut it.configured_tags, &mut it.added_tags))??;
            }
            TagOwner::Disk(id) => {
                self.update_disk(id, |it| change(&mut it.configured_tags, &mut it.added_tags))??;
            }
        }
        Ok(CommandOutcome::Done)
    }

    pub(super) fn declare_tags(
        &mut self,
        owner: TagOwner,
        tags: &Tags,
    ) -> Result<CommandOutcome, Rejected> {
        self.update_tags(owner, |configured, _| {
            configured.clone_from(tags);
            check_tags(configured)
        })
    }

    pub(super) fn change_tags(
        &mut self,
        owner: TagOwner,
        add: &Tags,
        remove: &Tags,
    ) -> Result<CommandOutcome, Rejected> {
        self.update_tags(owner, |configured, added| {
            if let Some(tag) = remove.intersection(configured).next() {
                return Err(Rejected::Text(format!(
                    "the tag {tag} is set in the node's configuration; remove it there"
                )));
            }
            *added = added.union(add).filter(|tag| !remove.contains(tag)).cloned().collect();
            check_tags(added)
        })
    }

    pub(super) fn set_placement_rules(
        &mut self,
        volume: VolumeId,
        rules: &PlacementRules,
    ) -> Result<CommandOutcome, Rejected> {
        check_tags(&rules.tags)?;
        self.update(volume, |held| held.rules = rules.clone())
    }

    pub(super) fn move_replica(
        &mut self,
        volume: VolumeId,
        generation: Generation,
        replica: ReplicaId,
        to: DiskId,
    ) -> Result<CommandOutcome, Rejected> {
        let node = self.known_disk(to)?.node;
        let mut held = self.active(volume)?;
        let Some(copy) = held.set.all().find(|copy| copy.replica == replica).copied() else {
            return Err(Rejected::NoReplica { volume, replica });
        };
        check_generation(&held.set, generation)?;
        if copy.disk != to && held.set.all().any(|other| other.node == node) {
            return Err(Rejected::Members("each member must be on a different node".to_owned()));
        }
        // Whatever was decided on the set as it was is void.
        held.set.generation = generation.next();
        match copy.disk == to {
            true => held.replica_moves.remove(&replica),
            false => held.replica_moves.insert(replica, to),
        };
        Ok(self.store(held))
    }

    pub(super) fn set_fill_limits(
        &mut self,
        disk: DiskId,
        limits: Option<FillLimits>,
    ) -> Result<CommandOutcome, Rejected> {
        self.update_disk(disk, |held| held.fill_limits = limits)?;
        limits.map(check_limits).transpose()?;
        Ok(CommandOutcome::Done)
    }

    pub(super) fn note_fullness(
        &mut self,
        disk: DiskId,
        fullness: Fullness,
    ) -> Result<CommandOutcome, Rejected> {
        self.update_disk(disk, |held| held.fullness = fullness)?;
        Ok(CommandOutcome::Done)
    }

    pub(super) fn set_rebalance(
        &mut self,
        volume: Option<VolumeId>,
        wanted: bool,
    ) -> Result<CommandOutcome, Rejected> {
        let held = &mut self.cluster_mut().rebalance;
        match (volume, wanted) {
            (None, true) => held.all = true,
            (None, false) => *held = RebalanceRequest::default(),
            (Some(volume), false) => drop(held.volumes.remove(&volume)),
            (Some(volume), true) => {
                held.volumes.insert(volume);
                self.active(volume)?;
            }
        }
        Ok(CommandOutcome::Done)
    }
}
