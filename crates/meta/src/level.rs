//! Feature levels: which commands and messages every node of a cluster understands (ADR 0046).

use crate::{
    Access, Command, ComputeChange, InitialSetting, ProvisioningChange, SecurityChange,
    SnapshotChange, TrashChange, command::Released,
};
use holdfast_trust::{Grant, Right};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A set of commands, messages and stored formats. Each level includes all lower ones.
///
/// This is a number and not an enum, so that a release can decode the levels of later releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeatureLevel(u16);

impl FeatureLevel {
    /// Release 0.1: volumes with a fixed set of replicas.
    pub const V1: Self = Self(1);
    /// Release 0.2: repair, relays, reservations, placement rules, attachment numbers and security.
    pub const V2: Self = Self(2);
    /// Release 0.5: disk drains, moves within a node, and readers. It is the first stored level.
    pub const V3: Self = Self(3);
    /// Release 0.5: snapshots and clones.
    pub const V4: Self = Self(4);
    /// Release 0.5: backups, continuous protection and live diagnostics.
    pub const V5: Self = Self(5);
    /// Release 0.6: checks of backup targets, restore drills, calendar schedules, deletion
    /// protection, redirected blocks, compute nodes, and the markers of restores and standbys.
    pub const V6: Self = Self(6);
    /// Release 0.7: preconditions on every command, default minimums, listings of backup targets,
    /// conditions about clocks, and striped volumes.
    pub const V7: Self = Self(7);
    /// Release 0.8: the trash, and lower bounds of the replicas' progress.
    pub const V8: Self = Self(8);
    /// Release 0.9: volumes in the trash give up single replicas, and are written off with a lost node.
    pub const V9: Self = Self(9);
    /// The highest level that this release supports.
    pub const NEWEST: Self = Self::V9;

    /// The level with this number, which this release need not support.
    #[must_use]
    pub const fn new(number: u16) -> Self {
        Self(number)
    }

    /// The level's number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Command {
    /// The lowest level at which every node decodes this command and gives it the same meaning.
    #[must_use]
    pub fn minimum_level(&self) -> FeatureLevel {
        use ProvisioningChange::{DefaultReplicas, TieBreaker};
        let released = || Released::of(self).as_ref().map(Released::level);
        match self {
            Self::Snapshot(SnapshotChange::RestartClone { .. }) => FeatureLevel::V6,
            Self::Attach { access: Access::Restricted { .. }, .. }
            | Self::Compute(ComputeChange::Restrict { .. } | ComputeChange::Rekey { .. })
            | Self::Security(SecurityChange::Grant(_, Grant { right: Right::Restricted(_), .. })) => {
                FeatureLevel::V8
            }
            Self::Provisioning(DefaultReplicas(_) | TieBreaker(..))
            | Self::Trash(
                TrashChange::GiveWay(_)
                | TrashChange::SetTerm(..)
                | TrashChange::Spare(..)
                | TrashChange::WriteOff(_),
            ) => FeatureLevel::V9,
            Self::ChangeSettings { patch, .. } => self.tag_level().max(patch.level()),
            Self::CreateVolume(new) => released().unwrap_or_else(|| {
                let command = |it: InitialSetting| it.command(new.volume.id, new.volume.replicas);
                let commands = new.settings.iter().cloned().map(command);
                commands.map(|it| it.minimum_level()).fold(self.tag_level(), Ord::max)
            }),
            Self::If { command, .. } => {
                released().unwrap_or_else(|| FeatureLevel::V7.max(command.minimum_level()))
            }
            Self::Backup(change) => change.minimum_level(),
            // The command needs the level that it sets, so an ordinary proposal cannot raise the
            // level.
            Self::RaiseFeatureLevel { level } => self.tag_level().max(*level),
            _ => released().unwrap_or_else(|| self.tag_level()),
        }
    }
}
