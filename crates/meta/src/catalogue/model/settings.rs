//! What a user chooses about a volume, and changes of it (ADR 0126).

use crate::{
    FeatureLevel, PlacementRules, Tag,
    raft::snapshot::DecodeError,
    record::{Records, write_optional},
};
use holdfast_types::Qos;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{collections::BTreeMap, ops::RangeBounds};

/// A volume's labels, by key.
pub type Labels = BTreeMap<String, String>;
/// The new value of each key, or `None` to remove it. Other labels stay.
pub type LabelChanges = BTreeMap<String, Option<String>>;

/// The tag of [`SettingsPatch::counts`].
const COUNTS: u16 = 9;

/// Declares [`VolumeSettings`] and [`SettingsPatch`] from one table. A row has the setting's tag, its
/// type, the type of a change if that is not the new value, the feature level that introduced it, and
/// the copies that [inherit](Inherited) it.
macro_rules! settings {
    (@change $Type:ty) => { $Type };
    (@change $Type:ty, $Change:ty) => { $Change };
    ($(
        $(#[$doc:meta])+
        $tag:literal => $name:ident: $Type:ty $(as $Change:ty)?, since $level:ident, $inherited:ident;
    )+) => {
        /// The settings of a volume.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct VolumeSettings {
            /// The desired number of replicas.
            pub replicas: u8,
            /// The minimum that the user has set. Without one, each stripe's minimum follows the
            /// [default](crate::default_minimum).
            pub min_replicas: Option<u8>,
            $($(#[$doc])+ pub $name: $Type,)+
        }

        /// A change of [`VolumeSettings`]. A setting that is `None` stays as it is.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct SettingsPatch {
            /// The number of replicas and the minimum, which are only valid together.
            pub counts: Option<(u8, Option<u8>)>,
            $($(#[$doc])+ pub $name: Option<settings!(@change $Type $(, $Change)?)>,)+
        }

        impl VolumeSettings {
            /// The default settings of a volume with these counts.
            #[must_use]
            pub fn new(replicas: u8, min_replicas: Option<u8>) -> Self {
                Self { replicas, min_replicas, $($name: Default::default(),)+ }
            }

            /// The settings that a `copy` of the volume starts with.
            #[must_use]
            pub fn inherited_by(&self, copy: CopyKind) -> Self {
                let mut inherited = Self::new(self.replicas, self.min_replicas);
                $(if Inherited::$inherited.by(copy) {
                    inherited.$name.clone_from(&self.$name);
                })+
                inherited
            }

            /// These settings without those that a cluster at `level` cannot store.
            #[must_use]
            pub fn known_at(mut self, level: FeatureLevel) -> Self {
                $(if level < FeatureLevel::$level {
                    self.$name = Default::default();
                })+
                self
            }

            /// Appends the settings that have one of these `tags` to a volume's record.
            pub(super) fn write(&self, out: &mut Vec<u8>, tags: impl RangeBounds<u16>) {
                $(if tags.contains(&$tag) {
                    write_optional(out, $tag, &self.$name);
                })+
            }

            /// Takes all settings but the counts from a volume's record.
            pub(super) fn read(self, records: &mut Records<'_>) -> Result<Self, DecodeError> {
                Ok(Self { $($name: records.optional($tag)?,)+ ..self })
            }

            /// Settings of which none has its default.
            #[cfg(test)]
            pub(crate) fn sample() -> Self {
                use crate::catalogue::tests::settings::Sample;
                Self { replicas: 2, min_replicas: Some(2), $($name: Sample::sample(),)+ }
            }
        }

        impl SettingsPatch {
            /// The smallest patch that turns `old` into `new`.
            #[must_use]
            pub fn between(old: &VolumeSettings, new: &VolumeSettings) -> Self {
                let counts = |it: &VolumeSettings| (it.replicas, it.min_replicas);
                Self {
                    counts: Some(counts(new)).filter(|it| *it != counts(old)),
                    $($name: (old.$name != new.$name)
                        .then(|| Change::between(&old.$name, &new.$name)),)+
                }
            }

            /// Changes `settings`, without checking the result.
            pub fn apply_to(&self, settings: &mut VolumeSettings) {
                if let Some(counts) = self.counts {
                    (settings.replicas, settings.min_replicas) = counts;
                }
                $(if let Some(change) = &self.$name {
                    change.apply_to(&mut settings.$name);
                })+
            }

            /// The feature level that introduced the newest setting that this patch changes.
            #[must_use]
            pub fn level(&self) -> FeatureLevel {
                FeatureLevel::V1 $(.max(match self.$name {
                    Some(_) => FeatureLevel::$level,
                    None => FeatureLevel::V1,
                }))+
            }

            fn to_records(&self) -> Vec<u8> {
                let mut out = Vec::new();
                write_optional(&mut out, COUNTS, &self.counts);
                $(write_optional(&mut out, $tag, &self.$name);)+
                out
            }

            fn from_records(bytes: &[u8]) -> Result<Self, DecodeError> {
                let mut records = Records::parse(bytes)?;
                let counts = records.optional(COUNTS)?;
                let patch = Self { counts, $($name: records.optional($tag)?,)+ };
                records.finish("SettingsPatch").map(|()| patch)
            }
        }
    };
}

// The tags are those of a volume's record. A new setting takes the next one from `FIRST_NEW_TAG` on.
settings! {
    /// The constraints on the disks that hold the replicas.
    17 => rules: PlacementRules, since V2, Always;
    /// Whether the volume keeps a replica on the node that uses it.
    21 => keep_local: bool, since V2, ByRestores;
    /// Descriptive labels, such as the Kubernetes claim.
    31 => labels: Labels as LabelChanges, since V5, OnRequest;
    /// The volume's QoS limits and weight.
    39 => qos: Qos, since V5, ByRestores;
    /// Whether the catalogue rejects the volume's deletion.
    56 => deletion_protection: bool, since V6, Never;
    /// Whether reads may overflow from a busy replica to one in another zone.
    71 => cross_zone_reads: bool, since V8, ByRestores;
    /// The group whose members avoid each other's nodes and zones. Its name has the form of a tag.
    80 => spread_group: Option<Tag>, since V8, ByReplacements;
    /// Whether the user has asked for [reserved space](crate::Volume::has_reserved_space).
    81 => reserve: bool, since V8, ByReplacements;
}

/// The tags from this one on belong to settings, and end a volume's record.
pub(super) const FIRST_NEW_TAG: u16 = 100;

/// A new volume that gets the data of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    /// A clone, with any number of stripes.
    Clone,
    /// A restored volume or a standby.
    Restore {
        /// Whether the copy has the name of its source, and so takes its place.
        is_replacement: bool,
        /// Whether the user has asked for the source's labels and schedules too.
        with_labels: bool,
    },
}

impl CopyKind {
    /// The copy that inherits the most. A backup stores the settings for it.
    pub const FULL_RESTORE: Self = Self::Restore { is_replacement: true, with_labels: true };
}

/// The copies that inherit a setting. The others get its default.
#[derive(Clone, Copy)]
enum Inherited {
    Always,
    ByRestores,
    ByReplacements,
    OnRequest,
    Never,
}

impl Inherited {
    fn by(self, copy: CopyKind) -> bool {
        match (self, copy) {
            (Self::Always, _) | (Self::ByRestores, CopyKind::Restore { .. }) => true,
            (Self::ByReplacements, CopyKind::Restore { is_replacement, .. }) => is_replacement,
            (Self::OnRequest, CopyKind::Restore { with_labels, .. }) => with_labels,
            (Self::Never, _) | (_, CopyKind::Clone) => false,
        }
    }
}

/// A change of a setting of type `T`.
trait Change<T> {
    fn between(old: &T, new: &T) -> Self;
    fn apply_to(&self, value: &mut T);
}

impl<T: Clone> Change<T> for T {
    fn between(_: &T, new: &T) -> Self {
        new.clone()
    }

    fn apply_to(&self, value: &mut T) {
        value.clone_from(self);
    }
}

/// Labels change by key, so that concurrent changes of different keys all take effect.
impl Change<Labels> for LabelChanges {
    fn between(old: &Labels, new: &Labels) -> Self {
        let changed = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
        changed.map(|key| (key.clone(), new.get(key).cloned())).collect()
    }

    fn apply_to(&self, labels: &mut Labels) {
        for (key, value) in self {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
    }
}

/// A log entry holds a patch as a string of tagged records, so a new setting needs no new command.
impl Serialize for SettingsPatch {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.to_records().serialize(out)
    }
}

impl<'de> Deserialize<'de> for SettingsPatch {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_records(&Vec::deserialize(from)?).map_err(de::Error::custom)
    }
}
