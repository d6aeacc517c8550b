//! Striped volumes, and the clones that copy a snapshot into one.

use super::{clones::new_clone, *};
use crate::record::{Records, Stored};
use crate::{
    BackupChange, BackupRejection, COPY_LABEL, Creation, InitialSetting, NewVolume, VolumeSource,
};
use holdfast_types::VolumeId;

/// Creates a volume with three stripes, which copies snapshot 1 if that exists.
fn add_striped(catalogue: &mut Catalogue, number: u128) -> VolumeId {
    let mut further = placement::choose_stripes(catalogue, request(2), 3, None, &|_| true).unwrap();
    let whole = VolumeId::from_u128(number << 32).with_stripes(3);
    let (name, members) = (format!("wide{number}").parse().unwrap(), further.remove(0));
    let volume =
        NewVolume { id: whole, name, members, replicas: 2, ..demo(catalogue).summary().into() };
    let copy =
        catalogue.snapshot(id(1)).map(|it| VolumeSource::Copy(it.volume, it.id, "demo".to_owned()));
    let new = Creation { further, source: copy.unwrap_or_default(), ..volume.into() };
    catalogue.apply(&Command::CreateVolume(Box::new(new))).unwrap();
    whole
}

#[test]
fn one_log_entry_changes_all_stripes() {
    let mut catalogue = sample();
    let (volume, node) = (add_striped(&mut catalogue, 1), node_id(2));
    for command in [
        Command::MaintenanceAttach { volume, epoch: Epoch::ZERO, node: Some(node) },
        Command::GrantEpoch { volume, node, expected: Epoch::ZERO },
        Command::Resize { volume, size_bytes: 2 << 30 },
        Command::DeleteVolume { volume },
    ] {
        let states = |catalogue: &Catalogue| {
            Vec::from_iter(
                records(catalogue, volume)
                    .iter()
                    .map(|it| (it.maintenance_node, it.epoch, it.size_bytes, it.phase)),
            )
        };
        let before = states(&catalogue);
        catalogue.apply(&command).unwrap();
        let after = states(&catalogue);
        assert!(after != before && after == [after[0]; 3], "{command:?}: {after:?}");
    }
}

#[test]
fn a_snapshot_and_its_view_stay_until_the_last_copy_has_ended() {
    for is_own in [false, true] {
        let (mut catalogue, mut label) = (sample(), named("a"));
        label.labels.extend(is_own.then(|| (COPY_LABEL.to_owned(), "wide1".to_owned())));
        take(&mut catalogue, 1, label);
        let [finished, deleted] = [1, 2].map(|number| add_striped(&mut catalogue, number));
        let open =
            Command::Backup(BackupChange::OpenForCopies(Box::new(new_clone(1, "demo@a", 1))));
        catalogue.apply(&open).unwrap();
        for end in [
            Command::Backup(BackupChange::EndInflow {
                volume: finished,
                epoch: Epoch::ZERO,
                keep_s: None,
            }),
            Command::DeleteVolume { volume: deleted },
        ] {
            let refusal =
                reject(&mut catalogue, &Command::Snapshot(SnapshotChange::Delete(vec![id(1)])));
            assert!(
                matches!(refusal, Rejected::Backup(BackupRejection::Copying(_))),
                "{refusal:?}"
            );
            assert!(catalogue.snapshot_view_of(id(1)).is_some_and(Volume::has_transfer));
            catalogue.apply(&end).unwrap();
        }
        reject(&mut catalogue, &open);
        assert_eq!(
            (catalogue.snapshot_view_of(id(1)), listed(&catalogue).is_empty()),
            (None, is_own)
        );
    }
}

#[test]
fn a_copy_keeps_and_releases_its_view_after_the_source_has_lost_the_snapshot() {
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let volume = add_striped(&mut catalogue, 1);
    catalogue
        .apply(&Command::Backup(BackupChange::OpenForCopies(Box::new(new_clone(1, "demo@a", 1)))))
        .unwrap();
    apply(&mut catalogue, SnapshotChange::RequestCheck(VOLUME));
    apply(
        &mut catalogue,
        SnapshotChange::Checked {
            stripe: STRIPE,
            epoch: Epoch::ZERO,
            found: Vec::new(),
            lost: vec![id(1)],
            complete: true,
        },
    );
    assert!(listed(&catalogue).is_empty() && catalogue.copied_view(id(1)).is_some());
    catalogue.apply(&Command::DeleteVolume { volume }).unwrap();
    assert_eq!(catalogue.find_volume("demo@a"), None);
}

#[test]
fn a_copy_in_the_trash_keeps_its_snapshot_until_the_purge() {
    use crate::TrashChange::{Purge, Put};
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    let volume = add_striped(&mut catalogue, 1);
    catalogue.apply(&Command::Trash(Put { volume, now_s: 5, keep_s: 60 })).unwrap();
    let refusal = refuse(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
    assert!(matches!(refusal, Why::CopyInTrash(_, copy) if copy == volume), "{refusal:?}");
    catalogue.apply(&Command::Trash(Purge { volume, version: 1, snapshots: Vec::new() })).unwrap();
    apply(&mut catalogue, SnapshotChange::Delete(vec![id(1)]));
}

/// The stored records of a volume's stripes.
fn records(catalogue: &Catalogue, id: VolumeId) -> Vec<Volume> {
    let mut bytes = Vec::new();
    catalogue.volume(id).unwrap().write_records(&mut bytes, 1);
    Records::parse(&bytes).unwrap().all(1).into_iter().map(|it| Volume::read(it).unwrap()).collect()
}

#[test]
fn a_volume_without_its_first_stripe_is_found_and_can_be_deleted() {
    let (mut complete, mut catalogue) = (sample(), sample());
    let volume = add_striped(&mut complete, 1);
    records(&complete, volume).into_iter().skip(1).for_each(|it| catalogue.volumes.merge(it));
    let found = catalogue.find_volume("wide1").unwrap();
    assert!(found.is_listed() && found.missing_stripes().eq([volume.first_stripe()]));
    let delete = Command::DeleteVolume { volume };
    assert_eq!(reject(&mut catalogue, &delete), Rejected::NoVolume(volume));
    catalogue.cluster_mut().stored_level = crate::FeatureLevel::V8;
    catalogue.apply(&delete).unwrap();
    assert_eq!(catalogue.find_volume("wide1"), None);
}

#[test]
fn each_stripe_restores_its_origin_below_level_8() {
    use crate::FeatureLevel;
    use crate::{Incarnation, LabelReport, ReplicaLabel};
    let mut saved = sample();
    saved.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
    let volume = add_striped(&mut saved, 1);
    let mut clone = saved.volume(volume).unwrap().clone();
    clone.origin = Some(crate::CloneOrigin {
        snapshot: id(1),
        name: None,
        volume: VOLUME,
        volume_name: clone.name.clone(),
        size_bytes: clone.size_bytes,
    });
    for (level, expected) in [(FeatureLevel::V7, 3), (FeatureLevel::V8, 1)] {
        let mut catalogue = saved.restored(Incarnation::FIRST, Incarnation(1));
        catalogue.cluster_mut().stored_level = level;
        let mut entries = 0;
        for stripe in clone.stripes() {
            let report = LabelReport {
                stripe: stripe.id,
                replica: stripe.set.members[0].replica,
                history: stripe.history,
                promised: Epoch::ZERO,
                blocks: 0,
                replica_label: ReplicaLabel::of(&saved, stripe, Incarnation::FIRST),
            };
            if let Some(command) = catalogue.lineage_to_restore(&report) {
                catalogue.apply(&command).unwrap();
                entries += 1;
            }
        }
        assert_eq!(entries, expected, "{level:?}");
    }
}

#[test]
fn a_rejection_names_a_striped_volume_once() {
    let mut catalogue = sample();
    let volume = add_striped(&mut catalogue, 1);
    let node = catalogue.volume(volume).unwrap().voters().next().unwrap().node;
    let refusal = reject(&mut catalogue, &Command::RemoveNode { node, force: false });
    assert_eq!(refusal.to_string().matches("wide1").count(), 1, "{refusal}");
}

#[test]
fn a_creation_is_one_entry_from_level_8_on_and_has_the_same_effect_below() {
    use crate::FeatureLevel;
    let mut catalogue = sample();
    take(&mut catalogue, 1, named("a"));
    for source in [
        VolumeSource::Empty,
        VolumeSource::Clone(id(1)),
        VolumeSource::Copy(VOLUME, id(1), "demo@a".to_owned()),
    ] {
        let settings = vec![InitialSetting::DefaultMinimum, InitialSetting::KeepLocal];
        let new = Creation { source, settings, ..new_clone(1, "new", 1).creation() };
        let [old, current] =
            [(FeatureLevel::V7, 2), (FeatureLevel::V8, 0)].map(|(level, count)| {
                let (mut after, (create, further)) =
                    (catalogue.clone(), new.clone().lower(level, false));
                assert_eq!(further.len(), count);
                for command in [create].into_iter().chain(further) {
                    assert!(command.minimum_level() <= level, "{command:?}");
                    after.apply(&command).unwrap();
                }
                after.find_volume("new").unwrap().clone()
            });
        assert!(
            current == old
                && current.settings.min_replicas.is_none()
                && current.settings.keep_local
        );
    }
}
