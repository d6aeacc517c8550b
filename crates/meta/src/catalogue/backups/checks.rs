//! The cluster's record of what its backup targets hold, and of the results of its checks (ADR
//! 0066).
//!
//! No deletion depends on these records. An outdated record only detects less damage, until the
//! next check.

use crate::{Catalogue, Rejected, TargetName, Volume};
use holdfast_types::VolumeId;
use serde::{Deserialize, Serialize};

/// The known state of the stored volume that a volume backs up to. When a report is merged in,
/// default values and object numbers below the recorded ones are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCheck {
    /// The stored volume.
    pub repository: VolumeId,
    /// The number of the newest root that a node has seen.
    pub root: u64,
    /// The number that follows the last log object seen by any node, and the same position in the
    /// JSON format of `holdfast-backup`.
    pub log: (u64, String),
    /// The generation of the last promotion seen by any node, and that promotion in the JSON format
    /// of `holdfast-backup`.
    pub promotion: (u64, String),
    /// The number of the root at the last check, and a description of the damage that it found.
    pub damage: (u64, Option<String>),
    /// The Unix time in milliseconds of the last daily check, and where the next one starts to
    /// read.
    pub daily: (u64, u64),
    /// The Unix time of the last check of any kind, or 0.
    pub checked_ms: u64,
    /// The Unix time at which the checks had last read all data, or 0.
    pub read_ms: u64,
}

impl Volume {
    /// The record of the stored volume that this volume writes to in `target`. A standby has none.
    #[must_use]
    pub fn backup_check(&self, target: &TargetName) -> Option<&BackupCheck> {
        let check = self.backups.targets.get(target)?.check.as_ref();
        check.filter(|it| it.repository == self.repository(target) && !self.is_standby())
    }

    /// What the last check has found damaged in `target`.
    #[must_use]
    pub fn backup_damage(&self, target: &TargetName) -> Option<&String> {
        self.backup_check(target)?.damage.1.as_ref()
    }
}

impl Catalogue {
    pub(super) fn note_check(
        &mut self,
        id: VolumeId,
        target: &TargetName,
        new: &BackupCheck,
    ) -> Result<(), Rejected> {
        self.backup_target(target)?;
        let mut volume = self.active(id)?;
        // Ignore reports about other repositories. A standby reports its promotion before its role
        // changes, so compare with the repository that it follows.
        let followed = volume.inflow().filter(|it| volume.is_standby() && it.target == *target);
        if followed.map_or(volume.repository(target), |it| it.repository) != new.repository {
            return Ok(());
        }
        let (old, new) = (volume.backup_check(target).cloned().unwrap_or_default(), new.clone());
        let merged = BackupCheck {
            repository: new.repository,
            root: old.root.max(new.root),
            log: old.log.max(new.log),
            promotion: old.promotion.max(new.promotion),
            damage: if new.damage.0 >= old.damage.0 { new.damage } else { old.damage },
            // New timestamps win even if they are lower, because a clock may once have been far
            // ahead.
            daily: if new.daily.0 > 0 { new.daily } else { old.daily },
            checked_ms: if new.checked_ms > 0 { new.checked_ms } else { old.checked_ms },
            read_ms: if new.read_ms > 0 { new.read_ms } else { old.read_ms },
        };
        volume.target_record(target).check = Some(merged);
        self.volumes.put(volume);
        Ok(())
    }
}
