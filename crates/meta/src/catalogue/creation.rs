//! The creation of a volume, whatever its source (ADR 0109).

use super::limits::{check_block, check_size, check_tags};
use super::repair_state::check_numbers;
use crate::{
    BackupChange, Catalogue, Command, CommandResult, Inflow, InflowStage, NewVolume,
    PlacementRules, ProvisioningChange, Rejected, ReplicaMember, ReplicaSet, RestorePoint,
    ScheduleKey, ScheduleSpec, SettingsPatch, Stripe, Tag, TargetName, Volume, VolumeSettings,
    VolumeSummary,
};
use holdfast_types::{Qos, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Everything about a new volume. Log entries encode these fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Creation {
    /// The volume, and the members of its first stripe.
    pub volume: NewVolume,
    /// The members of each further stripe. Those of a clone are derived from its source instead.
    pub further: Vec<Vec<ReplicaMember>>,
    /// The placement rules for the volume's replicas.
    pub rules: PlacementRules,
    /// The volume's wrapped key, if it is encrypted. A clone has the key of its source.
    pub wrapped_key: Option<String>,
    /// Whether a stripe may have fewer members than replicas. The repair controller adds the others.
    pub degraded: bool,
    /// Where the data comes from.
    pub source: VolumeSource,
    /// The settings that differ from their defaults.
    pub settings: Vec<InitialSetting>,
}

/// The first contents of a volume. Variants are appended. Each `String` describes the source for
/// [`BackupState::restored_from`](crate::BackupState::restored_from).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeSource {
    /// The volume reads as zeroes.
    #[default]
    Empty,
    /// The volume shares the blocks of a snapshot. A hidden snapshot is deleted in the same entry.
    Clone(SnapshotId),
    /// The volume copies a snapshot of this volume, which has other stripes.
    Copy(VolumeId, SnapshotId, String),
    /// The volume copies one state of a stored volume.
    Restore {
        /// The backup target.
        target: TargetName,
        /// The stored volume.
        repository: VolumeId,
        /// See [`RestorePoint::Stored`].
        point: String,
        /// The description.
        from: String,
    },
    /// The volume follows this stored volume in a target.
    Standby(TargetName, VolumeId, String),
}

/// What a new volume has beyond the defaults. Variants are appended. Only level 8 uses those for
/// single settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InitialSetting {
    /// No [`VolumeSettings::min_replicas`] is set.
    DefaultMinimum,
    /// See [`VolumeSettings::qos`].
    Qos(Qos),
    /// See [`VolumeSettings::keep_local`].
    KeepLocal,
    /// See [`VolumeSettings::labels`].
    Labels(BTreeMap<String, String>),
    /// One of [`Volume::schedules`].
    Schedule(ScheduleKey, Box<ScheduleSpec>),
    /// Continuous protection in a target, with its retention in seconds.
    Protection(TargetName, u64),
    /// See [`VolumeSettings::cross_zone_reads`].
    CrossZoneReads,
    /// See [`VolumeSettings::spread_group`].
    SpreadGroup(Tag),
    /// See [`VolumeSettings::reserve`].
    Reserve,
    /// See [`BackupState::spared`](crate::BackupState::spared).
    Spare(BTreeSet<VolumeId>),
    /// The settings that the other fields of the creation do not hold.
    Patch(Box<SettingsPatch>),
}

impl InitialSetting {
    /// The command that gives this setting to an existing volume with this many `replicas`.
    #[must_use]
    pub fn command(self, volume: VolumeId, replicas: u8) -> Command {
        match self {
            Self::Patch(patch) => Command::ChangeSettings { volume, patch },
            Self::DefaultMinimum => Command::SetReplicasWithDefaultMinimum { volume, replicas },
            Self::Qos(qos) => Command::SetQos { volume, qos },
            Self::CrossZoneReads => Command::SetCrossZoneReads { volume, allowed: true },
            Self::SpreadGroup(name) => {
                Command::Provisioning(ProvisioningChange::SpreadGroup(volume, Some(name)))
            }
            Self::Reserve => Command::Provisioning(ProvisioningChange::Reserve(volume, true)),
            Self::Spare(spared) => Command::Trash(crate::TrashChange::Spare(volume, spared)),
            Self::KeepLocal => Command::KeepLocal { volume, local: true },
            Self::Labels(labels) => {
                let changes = labels.into_iter().map(|(key, value)| (key, Some(value))).collect();
                Command::LabelVolume { volume, changes }
            }
            Self::Schedule(key, spec) => {
                let (volume, spec) = (Some(volume), Some(spec));
                Command::Backup(BackupChange::PutSchedule { volume, key, spec })
            }
            Self::Protection(target, keep_s) => {
                let protection = Some((target, keep_s));
                Command::Backup(BackupChange::Protect { volume, protection })
            }
        }
    }
}

impl VolumeSource {
    /// The inflow that fills the volume, and the description of its source.
    #[must_use]
    pub fn inflow(&self) -> Option<(Inflow, String)> {
        let restore = |point| InflowStage::Restore { point, cursor: 0, done_bytes: 0 };
        let (target, repository, stage, from) = match self.clone() {
            Self::Empty | Self::Clone(_) => return None,
            Self::Copy(volume, snapshot, from) => {
                (Inflow::copy_target(), volume, restore(RestorePoint::Snapshot(snapshot)), from)
            }
            Self::Restore { target, repository, point, from } => {
                (target, repository, restore(RestorePoint::Stored(point)), from)
            }
            Self::Standby(target, repository, from) => {
                let stage = InflowStage::Standby { position: String::new(), promote: false };
                (target, repository, stage, from)
            }
        };
        Some((Inflow { target, repository, stage }, from))
    }

    /// The inverse of [`Self::inflow`].
    pub(crate) fn of(Inflow { target, repository, stage }: Inflow, from: String) -> Self {
        match stage {
            InflowStage::Restore { point: RestorePoint::Snapshot(id), .. } => {
                Self::Copy(repository, id, from)
            }
            InflowStage::Restore { point: RestorePoint::Stored(point), .. } => {
                Self::Restore { target, repository, point, from }
            }
            InflowStage::Standby { .. } => Self::Standby(target, repository, from),
        }
    }
}

/// An empty, unstriped and unencrypted volume with all its replicas and default settings.
impl From<NewVolume> for Creation {
    fn from(volume: NewVolume) -> Self {
        let (further, rules, wrapped_key, degraded, source, settings) = Default::default();
        Self { volume, further, rules, wrapped_key, degraded, source, settings }
    }
}

impl Creation {
    /// Gives the volume these settings. Its members and its source must be set already.
    #[must_use]
    pub fn with_settings(mut self, settings: &VolumeSettings) -> Self {
        let (replicas, members) = (settings.replicas, self.volume.members.len());
        let min_replicas =
            settings.min_replicas.unwrap_or(crate::default_minimum(replicas, members));
        (self.volume.replicas, self.volume.min_replicas) = (replicas, min_replicas);
        self.rules.clone_from(&settings.rules);
        self.degraded = members < replicas.into()
            || self.source != VolumeSource::Empty
            || self.volume.id.is_striped();
        let mut held = VolumeSettings::new(replicas, Some(min_replicas));
        held.rules.clone_from(&self.rules);
        let patch = SettingsPatch::between(&held, settings);
        if patch != SettingsPatch::default() {
            // The labels come before the schedules, which they can select.
            self.settings.insert(0, InitialSetting::Patch(Box::new(patch)));
        }
        self
    }
}

impl Catalogue {
    pub(super) fn create(&mut self, new: &Creation) -> CommandResult {
        let created = match new.source {
            VolumeSource::Clone(snapshot) => self.create_clone(snapshot, new.clone())?,
            _ => self.add_volume(new)?,
        };
        if let Some((inflow, from)) = new.source.inflow() {
            self.update(new.volume.id, |it| it.backups.restored_from = Some(from))?;
            self.begin_inflow(new.volume.id, &inflow)?;
        }
        for setting in &new.settings {
            self.dispatch(&setting.clone().command(new.volume.id, new.volume.replicas))?;
        }
        Ok(created)
    }

    /// Adds the volume's record with all its stripes, at generation 1 and epoch 0.
    pub(super) fn add_volume(&mut self, new: &Creation) -> CommandResult {
        let NewVolume { id, history, replicas, min_replicas, .. } = new.volume;
        let mut volume = Volume::from(VolumeSummary::from(new.volume.clone()));
        volume.wrapped_key.clone_from(&new.wrapped_key);
        volume.settings.rules.clone_from(&new.rules);
        if volume.id != id || id.stripes().len() != new.further.len() + 1 {
            return Err(Rejected::Members("each stripe must have its members".to_owned()));
        }
        for (id, members) in id.stripes().skip(1).zip(&new.further) {
            let set = ReplicaSet::first(members.clone());
            volume.stripes.push(Stripe::new(id, history.on(id.place()), set, min_replicas));
        }
        new.wrapped_key.as_deref().map(super::security::check_wrapped).transpose()?;
        check_tags(&new.rules.tags)?;
        if self.volume(id).is_some() {
            return Err(Rejected::Exists(id));
        }
        if self.by_name(&volume.name).is_some() {
            return Err(Rejected::NameTaken(volume.name));
        }
        check_size(volume.size_bytes)?;
        check_block(volume.logical_block_bytes)?;
        check_numbers(replicas, min_replicas)?;
        self.check_first_sets(&volume, new.degraded)?;
        self.check_room_for_stripes(volume.stripes.len())?;
        self.check_overcommit(&volume, volume.replica_bytes())?;
        Ok(self.store(volume))
    }

    fn check_first_sets(&self, volume: &Volume, degraded: bool) -> Result<(), Rejected> {
        let no = |cause: &str| Err(Rejected::Members(cause.to_owned()));
        let wanted = usize::from(volume.settings.replicas);
        let fewest = if degraded { 1 } else { wanted };
        for members in volume.stripes.iter().map(|it| &it.set.members) {
            if !(fewest..=wanted).contains(&members.len()) {
                return no("a new volume must have one member for each replica");
            }
            if BTreeSet::from_iter(members.iter().map(|it| it.node)).len() != members.len() {
                return no("each member must be on a different node");
            }
        }
        volume.voters().try_for_each(|member| self.check_location(member))?;
        let mut seen = BTreeSet::new();
        if volume.voters().any(|it| !seen.insert(it.replica) || self.is_listed(it.replica)) {
            return no("each member must have a unique replica id");
        }
        Ok(())
    }
}
