//! Spread groups, reserved space and the limit on overcommitment (ADR 0111).

use super::{Catalogue, IndexKey};
use crate::{
    CommandOutcome, CommandResult, Drive, LifecyclePhase, Rejected, StripeRef, Tag, Volume,
};
use holdfast_types::{DiskId, DriveId, NodeId, VolumeId, size};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// A change of how volumes share disks. Log entries encode it by position, so variants are appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProvisioningChange {
    /// Sets [`crate::VolumeSettings::spread_group`].
    SpreadGroup(VolumeId, Option<Tag>),
    /// Sets [`crate::VolumeSettings::reserve`]. The proposer has claimed the space on the volume's disks.
    Reserve(VolumeId, bool),
    /// Sets [`Catalogue::overcommit_percent`].
    Overcommit(Option<u32>),
    /// Sets [`Catalogue::default_replicas`]. It needs feature level 9.
    DefaultReplicas(Option<u8>),
    /// Sets [`Node::is_tie_breaker`](crate::Node::is_tie_breaker). It needs feature level 9.
    TieBreaker(NodeId, bool),
}

impl Volume {
    /// Whether the volume may still be filled, unlike a deleted volume or a snapshot view.
    #[must_use]
    pub fn is_provisioned(&self) -> bool {
        self.phase == LifecyclePhase::Active && !self.is_retained() && !self.name.is_snapshot_view()
    }

    /// Whether its disks keep the space to fill and overwrite it.
    #[must_use]
    pub fn has_reserved_space(&self) -> bool {
        self.settings.reserve && self.is_provisioned()
    }

    /// The spread group in which the volume counts.
    #[must_use]
    pub fn active_group(&self) -> Option<&Tag> {
        self.settings.spread_group.as_ref().filter(|_| self.is_provisioned())
    }
}

impl StripeRef<'_> {
    /// The data of one replica when the volume is full.
    #[must_use]
    pub fn full_bytes(&self) -> u64 {
        self.id.place().share_of(self.volume.size_bytes)
    }
}

impl Catalogue {
    /// The volumes that count in a spread group.
    pub fn spread_group(&self, name: Tag) -> impl Iterator<Item = &Volume> {
        self.volumes.find(IndexKey::Group(Arc::new(name)))
    }

    /// The stripes for which a disk keeps space.
    pub fn reserved_on(&self, disk: DiskId) -> impl Iterator<Item = StripeRef<'_>> {
        self.volumes.find_stripes(IndexKey::Reserved(disk))
    }

    /// The combined size of a drive's reserved replicas.
    #[must_use]
    pub fn reserved_bytes(&self, drive: DriveId) -> u64 {
        self.bytes_on(drive, IndexKey::Reserved)
    }

    /// The combined size of a drive's replicas of [provisioned](Volume::is_provisioned) volumes.
    #[must_use]
    pub fn provisioned_bytes(&self, drive: DriveId) -> u64 {
        self.bytes_on(drive, IndexKey::Disk) - self.bytes_on(drive, IndexKey::Unprovisioned)
    }

    fn bytes_on(&self, drive: DriveId, key: fn(DiskId) -> IndexKey) -> u64 {
        let bytes: u128 = drive.parts().map(|it| self.volumes.totals(&key(it)).size_bytes).sum();
        bytes.try_into().unwrap_or(u64::MAX)
    }

    /// The limit on each drive's provisioned bytes, in percent of its capacity.
    #[must_use]
    pub fn overcommit_percent(&self) -> Option<u32> {
        self.cluster.overcommit_percent
    }

    /// The number of replicas of a new volume that names none, if an operator has chosen it.
    #[must_use]
    pub fn default_replicas(&self) -> Option<u8> {
        self.cluster.default_replicas
    }

    /// The number of nodes whose role lets them hold replicas.
    #[must_use]
    pub fn replica_node_count(&self) -> usize {
        self.storage_nodes().filter(|it| !it.is_tie_breaker).count()
    }

    /// The size that the limit on overcommitment still allows on a drive, if there is a limit.
    #[must_use]
    pub fn provisionable_bytes(&self, drive: &Drive) -> Option<u64> {
        let limit = u128::from(drive.capacity_bytes) * u128::from(self.overcommit_percent()?) / 100;
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        Some(limit.saturating_sub(self.provisioned_bytes(drive.id)))
    }

    /// Checks that each replica of `volume` may add `bytes` to what its drive has provisioned.
    pub(super) fn check_overcommit(&self, volume: &Volume, bytes: u64) -> Result<(), Rejected> {
        let Some(percent) = self.overcommit_percent().filter(|_| volume.is_provisioned()) else {
            return Ok(());
        };
        let mut added = BTreeMap::<DriveId, u64>::new();
        volume.copies().for_each(|it| *added.entry(it.disk.drive()).or_default() += bytes);
        for (drive, needed) in added.into_iter().filter_map(|it| Some((self.drive(it.0)?, it.1))) {
            if let Some(left) = self.provisionable_bytes(drive).filter(|left| *left < needed) {
                return Err(Rejected::NoPlacement(format!(
                    "volume {} would add {} to disk {} of {}, but the limit on overcommitment of \
                     {percent} % leaves {}; delete volumes, or raise the limit",
                    volume.name,
                    size::show(needed),
                    drive.path,
                    self.known_node(drive.node)?.name,
                    size::show(left)
                )));
            }
        }
        Ok(())
    }

    pub(super) fn change_provisioning(&mut self, change: &ProvisioningChange) -> CommandResult {
        match change {
            ProvisioningChange::SpreadGroup(id, name) => {
                self.set(*id, |it| it.spread_group = Some(name.clone()))
            }
            ProvisioningChange::Reserve(id, reserve) => {
                self.set(*id, |it| it.reserve = Some(*reserve))
            }
            ProvisioningChange::DefaultReplicas(replicas) => {
                replicas.map(|it| super::check_numbers(it, 1)).transpose()?;
                self.cluster_mut().default_replicas = *replicas;
                Ok(CommandOutcome::Done)
            }
            ProvisioningChange::TieBreaker(node, is_tie_breaker) => {
                self.update_node(*node, |it| it.is_tie_breaker = *is_tie_breaker)?;
                Ok(CommandOutcome::Done)
            }
            ProvisioningChange::Overcommit(percent) => {
                self.cluster_mut().overcommit_percent = *percent;
                Ok(CommandOutcome::Done)
            }
        }
    }
}
