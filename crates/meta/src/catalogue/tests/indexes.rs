//! The indexes and the change queries, compared with scans of all records.

use super::random::{RandomCommands, first_catalogue};
use super::*;

fn ids<'a>(volumes: impl Iterator<Item = &'a Volume>) -> Vec<VolumeId> {
    volumes.map(|volume| volume.id).collect()
}

fn involves(volume: &Volume, node: NodeId) -> bool {
    volume.copies().any(|copy| copy.node == node)
        || volume.attached.is_some_and(|attached| attached.node == node)
        || [volume.engine_move, volume.maintenance_node].contains(&Some(node))
        || volume.relays.contains(&node)
        || volume.shared_attachments.contains_key(&node)
}

fn check_indexes(catalogue: &Catalogue) {
    let scan =
        |matches: &dyn Fn(&Volume) -> bool| ids(catalogue.volumes().filter(|it| matches(it)));
    for node in catalogue.nodes().map(|node| node.id) {
        assert_eq!(ids(catalogue.volumes_on(node)), scan(&|it| involves(it, node)));
        let engine = |it: &Volume| it.engine_move.or(it.attached.map(|at| at.node)) == Some(node);
        assert_eq!(catalogue.volumes.totals(&IndexKey::Engine(node)).volumes, scan(&engine).len());
    }
    for disk in catalogue.parts().map(|disk| disk.id) {
        let on_disk = catalogue.select(|it| it.copies().any(|copy| copy.disk == disk));
        assert_eq!(ids(catalogue.volumes_on_drive(disk.drive())), ids(on_disk.iter()));
        let size_bytes = on_disk.iter().map(|it| u128::from(it.size_bytes)).sum();
        assert_eq!(
            catalogue.disk_totals(disk),
            VolumeTotals { volumes: on_disk.len(), size_bytes }
        );
    }
    let mut moves = Vec::new();
    for volume in catalogue.volumes() {
        let named = scan(&|it| {
            it.name == volume.name && it.phase == LifecyclePhase::Active && !it.is_retained()
        });
        assert_eq!(ids(catalogue.by_name(&volume.name).into_iter()), named);
        assert!(volume.copies().all(|copy| catalogue.is_listed(copy.replica)));
        for reader in &volume.readers {
            assert!(
                volume.relays.contains(reader) || catalogue.engine_node(volume) == Some(*reader)
            );
            assert!(!catalogue.users(volume).contains_key(reader));
        }
        let marked = volume.stripes[0].replica_moves.iter();
        moves.extend(marked.map(|(&replica, &to)| {
            (replica, ReplicaMove { stripe: volume.id.first_stripe(), to })
        }));
    }
    moves.sort_by_key(|(replica, _)| *replica);
    assert_eq!(Vec::from_iter(catalogue.replica_moves()), moves);
    let encrypted = scan(&|it| it.wrapped_key.is_some());
    assert_eq!(catalogue.encrypted_count(), encrypted.len());
    assert_eq!(Vec::from_iter(catalogue.encrypted()), encrypted);
    // An entry that was left behind makes the table differ from one that is built afresh.
    let mut rebuilt = VolumeTable::default();
    catalogue.volumes().for_each(|volume| rebuilt.put(volume.clone()));
    assert!(rebuilt == catalogue.volumes, "the index has stale entries");
}

fn check_changes(now: &Catalogue, earlier: &Catalogue) {
    let known = |it: &Catalogue| {
        let dropped = it.dropped().map(|dropped| dropped.stripe.volume());
        Vec::from_iter(it.volumes().map(|volume| volume.id).chain(dropped))
    };
    let state = |it: &Catalogue, id: VolumeId| {
        let dropped = it.dropped().filter(|dropped| dropped.stripe.volume() == id);
        (it.volume(id).cloned(), Vec::from_iter(dropped.copied()))
    };
    let mut changed = BTreeSet::from_iter(known(now).into_iter().chain(known(earlier)));
    changed.retain(|id| state(now, *id) != state(earlier, *id));
    assert_eq!(Vec::from_iter(now.changed_volumes(earlier)), Vec::from_iter(changed));
    let same = *now.cluster == *earlier.cluster
        && now.nodes().eq(earlier.nodes())
        && now.drives().eq(earlier.drives());
    assert_eq!(now.changed_beyond_volumes(earlier), !same);
}

#[test]
fn indexes_and_changes_equal_their_recomputation() {
    for seed in 0..4 {
        let (mut commands, mut catalogue) = (RandomCommands::new(seed), first_catalogue());
        let mut long_ago = catalogue.clone();
        for step in 0..1000 {
            let (earlier, command) = (catalogue.clone(), commands.next(&catalogue));
            if catalogue.apply(&command).is_ok() {
                check_indexes(&catalogue);
            }
            check_changes(&catalogue, &earlier);
            if step % 250 == 249 {
                catalogue = catalogue.restored(crate::Incarnation(1), crate::Incarnation(step));
                check_changes(&catalogue, &long_ago);
                check_changes(&long_ago, &catalogue);
                long_ago = catalogue.clone();
            }
        }
        assert!(catalogue.volume_count() > 16, "seed {seed} must fill more than one tree node");
    }
}

#[test]
fn only_its_own_commands_change_the_trash() {
    let mut changes = 0;
    for seed in 0..4 {
        let (mut commands, mut catalogue) = (RandomCommands::new(seed), first_catalogue());
        for step in 0..600 {
            let (earlier, is_for_trash) = (catalogue.clone(), step % 8 == 7);
            let command = match is_for_trash {
                true => commands.next_for_trash(&catalogue),
                false => commands.next(&catalogue),
            };
            if catalogue.apply(&command).is_err() {
                continue;
            }
            check_indexes(&catalogue);
            check_changes(&catalogue, &earlier);
            let has_changed = ids(catalogue.trash()) != ids(earlier.trash());
            assert!(is_for_trash || !has_changed, "{command:?}");
            changes += usize::from(has_changed);
            for volume in catalogue.trash() {
                assert_eq!((volume.attached, volume.trash_version % 2), (None, 1), "{command:?}");
            }
        }
    }
    assert!(changes > 20, "the trash has changed only {changes} times");
}

#[test]
fn creating_and_attaching_change_nothing_beyond_the_volume() {
    let earlier = sample();
    let mut catalogue = earlier.clone();
    let attach = Command::Attach {
        volume: VOLUME,
        node: node_id(4),
        access: Access::Exclusive { read_only: false },
    };
    for command in [create("two", 2, vec![member(4)]), attach] {
        catalogue.apply(&command).unwrap();
    }
    assert!(catalogue.changed_volumes(&earlier).eq([VOLUME, VolumeId::from_u128(2)]));
    assert!(!catalogue.changed_beyond_volumes(&earlier));
}
