//! Removes a lost node together with the volumes in the trash that only it holds (ADR 0134).

use super::Catalogue;
use crate::repair_controller::trash::may_free_nothing;
use crate::{Command, CommandResult, FeatureLevel, StripeRef, TrashChange, Volume};
use holdfast_types::{NodeId, VolumeId};
use serde::{Deserialize, Serialize};

/// The removal of a lost node, which purges volumes from the trash. If the removal is rejected,
/// nothing is purged. Log entries encode these fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteOff {
    /// The node to remove.
    pub node: NodeId,
    /// How the node leaves.
    pub removal: Removal,
    /// The volumes, each with the [`Volume::trash_version`] that the proposer has seen.
    pub stays: Vec<(VolumeId, u32)>,
}

/// The ways in which a lost node leaves the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// As by [`Command::RemoveNode`] with `force`.
    Forced,
    /// As by [`Command::ForgetNode`].
    Forgotten,
}

impl From<WriteOff> for Command {
    fn from(write_off: WriteOff) -> Self {
        Self::Trash(TrashChange::WriteOff(write_off))
    }
}

impl Catalogue {
    /// Plans the removal of `node`, which the caller must know to be lost. It returns `None` if no volume
    /// can be written off, or if some members could not apply the command.
    #[must_use]
    pub fn plan_write_off(&self, node: NodeId, removal: Removal) -> Option<WriteOff> {
        let lost = self.trash().filter(|it| self.is_lost_with(it, node));
        let stays = Vec::from_iter(lost.map(|it| (it.id, it.trash_version)));
        let is_possible = self.feature_level() >= FeatureLevel::V9 && !stays.is_empty();
        is_possible.then_some(WriteOff { node, removal, stays })
    }

    /// Whether a volume in the trash cannot be undeleted without `node`, and would expire without a trace.
    /// The replica sets of an unconfirmed volume may be outdated, so they prove nothing.
    fn is_lost_with(&self, volume: &Volume, node: NodeId) -> bool {
        let is_only_there = |it: StripeRef<'_>| it.set.all().all(|copy| copy.node == node);
        volume.trash_term().is_some()
            && !volume.is_unconfirmed()
            && volume.stripes().any(is_only_there)
            && !may_free_nothing(self, volume.id)
    }

    pub(super) fn write_off(&mut self, write_off: &WriteOff) -> CommandResult {
        let WriteOff { node, removal, ref stays } = *write_off;
        for &(id, version) in stays {
            // A volume that has changed since the plan stays. If it needs the node, the removal fails.
            if self.stay(id, version).is_some_and(|it| self.is_lost_with(it, node)) {
                let of_classes = self.snapshots_of(id).filter(|it| it.is_of_class());
                let snapshots = Vec::from_iter(of_classes.map(|it| it.id));
                self.purge_from_trash(id, version, &snapshots)?;
            }
        }
        match removal {
            Removal::Forced => self.remove_node(node, true),
            Removal::Forgotten => self.forget_node(node),
        }
    }
}
