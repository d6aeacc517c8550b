//! Tests of recovering a volume from one replica.

use super::*;

fn recover(epoch: u64, generation: u64, n: u128, history: u128) -> Command {
    Command::RecoverVolume {
        stripe: STRIPE,
        epoch: Epoch::new(epoch),
        generation: Generation::new(generation),
        replica: replica(n),
        history: HistoryId::from_u128(history),
    }
}

/// `demo` attached to node 1 under epoch 1, with replica 3 out of the set, at generation 2.
fn shrunk() -> Catalogue {
    let mut catalogue = in_first_epoch();
    catalogue.apply(&change(1, 1, &[1, 2])).unwrap();
    catalogue
}

#[test]
fn recovery_keeps_one_replica_and_drops_the_others() {
    // Recover once from a voter and once from a learner.
    for kept in [2, 3] {
        let mut catalogue = shrunk();
        let held = volume(catalogue.apply(&recover(1, 2, kept, 10)));
        assert_eq!((held.stripes[0].history, held.epoch.get()), (HistoryId::from_u128(10), 2));
        assert_eq!(held.stripes[0].set.generation.get(), 3);
        assert_eq!(
            (held.stripes[0].set.members.clone(), held.stripes[0].set.learners.clone()),
            (vec![member(kept)], vec![])
        );
        assert_eq!(
            held.attached.map(|at| at.node),
            Some(node_id(1)),
            "the volume is still attached to the same node"
        );
        let mut given_up: Vec<_> = catalogue.dropped().map(|gone| gone.copy.replica).collect();
        given_up.sort();
        assert_eq!(
            given_up,
            [1, 2, 3].into_iter().filter(|n| *n != kept).map(replica).collect::<Vec<_>>()
        );
        // Delayed set changes and epoch requests from before the recovery are rejected.
        for late in [change(1, 2, &[1, 2, 3]), grant(1, 1), change(1, 3, &[1])] {
            let rejected = reject(&mut catalogue, &late);
            assert!(matches!(rejected, Rejected::EpochMoved { .. }), "{late:?}: {rejected}");
        }
        // The ids of dropped replicas cannot be reused, and their nodes confirm the deletion.
        let again = Command::AddReplica {
            stripe: STRIPE,
            generation: Generation::new(3),
            member: ReplicaMember { replica: replica(1), ..member(4) },
        };
        assert!(matches!(reject(&mut catalogue, &again), Rejected::Members(_)));
        let gone = Command::ReplicaGone { stripe: STRIPE, replica: replica(1) };
        assert_eq!(catalogue.apply(&gone), Ok(CommandOutcome::Gone));
        assert_eq!(catalogue.dropped().count(), 1);
    }
}

#[test]
fn a_late_or_repeated_recovery_does_nothing() {
    let mut catalogue = shrunk();
    let moved = |held, expected| Rejected::EpochMoved {
        held: Epoch::new(held),
        expected: Epoch::new(expected),
    };
    // The epoch or the set changed after the proposer read the volume.
    assert_eq!(reject(&mut catalogue, &recover(0, 2, 2, 10)), moved(1, 0));
    let rejected = reject(&mut catalogue, &recover(1, 1, 2, 10));
    assert!(matches!(rejected, Rejected::GenerationMoved { .. }), "{rejected}");
    let first = volume(catalogue.apply(&recover(1, 2, 2, 10)));
    assert_eq!(volume(catalogue.apply(&recover(1, 2, 2, 10))), first, "a retry must be idempotent");
    assert_eq!(
        reject(&mut catalogue, &recover(1, 2, 3, 11)),
        moved(2, 1),
        "a competing recovery must be rejected"
    );
    // After a second recovery, a delayed retry of the first is rejected.
    catalogue.apply(&recover(2, 3, 2, 12)).unwrap();
    assert_eq!(reject(&mut catalogue, &recover(1, 2, 2, 10)), moved(3, 1));
}

#[test]
fn recovery_needs_a_ready_replica() {
    let mut catalogue = shrunk();
    let new = ReplicaMember { ready: false, ..member(4) };
    let generation = Generation::new(2);
    catalogue.apply(&Command::AddReplica { stripe: STRIPE, generation, member: new }).unwrap();
    assert!(matches!(reject(&mut catalogue, &recover(1, 3, 4, 10)), Rejected::Members(_)));
    let (volume, replica) = (STRIPE, replica(9));
    let rejected = reject(&mut catalogue, &recover(1, 3, 9, 10));
    assert_eq!(rejected, Rejected::NoReplica { volume: volume.volume(), replica });
    catalogue.apply(&Command::Detach { volume: volume.volume() }).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: volume.volume() }).unwrap();
    assert_eq!(reject(&mut catalogue, &recover(1, 3, 2, 10)), Rejected::Deleting(volume.volume()));
}

#[test]
fn recovery_ends_the_maintenance_attachment() {
    let mut catalogue = sample();
    let maintenance_attach =
        Command::MaintenanceAttach { volume: VOLUME, epoch: Epoch::ZERO, node: Some(node_id(2)) };
    catalogue.apply(&maintenance_attach).unwrap();
    catalogue.apply(&recover(0, 1, 3, 10)).unwrap();
    assert_eq!(catalogue.maintenance_attachment(VOLUME), None);
}
