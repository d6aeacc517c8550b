//! Striped volumes, and the clones that copy a snapshot into one.

use super::{clones::new_clone, *};
use crate::{BackupChange, BackupRejection, COPY_LABEL, Inflow, NewStripedVolume, NewVolume};
use holdfast_types::Stripe;

/// Creates a volume with three stripes, which copies snapshot 1 if that exists.
fn add_striped(catalogue: &mut Catalogue, number: u128) -> VolumeId {
    let mut further = placement::choose_stripes(catalogue, request(2), 3, None, &|_| true).unwrap();
    let whole = VolumeId::from_u128(number << 32).on(Stripe { index: 0, count: 3 });
    let (name, members) = (format!("wide{number}").parse().unwrap(), further.remove(0));
    let volume =
        NewVolume { id: whole, name, members, replicas: 2, ..demo(catalogue).summary().into() };
    let inflow = catalogue.snapshot(id(1)).map(|it| (Inflow::of_snapshot(it), "demo".to_owned()));
    let new = NewStripedVolume {
        volume,
        further,
        rules: PlacementRules::default(),
        wrapped_key: None,
        inflow,
    };
    catalogue.apply(&Command::CreateStriped(Box::new(new))).unwrap();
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
                catalogue
                    .stripes(volume)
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
            volume: VOLUME,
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
