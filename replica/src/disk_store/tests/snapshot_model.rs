//! Model-based tests of random snapshots, reverts, clones and catch-ups on two disks that lose
//! power.

use super::{
    super::DiskStoreOptions,
    disk::Rng,
    pair::small_options,
    rig::{MIB, TestStore},
    snapshot_rig::{BLOCKS, Subject},
    usage::{check_counts, check_preview},
};
use holdfast_types::SnapshotId;
use std::ops::Range;

pub(super) fn any_snapshot(subject: &Subject, rng: &mut Rng) -> Option<SnapshotId> {
    let nth = rng.below(subject.snapshots.len().max(1) as u64);
    subject.snapshots.keys().nth(nth as usize).copied()
}

/// Commits one random record, and lets the background work get a little further.
pub(super) fn step(subject: &mut Subject, source: &mut TestStore, rng: &mut Rng, reverts: bool) {
    // These regions are few enough for writes to overlap, and lie under both interior pages.
    let start = rng.below(6) * (BLOCKS / 6 / 16 * 16) + 16 * rng.below(3);
    match (rng.below(24), any_snapshot(subject, rng)) {
        (0..4, _) => drop(subject.snapshot(source)),
        (4..7, Some(id)) => subject.delete(source, id),
        (7, Some(id)) if reverts => subject.revert(source, id),
        (23, Some(id)) if reverts => {
            subject.revert(source, id);
            subject.delete(source, id);
        }
        (8..10, _) => subject.discard(source, start + rng.below(16), 1 + rng.below(40)),
        (10..13, _) => subject.write(source, start, 16),
        _ => subject.write(source, start + rng.below(16), 1 + rng.below(3)),
    }
    (0..rng.below(12)).for_each(|_| source.turn());
}

fn run(seed: u64) {
    let options = || DiskStoreOptions { slots_bytes_max: 128 << 10, ..small_options() };
    let (mut source, mut sink) =
        (TestStore::with(seed, 64 * MIB, options()), TestStore::with(!seed, 64 * MIB, options()));
    let (mut rng, reverts) = (Rng(seed), !seed.is_multiple_of(3));
    let mut subjects = vec![Subject::create(&mut source, 1)];
    subjects[0].add_replica(&mut sink);
    let mut volumes = 1;
    for round in 0..60 {
        // The disks start in the layout of release 0.5, and get the feature level separately.
        for (rig, from) in [(&mut source, seed % 4 * 8), (&mut sink, seed % 5 * 8)] {
            if round >= from {
                rig.disk_store.allow_redirects();
            }
        }
        let nth = rng.below(subjects.len() as u64) as usize;
        let (count, subject) = (subjects.len(), &mut subjects[nth]);
        subject.hides_reverts |= seed % 8 == 1;
        match (rng.below(20), any_snapshot(subject, &mut rng)) {
            (0, Some(id)) if count < 3 => {
                volumes += 1;
                let clone = subject.clone_of(&mut source, id, volumes);
                clone.add_replica(&mut sink);
                subjects.push(clone);
            }
            (1, _) if count > 1 => {
                let gone = subjects.remove(nth);
                source.delete_replica(gone.id);
                sink.delete_replica(gone.id);
            }
            (2, _) => {
                sink.delete_replica(subject.id);
                subject.add_replica(&mut sink);
            }
            (3, _) => {
                source.crash();
                subjects.iter_mut().for_each(|subject| subject.writer.commit_all(&mut source));
            }
            (4, _) => sink.crash(),
            (12, _) if seed.is_multiple_of(2) => {
                drop(source.disk_store.storage.store.take_counts())
            }
            (13, _) => {
                // Idle disks begin to fold, and the next steps interrupt that.
                for rig in [&mut source, &mut sink] {
                    (0..2).for_each(|_| rig.disk_store.tick(rig.disk_store.clock.now_ms() + 2000));
                    (0..rng.below(60)).for_each(|_| rig.turn());
                }
            }
            (5, _) => subject.check(&mut source),
            (6..9, _) => drop(subject.stream(&mut sink, rng.below(12) as usize)),
            (9..12, _) => {
                let fetched = subject.fetch(&mut source, &mut sink, |subject, source, sink| {
                    (0..rng.below(2)).for_each(|_| step(subject, source, &mut rng, reverts));
                    (0..rng.below(12)).for_each(|_| sink.turn());
                    !rng.one_in(12)
                });
                if fetched.is_none() && rng.one_in(2) {
                    sink.crash();
                } else if rng.one_in(3) && subject.stream(&mut sink, usize::MAX) {
                    subject.check(&mut sink);
                }
            }
            _ => (0..6).for_each(|_| step(subject, &mut source, &mut rng, reverts)),
        }
    }
    for subject in &mut subjects {
        if rng.one_in(2) || !subject.stream(&mut sink, usize::MAX) {
            subject.hides_reverts |= seed % 8 == 1;
            subject.fetch(&mut source, &mut sink, |_, _, _| true).unwrap();
        }
        subject.check(&mut source);
        subject.check(&mut sink);
    }
    for odds in [2, 1] {
        check_counts(&mut source);
        check_preview(&mut source, &mut subjects, || rng.one_in(odds));
    }
    for rig in [&mut source, &mut sink] {
        check_counts(rig);
        subjects.iter().for_each(|subject| rig.delete_replica(subject.id));
        let report = rig.collect();
        assert_eq!((report.data_slots, report.frozen_maps), (0, 0), "everything is freed");
        assert_eq!(
            rig.disk_store.storage.space.reserved() + rig.disk_store.storage.space.pages(),
            0
        );
    }
}

/// `HOLDFAST_SEEDS=FIRST..END` runs other seeds.
pub(super) fn seeds(usual: Range<u64>) -> impl Iterator<Item = u64> {
    let seeds = std::env::var("HOLDFAST_SEEDS").map_or(usual, |seeds| {
        let (first, end) = seeds.split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    seeds.inspect(|seed| eprintln!("seed {seed}"))
}

#[test]
fn snapshots_equal_the_model_on_both_replicas_and_nothing_leaks() {
    seeds(1..25).for_each(run);
}
