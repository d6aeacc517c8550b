//! Volumes in the trash give up replicas in every order, with every combination of logs and answers.

use super::*;
use crate::{Concession, FeatureLevel, TrashChange};
use holdfast_types::Lsn;

/// The logs of a test end at one of this many LSNs.
const ENDS: u64 = 3;

/// `demo` is in the trash, and has a voter on each of `voters` nodes.
fn trashed(voters: u128) -> Catalogue {
    let mut catalogue = Catalogue::default();
    catalogue.cluster_mut().stored_level = FeatureLevel::V9;
    for n in 1..=voters {
        catalogue.apply(&Command::PutNode(node(n))).unwrap();
        catalogue.apply(&Command::PutDisk(disk(n))).unwrap();
    }
    catalogue.apply(&create("demo", 1, (1..=voters).map(member).collect())).unwrap();
    catalogue.apply(&trash(TrashChange::Put { volume: VOLUME, now_s: 0, keep_s: 60 })).unwrap();
    catalogue
}

fn trash(change: TrashChange) -> Command {
    Command::Trash(change)
}

fn state(n: u128, last: u64) -> ReplicaState {
    ReplicaState {
        replica: replica(n),
        history: HistoryId::from_u128(9),
        last: Lsn::new(last),
        last_epoch: Epoch::new(1),
        commit: Lsn::ZERO,
        intact: true,
    }
}

fn concession(catalogue: &Catalogue, n: u128, states: &[ReplicaState]) -> Option<Concession> {
    catalogue.concession(catalogue.volume(VOLUME).unwrap(), disk_id(n).drive(), states)
}

/// Tries each drive with each set of answers, and continues from each result. Returns the steps.
fn explore(catalogue: &Catalogue, logs: &[ReplicaState], committed: Lsn) -> usize {
    let stripe = catalogue.stripe(STRIPE).unwrap();
    let left: Vec<_> = logs.iter().copied().filter(|it| stripe.has_voter(it.replica)).collect();
    let mut steps = 0;
    for (n, own) in (1..).zip(logs).filter(|(_, it)| left.contains(it)) {
        let has_whole_other = left.iter().any(|it| it != own && it.last >= committed);
        for answering in 0..1 << left.len() {
            let answers = left.iter().enumerate().filter(|(at, _)| answering >> at & 1 == 1);
            let answers: Vec<_> = answers.map(|(_, it)| *it).collect();
            let story = format!("{logs:?}, node {n} hears {answers:?} of {left:?}");
            let (surrender, is_spare) = match concession(catalogue, n, &answers) {
                None => {
                    assert!(answers.len() < left.len(), "no decision: {story}");
                    continue;
                }
                Some(Concession::LastCopy) => {
                    // Only the longest log can show a record that may have been committed.
                    let bound = catalogue.bounds(stripe).commit.1.max(own.last);
                    assert!(left.iter().all(|it| it == own || it.last < bound), "purged: {story}");
                    continue;
                }
                Some(Concession::SpareCopy(it)) => (it, true),
                Some(Concession::UnprovenCopy(it)) => (it, false),
            };
            let mut after = catalogue.clone();
            after.apply(&trash(TrashChange::GiveWay(surrender))).unwrap();
            let bounds = after.bounds(after.stripe(STRIPE).unwrap());
            let can_start =
                |it: &&ReplicaState| *it != own && bounds.is_reached_by(it.last_epoch, it.last);
            assert!(bounds.commit.1 >= committed, "an engine may lose a write: {story}");
            assert!(
                !is_spare || has_whole_other && left.iter().any(|it| can_start(&it)),
                "{story}"
            );
            steps += 1 + explore(&after, logs, committed);
        }
    }
    steps
}

#[test]
fn no_order_of_drives_and_answers_lets_an_engine_start_without_a_committed_record() {
    let mut steps = 0;
    for voters in 1..=3 {
        let catalogue = trashed(voters);
        for ends in 0..ENDS.pow(voters as u32) {
            let end = |n: u128| 1 + ends / ENDS.pow(n as u32 - 1) % ENDS;
            let logs: Vec<_> = (1..=voters).map(|n| state(n, end(n))).collect();
            let mut sorted: Vec<_> = logs.iter().map(|it| std::cmp::Reverse(it.last)).collect();
            sorted.sort();
            steps += explore(&catalogue, &logs, sorted[sorted.len() / 2].0);
        }
    }
    assert!(steps > 1000, "{steps}");
}

#[test]
fn a_replica_that_has_given_way_is_deleted_and_not_rebuilt_until_the_undelete() {
    let mut catalogue = trashed(3);
    let states = [state(1, 5), state(2, 5), state(3, 5)];
    let Some(Concession::SpareCopy(surrender)) = concession(&catalogue, 1, &states) else {
        panic!("two whole copies remain");
    };
    let give_way = trash(TrashChange::GiveWay(surrender));
    for pin in [
        TrashChange::SetTerm(VOLUME, None),
        TrashChange::Put { volume: VOLUME, now_s: 1, keep_s: 9 },
    ] {
        let mut pinned = catalogue.clone();
        pinned.apply(&trash(pin)).unwrap();
        reject(&mut pinned, &give_way);
    }
    catalogue.apply(&give_way).unwrap();
    reject(&mut catalogue, &give_way);
    let mut stored = Vec::new();
    catalogue.volume(VOLUME).unwrap().write_lowest(&mut stored);
    assert_eq!(Volume::read(&stored).unwrap(), *catalogue.volume(VOLUME).unwrap());
    assert_eq!(catalogue.stripe(STRIPE).unwrap().wanted_replicas(), 2);
    assert_eq!(catalogue.may_delete(STRIPE, &states[0], &[]), Ok(()));

    catalogue
        .apply(&trash(TrashChange::Undelete { volume: VOLUME, name: "demo".parse().unwrap() }))
        .unwrap();
    assert_eq!(catalogue.stripe(STRIPE).unwrap().wanted_replicas(), 3);
    assert!(catalogue.volume(VOLUME).unwrap().regains_replicas());
    assert!(catalogue.may_delete(STRIPE, &states[0], &[]).is_err());
    reject(&mut catalogue, &trash(TrashChange::SetTerm(VOLUME, None)));
}
