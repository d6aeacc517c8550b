//! Placement state: node and disk tags, placement rules, fill limits, and pending replica moves.
//!
//! A moving replica stays until its replacement is in sync. The engine, which knows each replica's
//! progress, then removes it from the set ([`Catalogue::is_leaving`]).

use super::limits::{check_limits, check_tags};
use super::repair_state::check_generation;
use super::{Catalogue, IndexKey, ReplicaMember, SchedulingState};
use crate::{CommandOutcome, CommandResult, FeatureLevel, Rejected, Tags};
use holdfast_types::{DiskId, DriveId, Generation, NodeId, ReplicaId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The owner of a set of tags. A disk inherits its node's tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TagOwner {
    /// A node, and so all its disks.
    Node(NodeId),
    /// One disk.
    Disk(DriveId),
}

/// How strictly a volume's replicas are spread across zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZonePolicy {
    /// Replicas are placed in different zones where possible.
    #[default]
    Soft,
    /// No two replicas may share a zone. All nodes without a zone count as one zone.
    Hard,
}

/// A volume's constraints on the placement of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRules {
    /// The tags that each replica's disk must have, directly or through its node.
    pub tags: Tags,
    /// Whether two replicas may share a zone.
    pub zones: ZonePolicy,
}

/// The utilisation thresholds of a disk, in percent of its capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FillLimits {
    /// The threshold at which the disk gets no new replicas. 100 disables it.
    pub nearly_full: u8,
    /// The threshold at which replicas move off the disk. 100 disables it.
    pub full: u8,
}

impl Default for FillLimits {
    /// 85 % leaves time to add a disk, and 92 % leaves free space for client writes while replicas
    /// move.
    fn default() -> Self {
        Self { nearly_full: 85, full: 92 }
    }
}

/// The highest fill limit that a disk has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fullness {
    /// The disk is below both limits.
    #[default]
    Normal,
    /// The disk gets no new replicas.
    Nearly,
    /// Replicas are moved off the disk.
    Full,
}

/// A pending move of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The stripe that the replica belongs to.
    pub stripe: StripeId,
    /// The disk that receives the replacement replica.
    pub to: DiskId,
}

/// The scope of a manual rebalance, which uses a tighter margin than automatic balancing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceRequest {
    /// Whether the request covers all volumes.
    pub all: bool,
    /// The individually requested volumes.
    pub volumes: BTreeSet<VolumeId>,
}

/// The rules of a volume without constraints.
static NO_RULES: PlacementRules = PlacementRules { tags: BTreeSet::new(), zones: ZonePolicy::Soft };

impl Catalogue {
    /// The tags of a node or disk: those from the node's configuration, and those that operators
    /// added.
    #[must_use]
    pub fn tags(&self, owner: TagOwner) -> (Tags, Tags) {
        let tags = match owner {
            TagOwner::Node(id) => self.node(id).map(|it| (&it.configured_tags, &it.added_tags)),
            TagOwner::Disk(id) => self.drive(id).map(|it| (&it.configured_tags, &it.added_tags)),
        };
        tags.map(|(configured, added)| (configured.clone(), added.clone())).unwrap_or_default()
    }

    /// A disk's effective tags, which are its own and its node's.
    #[must_use]
    pub fn disk_tags(&self, disk: DiskId) -> Tags {
        let node = self.drive(disk.drive()).map(|disk| TagOwner::Node(disk.node));
        let owners = node.into_iter().chain([TagOwner::Disk(disk.drive())]);
        let both = owners.map(|owner| self.tags(owner));
        both.flat_map(|(declared, given)| declared.into_iter().chain(given)).collect()
    }

    /// A volume's placement rules. An unknown volume has no constraints.
    #[must_use]
    pub fn placement_rules(&self, volume: VolumeId) -> &PlacementRules {
        self.volume(volume).map_or(&NO_RULES, |volume| &volume.settings.rules)
    }

    /// A disk's fill limits, if it overrides the configured ones.
    #[must_use]
    pub fn fill_limits(&self, drive: DriveId) -> Option<FillLimits> {
        self.drive(drive)?.fill_limits
    }

    /// The fill limit that a disk had reached when it was last measured.
    #[must_use]
    pub fn fullness(&self, disk: DiskId) -> Fullness {
        self.part(disk).map(|disk| disk.fullness).unwrap_or_default()
    }

    /// The pending move of a replica, if any.
    #[must_use]
    pub fn replica_move(&self, replica: ReplicaId) -> Option<ReplicaMove> {
        let stripe = self.volumes.find_stripes(IndexKey::Moving(replica)).next()?;
        Some(ReplicaMove { stripe: stripe.id, to: *stripe.replica_moves.get(&replica)? })
    }

    /// All pending replica moves.
    pub fn replica_moves(&self) -> impl Iterator<Item = (ReplicaId, ReplicaMove)> {
        let [first, last] = [0, u128::MAX].map(|id| IndexKey::Moving(ReplicaId::from_u128(id)));
        self.volumes.find_between(first, last).filter_map(|(key, stripe)| {
            let IndexKey::Moving(replica) = key else { return None };
            let to = *stripe.replica_moves.get(replica)?;
            Some((*replica, ReplicaMove { stripe: stripe.id, to }))
        })
    }

    /// The scope of the manual rebalance in progress.
    #[must_use]
    pub fn rebalance(&self) -> &RebalanceRequest {
        &self.cluster.rebalance
    }

    /// Whether a move or a drain is replacing this replica. It stays until its replacement is in
    /// sync.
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
        change: impl Fn(&mut Tags, &mut Tags) -> Result<(), Rejected>,
    ) -> CommandResult {
        match owner {
            TagOwner::Node(id) => {
                self.update_node(id, |it| change(&mut it.configured_tags, &mut it.added_tags))??;
            }
            TagOwner::Disk(id) => {
                self.update_drive(id, |it| change(&mut it.configured_tags, &mut it.added_tags))??;
            }
        }
        Ok(CommandOutcome::Done)
    }

    pub(super) fn declare_tags(&mut self, owner: TagOwner, tags: &Tags) -> CommandResult {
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
    ) -> CommandResult {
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

    pub(super) fn move_replica(
        &mut self,
        stripe: StripeId,
        generation: Generation,
        replica: ReplicaId,
        to: DiskId,
    ) -> CommandResult {
        let node = self.known_part(to)?.drive.node;
        let (volume, mut held) = self.active_stripe(stripe)?;
        let Some(copy) = held.set.all().find(|copy| copy.replica == replica).copied() else {
            return Err(Rejected::NoReplica { volume: volume.id, replica });
        };
        check_generation(&held.set, generation)?;
        let is_successor = |other: &ReplicaMember| {
            self.feature_level() >= FeatureLevel::V9
                && other.disk == to
                && held.set.learners.contains(other)
                && held.set.members.contains(&copy)
        };
        if copy.disk != to && held.set.all().any(|it| it.node == node && !is_successor(it)) {
            return Err(Rejected::Members("each member must be on a different node".to_owned()));
        }
        // A new generation invalidates all proposals that were based on the old set.
        held.set.generation = generation.next();
        match copy.disk == to {
            true => held.replica_moves.remove(&replica),
            false => held.replica_moves.insert(replica, to),
        };
        Ok(self.store_stripe(volume, held))
    }

    pub(super) fn set_fill_limits(
        &mut self,
        drive: DriveId,
        limits: Option<FillLimits>,
    ) -> CommandResult {
        self.update_drive(drive, |held| held.fill_limits = limits)?;
        limits.map(check_limits).transpose()?;
        Ok(CommandOutcome::Done)
    }

    pub(super) fn note_fullness(&mut self, disk: DiskId, fullness: Fullness) -> CommandResult {
        let mut drive = self.known_part(disk)?.drive.clone();
        drive.parts.iter_mut().filter(|it| it.id == disk).for_each(|it| it.fullness = fullness);
        self.drives.put(drive.id, drive);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn set_rebalance(
        &mut self,
        volume: Option<VolumeId>,
        wanted: bool,
    ) -> CommandResult {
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
