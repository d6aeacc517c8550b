//! Tells an engine which of its members are in other zones.

use super::{AttachedVolumeNo, ShardCore, attached_volume::AttachedVolume};
use holdfast_types::NodeId;
use std::collections::BTreeSet;

/// Where a volume's reads may overflow to when the nearest replica is busy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadZones {
    /// The nodes in the engine's zone that hold a replica.
    pub near: BTreeSet<NodeId>,
    /// Whether reads may overflow to the other nodes too.
    pub may_cross: bool,
}

impl ShardCore {
    /// Lets a volume's reads overflow. Until this call, they go to the nearest replica.
    pub fn set_read_zones(&mut self, attached_volume: AttachedVolumeNo, zones: ReadZones) {
        if let Some(volume) = self.attached_volumes.get_mut(attached_volume) {
            volume.read_zones = Some(zones);
            volume.apply_read_zones();
        }
    }
}

impl AttachedVolume {
    pub(super) fn apply_read_zones(&mut self) {
        let Some(zones) = &self.read_zones else { return };
        let far = self
            .known()
            .filter(|(_, it)| !zones.near.contains(&it.spec.node))
            .map(|(id, _)| id)
            .collect();
        self.engine.set_read_zones(far, zones.may_cross);
    }
}
