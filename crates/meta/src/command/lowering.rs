//! Lowers a command of the newest feature level to those that an older cluster knows (ADR 0126).
//!
//! What a level cannot express stays in a command of a higher level, which the cluster then refuses.

use super::Command;
use crate::{
    BackupChange, Creation, FeatureLevel, InitialSetting, NewClone, ProvisioningChange,
    ScheduleAction, ScheduleOptions, ScheduleSpec, SettingsPatch, SnapshotChange, VolumeSource,
};
use holdfast_types::VolumeId;
use std::mem::take;

impl Command {
    /// The commands that have this one's effect at `level`, in the order in which to propose them.
    #[must_use]
    pub fn lower(self, level: FeatureLevel) -> Vec<Self> {
        match self {
            Self::ChangeSettings { volume, patch } if level < FeatureLevel::V9 => {
                patch.released_commands(volume)
            }
            other => vec![other.for_level(level)],
        }
    }

    /// Gives a change of a plain schedule the form that a cluster below level 6 needs.
    #[must_use]
    pub fn for_level(self, level: FeatureLevel) -> Self {
        let Self::Backup(BackupChange::PutSchedule { volume: Some(volume), key, spec }) =
            self.clone()
        else {
            return self;
        };
        let (action, name) = key;
        let is_plain = |it: &ScheduleSpec| {
            it.options == ScheduleOptions::default()
                && it.target.is_some() == (action == ScheduleAction::Backup)
        };
        match action {
            _ if level >= FeatureLevel::V6 || !spec.as_deref().is_none_or(is_plain) => self,
            ScheduleAction::Snapshot => {
                let schedule = spec.map(|it| it.schedule);
                Self::Snapshot(SnapshotChange::SetSchedule { volume, name, schedule })
            }
            ScheduleAction::Backup => {
                let schedule = spec.and_then(|it| it.targeted());
                Self::Backup(BackupChange::SetSchedule { volume, name, schedule })
            }
            ScheduleAction::Drill => self,
        }
    }
}

impl SettingsPatch {
    /// One command for each setting. The reservation comes first, because its claim can expire.
    fn released_commands(mut self, volume: VolumeId) -> Vec<Command> {
        use ProvisioningChange::{Reserve, SpreadGroup};
        let released = [
            self.reserve.take().map(|it| Command::Provisioning(Reserve(volume, it))),
            self.spread_group.take().map(|it| Command::Provisioning(SpreadGroup(volume, it))),
            self.keep_local.take().map(|local| Command::KeepLocal { volume, local }),
            self.rules.take().map(|rules| Command::SetPlacementRules { volume, rules }),
            self.counts.take().map(|(replicas, minimum)| match minimum {
                Some(min_replicas) => Command::SetReplicas { volume, replicas, min_replicas },
                None => Command::SetReplicasWithDefaultMinimum { volume, replicas },
            }),
            self.qos.take().map(|qos| Command::SetQos { volume, qos }),
            (self.cross_zone_reads.take())
                .map(|allowed| Command::SetCrossZoneReads { volume, allowed }),
            self.labels.take().map(|changes| Command::LabelVolume { volume, changes }),
            (self.deletion_protection.take())
                .map(|enabled| Command::SetDeletionProtection { volume, enabled }),
        ];
        let rest = (self != Self::default())
            .then(|| Command::ChangeSettings { volume, patch: Box::new(self) });
        released.into_iter().chain([rest]).flatten().collect()
    }

    /// Takes the settings out of a new volume's patch that a creation of level 8 can carry.
    fn take_released(&mut self) -> Vec<InitialSetting> {
        let labels = self.labels.take().map(|changes| {
            changes.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
        });
        let released = [
            self.counts.take_if(|it| it.1.is_none()).map(|_| InitialSetting::DefaultMinimum),
            self.reserve.take_if(|it| *it).map(|_| InitialSetting::Reserve),
            self.spread_group.take().flatten().map(InitialSetting::SpreadGroup),
            self.keep_local.take_if(|it| *it).map(|_| InitialSetting::KeepLocal),
            self.qos.take().map(InitialSetting::Qos),
            self.cross_zone_reads.take_if(|it| *it).map(|_| InitialSetting::CrossZoneReads),
            labels.map(InitialSetting::Labels),
        ];
        released.into_iter().flatten().collect()
    }
}

impl Creation {
    /// The entry that creates the volume at `level`, and the entries that must follow it.
    ///
    /// Level 1 cannot add replicas, so there a volume that `has_default_count` keeps those that it
    /// starts with.
    #[must_use]
    pub fn lower(
        mut self,
        level: FeatureLevel,
        has_default_count: bool,
    ) -> (Command, Vec<Command>) {
        let (id, replicas) = (self.volume.id, self.volume.replicas);
        let mut later = Vec::new();
        if level < FeatureLevel::V9 {
            later.extend(self.take_settings_of_level_9());
        }
        if level < FeatureLevel::V8 {
            later.splice(..0, take(&mut self.settings));
        }
        let mut further = Vec::new();
        if level < FeatureLevel::V3 && self.further.is_empty() {
            let growth = self.take_missing_replicas();
            further.extend(growth.filter(|_| level >= FeatureLevel::V2 || !has_default_count));
        }
        further.extend(later.into_iter().flat_map(|it| it.command(id, replicas).lower(level)));
        let create = match level < FeatureLevel::V8 {
            true => self.into_released_command(),
            false => Command::CreateVolume(Box::new(self)),
        };
        (create, further)
    }

    /// Leaves the settings that level 8 knows, and returns the others.
    fn take_settings_of_level_9(&mut self) -> Vec<InitialSetting> {
        let mut rest = Vec::new();
        for setting in take(&mut self.settings) {
            match setting {
                InitialSetting::Patch(mut patch) => {
                    self.settings.extend(patch.take_released());
                    rest.push(InitialSetting::Patch(patch));
                }
                // Below level 9, only the claims of the restore name the volumes that it spares.
                InitialSetting::Spare(_) => {}
                other => self.settings.push(other),
            }
        }
        rest
    }

    /// Makes this the creation of a volume that wants only its first members, and returns the command
    /// that asks for the others.
    fn take_missing_replicas(&mut self) -> Option<Command> {
        let new = &mut self.volume;
        let (volume, replicas, min_replicas) = (new.id, new.replicas, new.min_replicas);
        let members = u8::try_from(new.members.len()).ok().filter(|it| *it < replicas)?;
        (new.replicas, new.min_replicas) = (members, min_replicas.min(members));
        self.degraded = false;
        Some(Command::SetReplicas { volume, replicas, min_replicas })
    }

    /// Below level 8, clones and unstriped restores have commands of their own.
    fn into_released_command(self) -> Command {
        let (volume, rules) = (self.volume.clone().into(), self.rules.clone());
        match (&self.source, self.source.inflow()) {
            (&VolumeSource::Clone(snapshot), _) => {
                let clone = NewClone { snapshot, volume, rules };
                Command::Snapshot(SnapshotChange::Clone(Box::new(clone)))
            }
            (_, Some((inflow, source))) if self.further.is_empty() => {
                let (volume, wrapped, inflow) =
                    (Box::new(volume), self.wrapped_key, Box::new(inflow));
                Command::Backup(BackupChange::CreateFrom { volume, rules, wrapped, inflow, source })
            }
            _ => Command::CreateVolume(Box::new(self)),
        }
    }
}
