//! A request for a new volume, and its comparison with a volume that has the name already.

use super::{Difference, Refusal};
use holdfast_api::types::{CreateVolume, VolumePatch};
use holdfast_cluster::volume_settings::resolve;
use holdfast_meta::{
    Catalogue, FeatureLevel, InitialSetting, SettingsPatch, Volume, VolumeName, VolumeSettings,
    VolumeSource,
};
use holdfast_types::{BLOCK_BYTES, Epoch, STRIPES_MAX};

/// A request for a volume that gets disks of its own: an empty one, a restore, a standby, or a clone
/// with other stripes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub name: VolumeName,
    /// What the caller has asked for.
    pub create: CreateVolume,
    /// The settings from the source, which those in `create` replace.
    pub inherited: Option<VolumeSettings>,
    pub source: VolumeSource,
    /// The volume's schedules and protection, and the deleted volumes that it spares.
    pub extras: Vec<InitialSetting>,
}

impl Request {
    pub fn empty(name: VolumeName, create: CreateVolume) -> Self {
        Self { name, create, inherited: None, source: VolumeSource::Empty, extras: Vec::new() }
    }

    pub(super) fn stripes(&self) -> u8 {
        self.create.stripes.unwrap_or(1)
    }

    /// Whether neither the caller nor the source has chosen the number of replicas.
    pub(super) fn has_default_count(&self) -> bool {
        self.inherited.is_none() && self.create.settings.replicas.is_none()
    }

    /// Checks the request, and returns the settings that the volume should have in the end.
    pub(super) fn settings(
        &self,
        catalogue: &Catalogue,
        default_replicas: u8,
    ) -> Result<VolumeSettings, Refusal> {
        check_size(self.create.size_bytes)?;
        check_stripes(self.stripes())?;
        let defaults = VolumeSettings::new(default_replicas, None);
        let base = self.inherited.as_ref().unwrap_or(&defaults);
        let mut settings = resolve(&self.create.settings, base)?;
        settings.check()?;
        if !catalogue.defaults_to_two_copies() {
            settings.min_replicas.get_or_insert(1);
        }
        Ok(settings)
    }

    /// Checks that `held` is the requested volume, and returns what it still lacks.
    pub(super) fn repeat(&self, held: &Volume) -> Result<SettingsPatch, Refusal> {
        if held.backups.restored_from != self.source.inflow().map(|(_, from)| from) {
            return Err(Refusal::Exists(held.name.clone(), Difference::Source));
        }
        let defaults = VolumeSettings::new(1, None);
        compare(held, &self.create, self.inherited.as_ref().unwrap_or(&defaults))
    }
}

/// Rejects a size that is zero or not block-aligned. The catalogue enforces the maximum.
pub fn check_size(bytes: u64) -> Result<(), Refusal> {
    match bytes.max(1).checked_next_multiple_of(BLOCK_BYTES as u64) {
        Some(next_valid) if next_valid != bytes => Err(Refusal::Size { bytes, next_valid }),
        _ => Ok(()),
    }
}

pub fn check_stripes(count: u8) -> Result<(), Refusal> {
    (1..=STRIPES_MAX).contains(&count).then_some(()).ok_or(Refusal::Stripes)
}

/// The feature level at which a volume can have these settings and this many stripes.
pub fn required_level(settings: &VolumeSettings, stripes: u8) -> FeatureLevel {
    let defaults = VolumeSettings::new(settings.replicas, settings.min_replicas);
    let striping = if stripes > 1 { FeatureLevel::V7 } else { FeatureLevel::V1 };
    SettingsPatch::between(&defaults, settings).level().max(striping)
}

/// Checks that an existing volume matches a request, which makes creation idempotent. Placement rules
/// that the request omits must be those of `base`.
///
/// The result is what the volume gets instead of being refused: see [`take_lacking`]. Below feature
/// level 3, an interrupted attempt can also have left it with too few replicas.
pub fn compare(
    held: &Volume,
    create: &CreateVolume,
    base: &VolumeSettings,
) -> Result<SettingsPatch, Refusal> {
    let (has, is_encrypted) = (&held.settings, held.wrapped_key.is_some());
    let asked = resolve(&create.settings, has)?;
    let VolumePatch { min_replicas, .. } = create.settings;
    let is_unfinished =
        create.allow_degraded && held.epoch == Epoch::ZERO && has.replicas < asked.replicas;
    // A volume that may start degraded can have got a lower minimum than it asked for.
    let is_other_minimum = |least: u8| {
        least < held.min_replicas() || least > held.min_replicas() && !create.allow_degraded
    };
    let mut differing = SettingsPatch::between(has, &asked);
    let final_counts = is_unfinished.then_some((asked.replicas, has.min_replicas));
    let lacking = SettingsPatch {
        counts: differing.counts.take().and(final_counts),
        ..take_lacking(&mut differing, has)
    };
    let is_thin = differing.reserve.take() == Some(true);
    let differences = [
        (held.cloned_from().is_some() != create.source.is_some(), Difference::Source),
        (held.size_bytes != create.size_bytes, Difference::Size(held.size_bytes)),
        (
            create.logical_block_bytes.is_some_and(|it| it != held.logical_block_bytes),
            Difference::BlockSize(held.logical_block_bytes),
        ),
        (create.stripes.is_some_and(|it| it != held.id.stripe_count()), Difference::Stripes),
        (asked.replicas != has.replicas && !is_unfinished, Difference::Replicas(has.replicas)),
        (min_replicas.is_some_and(is_other_minimum), Difference::Minimum(held.min_replicas())),
        (is_encrypted && !create.encrypted, Difference::Encrypted),
        (!is_encrypted && create.encrypted, Difference::Unencrypted),
        (resolve(&create.settings, base)?.rules != has.rules, Difference::Rules),
        (is_thin, Difference::Thin),
        (differing.spread_group.is_some(), Difference::SpreadGroup),
        (differing != SettingsPatch::default(), Difference::Settings),
    ];
    match differences.into_iter().find(|(differs, _)| *differs) {
        Some((_, difference)) => Err(Refusal::Exists(held.name.clone(), difference)),
        None => Ok(lacking),
    }
}

/// Takes those of the `differing` settings that a repeated request gives to the volume that `has` the
/// others. An older feature level sets them in entries of their own, which an interrupted attempt may
/// have missed. The volume never loses a lock or a label this way.
pub fn take_lacking(differing: &mut SettingsPatch, has: &VolumeSettings) -> SettingsPatch {
    SettingsPatch {
        qos: differing.qos.take(),
        cross_zone_reads: differing.cross_zone_reads.take(),
        keep_local: differing.keep_local.take_if(|it| *it),
        deletion_protection: differing.deletion_protection.take_if(|it| *it),
        labels: differing.labels.take_if(|it| it.keys().all(|key| !has.labels.contains_key(key))),
        ..SettingsPatch::default()
    }
}

/// Refuses to give an existing volume a lock or labels from feature level 9 on. A creation is one entry
/// there, so a volume that lacks them was created by a different request.
pub fn check_completion(
    held: &Volume,
    lacking: &SettingsPatch,
    level: FeatureLevel,
) -> Result<(), Refusal> {
    let is_different = lacking.labels.is_some() || lacking.deletion_protection.is_some();
    if is_different && level >= FeatureLevel::V9 {
        return Err(Refusal::Exists(held.name.clone(), Difference::Settings));
    }
    Ok(())
}
