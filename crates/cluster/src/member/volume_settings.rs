//! Translates a volume's settings between the catalogue and JSON, which the API and backups use.

use holdfast_api::types::{
    ErrorBody, ErrorCode, SetQos, StoredSettings, VolumePatch, VolumeQos, ZoneRule,
};
use holdfast_meta::{
    BadTag, CopyKind, PlacementRules, SettingsPatch, Tag, VolumeSettings, ZonePolicy,
};
use holdfast_types::Qos;

/// The name that stands for no spread group.
const NO_GROUP: &str = "none";

/// A setting that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSetting {
    #[error(transparent)]
    Tag(#[from] BadTag),
    #[error("the name of the spread group is not valid")]
    SpreadGroup,
}

impl From<BadSetting> for ErrorBody {
    fn from(bad: BadSetting) -> Self {
        let remedy = match bad {
            BadSetting::Tag(_) => "",
            BadSetting::SpreadGroup => {
                "use 1 to 63 of a-z, A-Z, 0-9, '-', '_' and '.', beginning with a letter or digit"
            }
        };
        Self::new(ErrorCode::Invalid, bad.to_string(), remedy)
    }
}

/// The settings that result if `patch` is applied to `base`. The catalogue checks their ranges.
pub fn resolve(patch: &VolumePatch, base: &VolumeSettings) -> Result<VolumeSettings, BadSetting> {
    let replicas = patch.replicas.unwrap_or(base.replicas);
    let tags = patch.tags.as_ref().map(|all| all.iter().map(|it| it.parse()).collect());
    let rules = PlacementRules {
        tags: tags.transpose()?.unwrap_or_else(|| base.rules.tags.clone()),
        zones: patch.zones.map_or(base.rules.zones, |zones| match zones {
            ZoneRule::Soft => ZonePolicy::Soft,
            ZoneRule::Hard => ZonePolicy::Hard,
        }),
    };
    let SetQos { max_iops, max_bytes_per_s, burst_seconds, weight, cross_zone_reads } = patch.qos;
    let qos = Qos {
        max_iops: max_iops.unwrap_or(base.qos.max_iops),
        max_bytes_per_s: max_bytes_per_s.unwrap_or(base.qos.max_bytes_per_s),
        burst_seconds: burst_seconds.unwrap_or(base.qos.burst_seconds),
        weight: weight.unwrap_or(base.qos.weight),
    };
    let min_replicas = patch.min_replicas.or(base.min_replicas.map(|it| it.min(replicas)));
    let changes = SettingsPatch {
        counts: Some((replicas, min_replicas)),
        rules: Some(rules),
        keep_local: patch.local,
        labels: Some(patch.labels.clone()),
        qos: Some(qos),
        deletion_protection: patch.deletion_protection,
        cross_zone_reads,
        spread_group: patch.spread_group.as_deref().map(spread_group).transpose()?,
        reserve: patch.reserve,
    };
    let mut settings = base.clone();
    changes.apply_to(&mut settings);
    Ok(settings)
}

fn spread_group(name: &str) -> Result<Option<Tag>, BadSetting> {
    match name {
        "" | NO_GROUP => Ok(None),
        name => name.parse().map(Some).map_err(|_| BadSetting::SpreadGroup),
    }
}

/// A change of the catalogue, as a request would name it.
pub fn describe(patch: SettingsPatch) -> VolumePatch {
    let SettingsPatch { counts, rules, qos, .. } = patch;
    VolumePatch {
        replicas: counts.map(|(replicas, _)| replicas),
        min_replicas: counts.and_then(|(_, min_replicas)| min_replicas),
        tags: rules.as_ref().map(|it| it.tags.iter().map(ToString::to_string).collect()),
        zones: rules.map(|it| match it.zones {
            ZonePolicy::Soft => ZoneRule::Soft,
            ZonePolicy::Hard => ZoneRule::Hard,
        }),
        local: patch.keep_local,
        spread_group: (patch.spread_group)
            .map(|group| group.map_or(NO_GROUP.to_owned(), String::from)),
        reserve: patch.reserve,
        qos: SetQos {
            max_iops: qos.map(|it| it.max_iops),
            max_bytes_per_s: qos.map(|it| it.max_bytes_per_s),
            burst_seconds: qos.map(|it| it.burst_seconds),
            weight: qos.map(|it| it.weight),
            cross_zone_reads: patch.cross_zone_reads,
        },
        labels: patch.labels.unwrap_or_default(),
        deletion_protection: patch.deletion_protection,
    }
}

/// The counts, and the other settings that differ from their defaults.
pub fn describe_all(settings: &VolumeSettings) -> VolumePatch {
    describe(SettingsPatch::between(&VolumeSettings::new(0, None), settings))
}

pub fn describe_qos(settings: &VolumeSettings) -> VolumeQos {
    let qos = settings.qos;
    VolumeQos {
        max_iops: Some(qos.max_iops).filter(|limit| *limit > 0),
        max_bytes_per_s: Some(qos.max_bytes_per_s).filter(|limit| *limit > 0),
        burst_seconds: qos.burst_seconds,
        weight: Some(qos.weight).filter(|weight| *weight != Qos::WEIGHT_DEFAULT),
        throttled: None,
        cross_zone_reads: settings.cross_zone_reads,
    }
}

/// What a backup stores of `settings`, whose minimum is `min_replicas` now. Those that have no field in
/// the released format go to [`StoredSettings::further`].
pub fn to_stored(settings: &VolumeSettings, min_replicas: u8) -> StoredSettings {
    let mut further = describe_all(&settings.inherited_by(CopyKind::FULL_RESTORE));
    (further.replicas, further.min_replicas, further.qos) = Default::default();
    further.labels.clear();
    StoredSettings {
        replicas: settings.replicas,
        min_replicas,
        tags: further.tags.take().unwrap_or_default(),
        zones: further.zones.take().unwrap_or_default(),
        local: further.local.take().unwrap_or_default(),
        spread_group: further.spread_group.take(),
        reserve: further.reserve.take().unwrap_or_default(),
        qos: Some(describe_qos(settings)),
        labels: settings.labels.clone(),
        further,
        ..StoredSettings::default()
    }
}

/// The inverse of [`to_stored`]. A backup does not record whether the user chose the minimum.
pub fn from_stored(stored: &StoredSettings) -> Result<VolumeSettings, BadSetting> {
    let qos = stored.qos.unwrap_or_default();
    let patch = VolumePatch {
        tags: Some(stored.tags.clone()),
        zones: Some(stored.zones),
        local: Some(stored.local),
        spread_group: stored.spread_group.clone(),
        reserve: Some(stored.reserve),
        qos: SetQos {
            max_iops: qos.max_iops,
            max_bytes_per_s: qos.max_bytes_per_s,
            burst_seconds: Some(qos.burst_seconds),
            weight: qos.weight,
            cross_zone_reads: Some(qos.cross_zone_reads),
        },
        ..stored.further.clone()
    };
    let counts = VolumeSettings::new(stored.replicas, Some(stored.min_replicas));
    resolve(&patch, &VolumeSettings { labels: stored.labels.clone(), ..counts })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_backup_stores_the_released_settings_in_their_released_form() {
        let patch = json!({
            "tags": ["ssd"], "zones": "hard", "local": true, "spread_group": "pg", "reserve": true,
            "qos": { "max_iops": 100, "cross_zone_reads": true }, "labels": { "a": "b" },
            "deletion_protection": true,
        });
        let patch = serde_json::from_value(patch).unwrap();
        let settings = resolve(&patch, &VolumeSettings::new(3, Some(2))).unwrap();
        let stored = to_stored(&settings, 2);
        let released = json!({
            "name": "", "logical_block_bytes": 0, "replicas": 3, "min_replicas": 2,
            "encrypted": false, "tags": ["ssd"], "zones": "hard", "local": true,
            "spread_group": "pg", "reserve": true, "snapshot_schedules": [], "backup_schedules": [],
            "drill_schedules": [], "protection_keep_s": null, "labels": { "a": "b" },
            "qos": {
                "max_iops": 100, "max_bytes_per_s": null, "burst_seconds": 0, "weight": null,
                "throttled": null, "cross_zone_reads": true,
            },
        });
        assert_eq!(json!(stored), released);
        assert_eq!(from_stored(&stored), Ok(settings.inherited_by(CopyKind::FULL_RESTORE)));
    }
}
