//! Slot counts, previews of deletions, and the sharing of clones that move.

use super::{
    pair::small_options,
    rig::{MIB, TestStore},
    snapshot_rig::Subject,
};
use crate::{Deletion, Event};
use holdfast_types::SLOT_BYTES;
use holdfast_wire::snapshot::SnapshotReply;

const SLOT: u64 = SLOT_BYTES as u64;

/// Returns the counts of all maps once any scan has finished, and starts a new scan.
fn counts(rig: &mut TestStore) -> Vec<(i64, i64)> {
    for _ in 0..8 {
        rig.disk_store.tick(rig.disk_store.clock.now_ms() + 100);
        rig.turn();
        rig.drain();
        rig.settle();
    }
    rig.disk_store.storage.store.take_counts().into_iter().map(Option::unwrap).collect()
}

/// Compares the maintained counts with the offline check and with a scan.
pub(super) fn check_counts(rig: &mut TestStore) {
    let data_blocks = rig.data_blocks();
    let maintained = counts(rig);
    assert_eq!(maintained.iter().map(|(owned, _)| owned).sum::<i64>(), data_blocks as i64);
    assert_eq!(maintained, counts(rig));
}

/// Deletes the `chosen` snapshots, and compares what that frees with the prediction.
pub(super) fn check_preview(
    rig: &mut TestStore,
    subjects: &mut [Subject],
    mut chosen: impl FnMut() -> bool,
) {
    let all = subjects.iter().flat_map(|it| it.snapshots.keys().map(|id| (it.id, *id)));
    let deletion =
        Deletion { snapshots: all.filter(|_| chosen()).collect(), ..Deletion::default() };
    let predicted = rig.call(
        |store, tag| store.preview_deletion(tag, deletion.clone()),
        |event| match event {
            Event::Snapshot { result, .. } => Some(result.clone().unwrap()),
            _ => None,
        },
    );
    let before = rig.data_blocks();
    for (stripe, id) in deletion.snapshots {
        subjects.iter_mut().find(|it| it.id == stripe).unwrap().delete(rig, id);
    }
    assert_eq!(predicted, SnapshotReply::Usage((before - rig.data_blocks()) * SLOT / 16));
}

#[test]
fn figures_follow_a_revert_and_a_restart_and_a_preview_includes_logged_writes() {
    let mut rig = TestStore::with(1, 64 * MIB, small_options());
    let mut subject = Subject::create(&mut rig, 1);
    let [first, _] = [8, 3].map(|slots| {
        (0..slots).for_each(|slot| subject.write(&mut rig, slot * 16, 1));
        subject.snapshot(&mut rig)
    });
    subject.discard(&mut rig, 0, 8 * 16);
    subject.revert(&mut rig, first);
    rig.collect();
    rig.crash();
    assert_eq!(rig.disk_store.disk_space().replicas[0].1, 11 * SLOT);
    assert_eq!(rig.disk_store.snapshot_bytes(), 3 * SLOT);
    subject.write(&mut rig, 5 * 16, 1);
    check_preview(&mut rig, &mut [subject], || true);
}

#[test]
fn clones_of_deleted_snapshots_keep_their_sharing_in_any_order_of_moves() {
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1], [1, 2, 3, 0]] {
        let [mut source, mut sink] =
            [2, 3].map(|seed| TestStore::with(seed, 64 * MIB, small_options()));
        let mut all = vec![Subject::create(&mut source, 1)];
        (0..20).for_each(|slot| all[0].write(&mut source, slot * 16, 1));
        for number in 2..5 {
            let snapshot = all[0].snapshot(&mut source);
            all.push(all[0].clone_of(&mut source, snapshot, number));
            all[0].delete(&mut source, snapshot);
            all[0].write(&mut source, 0, 1);
        }
        assert_eq!(source.collect().data_slots, 23);
        for nth in order {
            all[nth].add_replica(&mut sink);
            all[nth].fetch(&mut source, &mut sink, |_, _, _| true).unwrap();
            source.delete_replica(all[nth].id);
            source.collect();
            sink.collect();
        }
        assert_eq!((source.collect().data_slots, sink.collect().data_slots), (0, 23), "{order:?}");
        all.iter().for_each(|subject| subject.check(&mut sink));
    }
}
