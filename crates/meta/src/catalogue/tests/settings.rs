//! Every setting survives every encoding and every feature level. The tests take the settings from
//! their table, so they cover a new one too.

use super::*;
use crate::raft::{ReplicatedState, snapshot};
use crate::{
    CopyKind, Creation, FeatureLevel, Incarnation, Labels, NewVolume, PlacementRules,
    SettingsPatch, Tag, TrashChange, VolumeSettings, ZonePolicy,
};
use holdfast_types::{Qos, codec};
use std::sync::Arc;

/// A valid value of a setting that is not its default.
pub(crate) trait Sample {
    fn sample() -> Self;
}

macro_rules! samples {
    ($($Type:ty => $value:expr,)+) => {
        $(impl Sample for $Type {
            fn sample() -> Self {
                $value
            }
        })+
    };
}

samples! {
    bool => true,
    u32 => 7,
    u64 => 7,
    String => "sample".to_owned(),
    Tag => "sample".parse().unwrap(),
    Labels => [("team".to_owned(), "db".to_owned())].into(),
    Qos => Qos { max_iops: 100, max_bytes_per_s: 1 << 24, burst_seconds: 3, weight: 7 },
    PlacementRules => PlacementRules { tags: [Tag::sample()].into(), zones: ZonePolicy::Hard },
}

impl<T: Sample> Sample for Option<T> {
    fn sample() -> Self {
        Some(T::sample())
    }
}

fn settings(catalogue: &Catalogue) -> &VolumeSettings {
    &catalogue.volume(VOLUME).unwrap().settings
}

fn change(catalogue: &Catalogue, to: &VolumeSettings) -> Command {
    let patch = Box::new(SettingsPatch::between(settings(catalogue), to));
    Command::ChangeSettings { volume: VOLUME, patch }
}

/// Applies the commands as a node at `level` reads them from its log.
fn apply_at(catalogue: &mut Catalogue, level: FeatureLevel, commands: Vec<Command>) {
    for command in commands {
        assert!(command.minimum_level() <= level, "{command:?} at level {level}");
        let read = codec::decode::<Command, { 1 << 20 }>(&codec::encode(&command)).unwrap();
        catalogue.apply(&read).unwrap();
    }
}

fn levels() -> impl Iterator<Item = FeatureLevel> {
    (2..=FeatureLevel::NEWEST.get()).map(FeatureLevel::new)
}

/// A catalogue that has the nodes of [`sample`], and the creation of its volume.
fn empty_and_creation() -> (Catalogue, Creation) {
    let full = sample();
    let mut empty = Catalogue::default();
    full.nodes().for_each(|it| drop(empty.apply(&Command::PutNode(it.spec())).unwrap()));
    full.drives().for_each(|it| drop(empty.apply(&Command::PutDisk(it.spec())).unwrap()));
    (empty, NewVolume::from(full.volume(VOLUME).unwrap().summary()).into())
}

#[test]
fn every_level_sets_and_resets_all_settings_that_it_knows() {
    for level in levels() {
        let mut catalogue = sample();
        let before = settings(&catalogue).clone();
        for wanted in [VolumeSettings::sample().known_at(level), before] {
            let commands = change(&catalogue, &wanted).lower(level);
            assert_eq!(commands.len() == 1, level >= FeatureLevel::V9);
            apply_at(&mut catalogue, level, commands);
            assert_eq!(*settings(&catalogue), wanted, "level {level}");
        }
    }
}

#[test]
fn every_level_creates_a_degraded_volume_with_all_settings_that_it_knows() {
    for level in levels() {
        let (mut catalogue, mut new) = empty_and_creation();
        let min_replicas = (level < FeatureLevel::V7).then_some(2);
        let wanted = VolumeSettings { replicas: 3, min_replicas, ..VolumeSettings::sample() };
        let wanted = wanted.known_at(level);
        new.volume.members.truncate(2);
        let (create, further) = new.with_settings(&wanted).lower(level, false);
        assert_eq!(further.is_empty(), level >= FeatureLevel::V9);
        apply_at(&mut catalogue, level, [vec![create], further].concat());
        assert_eq!(*settings(&catalogue), wanted, "level {level}");
        assert_eq!(catalogue.volume(VOLUME).unwrap().min_replicas(), 2);
    }
}

#[test]
fn level_1_keeps_a_default_count_that_it_cannot_reach() {
    let (_, mut new) = empty_and_creation();
    new.volume.members.truncate(1);
    let new = new.with_settings(&VolumeSettings::new(3, Some(1)));
    let alone = Command::create(NewVolume { replicas: 1, ..new.volume.clone() });
    let grow = Command::SetReplicas { volume: VOLUME, replicas: 3, min_replicas: 1 };
    assert_eq!(new.clone().lower(FeatureLevel::V1, true), (alone.clone(), vec![]));
    assert_eq!(new.lower(FeatureLevel::V1, false), (alone, vec![grow]));
}

#[test]
fn all_settings_survive_a_snapshot_a_recovery_and_the_trash() {
    let (mut catalogue, wanted) = (sample(), VolumeSettings::sample());
    catalogue.apply(&change(&catalogue, &wanted)).unwrap();
    let state = ReplicatedState { catalogue: Arc::new(catalogue.clone()), ..Default::default() };
    let read = snapshot::decode(&snapshot::encode(&state)).unwrap().catalogue;
    assert_eq!(*settings(&read), wanted);
    let mut recovered = settings(&read.restored(Incarnation::FIRST, Incarnation(1 << 40))).clone();
    assert!(recovered.labels.remove(crate::RECOVERED_LABEL).is_some());
    assert_eq!(recovered, wanted);

    let wanted = VolumeSettings { deletion_protection: false, ..wanted };
    let name = "back".parse().unwrap();
    for command in [
        change(&catalogue, &wanted),
        Command::Detach { volume: VOLUME },
        Command::Trash(TrashChange::Put { volume: VOLUME, now_s: 1, keep_s: 60 }),
        Command::Trash(TrashChange::Undelete { volume: VOLUME, name }),
    ] {
        catalogue.apply(&command).unwrap();
    }
    assert_eq!(*settings(&catalogue), wanted);
}

#[test]
fn a_patch_with_one_invalid_setting_changes_nothing() {
    let mut catalogue = sample();
    let labels = [(String::new(), String::new())].into();
    let invalid = change(&catalogue, &VolumeSettings { labels, ..VolumeSettings::sample() });
    assert!(matches!(catalogue.apply(&invalid), Err(Rejected::Text(_))));
    assert_eq!(catalogue, sample());
}

#[test]
fn copies_inherit_all_settings_except_the_documented_ones() {
    let all = VolumeSettings::sample();
    let full = VolumeSettings { deletion_protection: false, ..all.clone() };
    let renamed = VolumeSettings {
        labels: Labels::new(),
        spread_group: None,
        reserve: false,
        ..full.clone()
    };
    let clone = VolumeSettings {
        keep_local: false,
        qos: Qos::default(),
        cross_zone_reads: false,
        ..renamed.clone()
    };
    let plain_restore = CopyKind::Restore { is_replacement: false, with_labels: false };
    assert_eq!(all.inherited_by(CopyKind::FULL_RESTORE), full);
    assert_eq!(all.inherited_by(plain_restore), renamed);
    assert_eq!(all.inherited_by(CopyKind::Clone), clone);
}

#[test]
fn the_encoding_of_a_patch_is_pinned_and_unknown_settings_are_refused() {
    let patch = SettingsPatch { keep_local: Some(false), ..SettingsPatch::default() };
    let command = Command::ChangeSettings { volume: VOLUME, patch: Box::new(patch) };
    let entry = |tag| [&[81][..], &codec::encode(&VOLUME), &[8, tag, 0, 2, 0, 0, 0, 1, 0]].concat();
    assert_eq!(codec::encode(&command), entry(21));
    assert!(codec::decode::<Command, 1024>(&entry(22)).is_err());
}
