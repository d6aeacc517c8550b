//! Replicas that their volume no longer lists: when they are deleted, and recovery from them.

use super::*;
use crate::{Incarnation, ProgressChange};

const NEW: HistoryId = HistoryId::from_u128(10);

/// `demo` on 1 and 2; replica 3 was dropped.
fn superseded() -> Catalogue {
    let mut catalogue = sample();
    let generation = Generation::new(2);
    let drop = Command::DropReplica { stripe: STRIPE, generation, replica: replica(3) };
    for command in [attach(1), grant(1, 0), change(1, 1, &[1, 2]), drop] {
        catalogue.apply(&command).unwrap();
    }
    catalogue
}

fn state(n: u128, lsn: u64) -> ReplicaState {
    let (history, lsn) = (HistoryId::from_u128(9), holdfast_types::Lsn::new(lsn));
    ReplicaState {
        replica: replica(n),
        history,
        last: lsn,
        last_epoch: holdfast_types::Epoch::new(1),
        commit: lsn,
        intact: true,
    }
}

#[test]
fn a_retired_replica_is_deleted_only_while_a_majority_of_the_members_is_intact() {
    let mut catalogue = superseded();
    let (one, two, old) = (state(1, 8), state(2, 8), state(3, 5));
    assert!(catalogue.retired(disk_id(3), (VOLUME.first_stripe(), old.replica), false).is_some());
    assert_eq!(catalogue.may_delete(STRIPE, &old, &[one, two]), Ok(()));
    let damaged = ReplicaState { intact: false, ..two };
    for no_proof in [one, old, damaged, ReplicaState { history: NEW, ..two }] {
        let kept = RetainReason::NoQuorum { intact: 1, members: 2 };
        assert_eq!(catalogue.may_delete(STRIPE, &old, &[one, no_proof]), Err(kept));
    }
    assert_eq!(catalogue.may_delete(STRIPE, &state(3, 9), &[one, two]), Err(RetainReason::Ahead));
    assert_eq!(catalogue.may_delete(STRIPE, &two, &[one, two]), Err(RetainReason::Listed));
    let restored = catalogue.restored(Incarnation::FIRST, Incarnation(100));
    assert_eq!(restored.may_delete(STRIPE, &old, &[one, two]), Err(RetainReason::Unconfirmed));
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!(catalogue.may_delete(STRIPE, &old, &[]), Ok(()));
}

#[test]
fn a_volume_is_recovered_from_a_dropped_or_unknown_replica() {
    let restored = superseded().restored(Incarnation::FIRST, Incarnation(100));
    for (mut before, kept) in
        [(superseded(), 3), (superseded(), 4), (restored.clone(), 3), (restored, 4)]
    {
        before.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
        let mut catalogue = before.clone();
        for step in before.recovery_steps(STRIPE, member(kept), NEW).unwrap() {
            catalogue.apply(&step).unwrap();
        }
        let now = catalogue.volume(VOLUME).unwrap();
        assert_eq!(
            (now.stripes[0].history, &now.stripes[0].set.members),
            (NEW, &vec![member(kept)])
        );
        assert!(catalogue.unconfirmed_stripe(STRIPE).is_none());
        assert!(catalogue.dropped().all(|dropped| dropped.copy.replica != replica(kept)));
    }
}

#[test]
fn only_the_owner_destroys_a_replica_and_only_one_that_its_catalogue_accounts_for() {
    use Destruction::{Delete, Reset};
    let mut catalogue = in_first_epoch();
    for command in
        [Command::InitCluster { cluster: ClusterId::from_u128(1) }, change(1, 1, &[1, 2])]
    {
        catalogue.apply(&command).unwrap();
    }
    let (first, later, voters) = (Incarnation::FIRST, Incarnation(100), [state(1, 8), state(2, 8)]);
    let label = crate::ReplicaLabel::of(
        &catalogue,
        catalogue.volume(VOLUME).unwrap().lowest_stripe(),
        first,
    )
    .unwrap();
    let found = |n| FoundReplica {
        node: node_id(n),
        disk: disk_id(n),
        stripe: VOLUME.first_stripe(),
        state: state(n, 5),
        label: Some(label.clone()),
        has_local_origin: false,
    };
    let verdict = |group, what, found| catalogue.may_destroy(group, what, &found, &voters).err();
    assert_eq!(verdict(first, Delete, found(4)), None);
    assert_eq!(verdict(first, Delete, found(3)), Some(RetainReason::Listed));
    assert_eq!(verdict(first, Reset, found(3)), None);
    assert_eq!(verdict(first, Reset, found(2)), Some(RetainReason::Listed));
    assert!(catalogue.may_destroy(first, Reset, &found(3), &voters[..1]).is_err());
    let moved = FoundReplica { node: node_id(1), ..found(4) };
    assert_eq!(verdict(first, Delete, moved), Some(RetainReason::NotOwned));
    for (cluster, incarnation) in [(ClusterId::from_u128(2), first), (label.cluster, later)] {
        let label = Some(crate::ReplicaLabel { cluster, incarnation, ..label.clone() });
        assert_eq!(
            verdict(first, Delete, FoundReplica { label, ..found(4) }),
            Some(RetainReason::Foreign)
        );
    }
    let unknown = FoundReplica { stripe: VolumeId::from_u128(2).first_stripe(), ..found(4) };
    assert_eq!(verdict(first, Delete, unknown.clone()), Some(RetainReason::Unknown));
    let unknown =
        FoundReplica { state: ReplicaState { intact: false, ..unknown.state }, ..unknown };
    assert_eq!(verdict(first, Delete, unknown.clone()), Some(RetainReason::Unknown));
    assert_eq!(verdict(later, Delete, unknown), Some(RetainReason::Unknown));
}

#[test]
fn a_retired_replica_is_kept_if_the_members_have_continued_without_its_writes() {
    use holdfast_types::{EpochSpan, Lsn, ProgressReport};
    let mut catalogue = superseded();
    catalogue.apply(&grant(1, 1)).unwrap();
    let report = ProgressReport {
        stripe: VOLUME.first_stripe(),
        history: HistoryId::from_u128(9),
        generation: Generation::new(3),
        span: EpochSpan { epoch: Epoch::new(2), first: Lsn::new(5) },
        commit: Lsn::new(8),
        held: Vec::new(),
    };
    let record =
        ProgressChange::Record { node: node_id(1), log_index: 0, reports: vec![report.clone()] };
    assert!(catalogue.is_news(&report));
    catalogue.apply(&Command::Progress(record.clone())).unwrap();
    assert!(!catalogue.is_news(&report), "an idle volume must cause no log entries");
    let members = [state(1, 8), state(2, 8)];
    assert_eq!(catalogue.may_delete(STRIPE, &state(3, 4), &members), Ok(()));
    assert_eq!(catalogue.may_delete(STRIPE, &state(3, 5), &members), Err(RetainReason::Ahead));

    // A member that was rolled back proves nothing, and a report from before that does not clear it.
    for change in [ProgressChange::RolledBack(vec![(STRIPE, replica(1))]), record] {
        catalogue.apply(&Command::Progress(change)).unwrap();
    }
    let kept = RetainReason::NoQuorum { intact: 1, members: 2 };
    assert_eq!(catalogue.may_delete(STRIPE, &state(3, 4), &members), Err(kept));
}

#[test]
fn a_replica_of_a_deleted_volume_is_kept_if_it_is_newer_than_the_record() {
    let (mut catalogue, first) = (superseded(), Incarnation::FIRST);
    catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    let kept = Some(RetainReason::NewerLabel);
    for (ahead, epoch, expected) in [(0, 1, None), (1, 1, kept), (0, 2, kept)] {
        let volume = catalogue.volume(VOLUME).unwrap();
        let mut label = crate::ReplicaLabel::of(&catalogue, volume.lowest_stripe(), first).unwrap();
        label.lineage.trash_version += ahead;
        let found = FoundReplica {
            node: node_id(1),
            disk: disk_id(1),
            stripe: VOLUME.first_stripe(),
            state: ReplicaState { last_epoch: Epoch::new(epoch), ..state(1, 5) },
            label: Some(label),
            has_local_origin: false,
        };
        assert_eq!(catalogue.may_destroy(first, Destruction::Delete, &found, &[]).err(), expected);
    }
}
