//! Tests of adding and dropping replicas, and of maintenance attachments.

use super::*;
use crate::{Creation, VolumeSource};

fn add(generation: u64, n: u128) -> Command {
    let member = ReplicaMember { ready: false, ..member(n) };
    Command::AddReplica { stripe: STRIPE, generation: Generation::new(generation), member }
}

fn drop_replica(generation: u64, n: u128) -> Command {
    let generation = Generation::new(generation);
    Command::DropReplica { stripe: STRIPE, generation, replica: replica(n) }
}

fn maintenance_attach(epoch: u64, node: Option<u128>) -> Command {
    Command::MaintenanceAttach { volume: VOLUME, epoch: Epoch::new(epoch), node: node.map(node_id) }
}

#[test]
fn a_replica_is_added_as_a_learner_and_only_a_learner_is_dropped() {
    let mut catalogue = sample();
    let held = volume(catalogue.apply(&add(1, 4)));
    assert_eq!(held.stripes[0].set.learners, [ReplicaMember { ready: false, ..member(4) }]);
    assert_eq!(held.stripes[0].set.members.len(), 3, "a learner is not a voter");
    // Proposals of controllers and engines for the old generation are rejected.
    let moved = |held, expected| Rejected::GenerationMoved {
        held: Generation::new(held),
        expected: Generation::new(expected),
    };
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    assert_eq!(reject(&mut catalogue, &change(1, 1, &[1, 2])), moved(2, 1));
    assert_eq!(reject(&mut catalogue, &drop_replica(1, 4)), moved(2, 1));
    assert!(matches!(reject(&mut catalogue, &drop_replica(2, 1)), Rejected::Members(_)));
    assert_eq!(
        volume(catalogue.apply(&add(1, 4))).stripes[0].set.generation.get(),
        2,
        "adding must be idempotent"
    );
    let held = volume(catalogue.apply(&drop_replica(2, 4)));
    assert_eq!((held.stripes[0].set.learners.len(), held.stripes[0].set.generation.get()), (0, 3));
    assert_eq!(volume(catalogue.apply(&drop_replica(2, 4))), held, "dropping must be idempotent");
    assert_eq!(
        catalogue.dropped().map(|dropped| dropped.copy.replica).collect::<Vec<_>>(),
        [replica(4)]
    );
    // The id cannot be reused, and is remembered until its node confirms the deletion.
    assert!(matches!(reject(&mut catalogue, &add(3, 4)), Rejected::Members(_)));
    let gone = Command::ReplicaGone { stripe: STRIPE, replica: replica(4) };
    assert_eq!(catalogue.apply(&gone), Ok(CommandOutcome::Gone));
    assert_eq!(catalogue.dropped().count(), 0);
    assert_eq!(
        reject(&mut catalogue, &gone),
        Rejected::InUse(VOLUME),
        "the catalogue no longer lists the replica as dropped"
    );
}

#[test]
fn adding_a_replica_needs_an_unused_node_its_own_disk_and_a_new_id() {
    let mut catalogue = sample();
    let on = |node: u128, disk: u128| Command::AddReplica {
        stripe: STRIPE,
        generation: Generation::new(1),
        member: ReplicaMember {
            replica: replica(9),
            node: node_id(node),
            disk: disk_id(disk),
            ready: false,
        },
    };
    assert!(matches!(reject(&mut catalogue, &on(1, 1)), Rejected::Members(_)));
    assert!(matches!(reject(&mut catalogue, &on(4, 3)), Rejected::DiskElsewhere { .. }));
    assert!(matches!(reject(&mut catalogue, &on(4, 7)), Rejected::NoDisk(_)));
    let taken = Command::AddReplica {
        stripe: STRIPE,
        generation: Generation::new(1),
        member: ReplicaMember { replica: replica(1), ..member(4) },
    };
    assert!(matches!(reject(&mut catalogue, &taken), Rejected::Members(_)));
}

#[test]
fn a_detached_volume_has_an_engine_on_its_maintenance_node() {
    let mut catalogue = sample();
    assert_eq!(
        reject(&mut catalogue, &maintenance_attach(0, Some(9))),
        Rejected::NoNode(node_id(9))
    );
    catalogue.apply(&maintenance_attach(0, Some(2))).unwrap();
    assert_eq!(reject(&mut catalogue, &grant(1, 0)), Rejected::NotAttached(Some(node_id(2))));
    assert_eq!(volume(catalogue.apply(&grant(2, 0))).attached, None);
    let (held, expected) = (Epoch::new(1), Epoch::ZERO);
    let late = reject(&mut catalogue, &maintenance_attach(0, Some(3)));
    assert_eq!(
        late,
        Rejected::EpochMoved { held, expected },
        "another controller's engine already has the epoch"
    );
    // A client's attachment takes precedence over maintenance.
    catalogue.apply(&attach(1)).unwrap();
    assert_eq!(catalogue.maintenance_attachment(VOLUME), None);
    assert_eq!(
        reject(&mut catalogue, &maintenance_attach(1, Some(2))),
        Rejected::Attached(node_id(1))
    );
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    catalogue.apply(&maintenance_attach(1, Some(2))).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!(catalogue.maintenance_attachment(VOLUME), None);
}

#[test]
fn removing_a_node_removes_its_repair_state() {
    let mut catalogue = sample();
    catalogue.apply(&add(1, 4)).unwrap();
    catalogue.apply(&drop_replica(2, 4)).unwrap();
    catalogue.apply(&maintenance_attach(0, Some(4))).unwrap();
    let drain = Command::SetSchedulingState { node: node_id(4), state: SchedulingState::Draining };
    catalogue.apply(&drain).unwrap();
    assert_eq!(
        (catalogue.scheduling_state(node_id(4)), catalogue.scheduling_state(node_id(1))),
        (SchedulingState::Draining, SchedulingState::Full)
    );
    catalogue.apply(&Command::RemoveNode { node: node_id(4), force: false }).unwrap();
    assert_eq!(catalogue.dropped().count(), 0);
    assert!(catalogue.volumes().all(|volume| volume.maintenance_node.is_none()));
    assert!(catalogue.nodes().all(|node| node.scheduling_state == SchedulingState::Full));
}

#[test]
fn how_many_replicas_are_wanted_changes_within_bounds() {
    let mut catalogue = sample();
    let want =
        |replicas, min_replicas| Command::SetReplicas { volume: VOLUME, replicas, min_replicas };
    for bad in [want(0, 0), want(8, 1), want(3, 4), want(3, 0)] {
        assert!(matches!(reject(&mut catalogue, &bad), Rejected::Members(_)), "{bad:?}");
    }
    let held = volume(catalogue.apply(&want(2, 2)));
    assert_eq!(
        (held.settings.replicas, held.stripes[0].min_replicas, held.stripes[0].set.members.len()),
        (2, 2, 3)
    );
}

#[test]
fn a_reappeared_replica_is_deleted_again_if_it_is_suspect_or_blocks_a_new_one() {
    let mut catalogue = sample();
    let again = |catalogue: &Catalogue, n, suspect| {
        let found = catalogue.reappeared_replica(member(n).disk, (STRIPE, replica(n)), suspect);
        found.map(|dropped| dropped.copy.replica)
    };
    assert_eq!(again(&catalogue, 1, true), None, "a voter must not be deleted");
    catalogue.apply(&add(1, 4)).unwrap();
    assert_eq!(again(&catalogue, 4, true), None, "a learner must not be deleted");
    catalogue.apply(&drop_replica(2, 4)).unwrap();
    assert_eq!(again(&catalogue, 4, true), None, "the first deletion is not confirmed yet");
    catalogue.apply(&Command::ReplicaGone { stripe: STRIPE, replica: replica(4) }).unwrap();
    assert_eq!(again(&catalogue, 4, true), Some(replica(4)));
    assert_eq!(again(&catalogue, 4, false), None);
    let member = ReplicaMember { replica: replica(9), ready: false, ..member(4) };
    let generation = Generation::new(3);
    catalogue.apply(&Command::AddReplica { stripe: STRIPE, generation, member }).unwrap();
    assert_eq!(again(&catalogue, 4, false), Some(replica(4)));
    let unknown = (VolumeId::from_u128(77), replica(4));
    assert_eq!(
        catalogue.reappeared_replica(member.disk, (unknown.0.first_stripe(), unknown.1), true),
        None
    );
}

#[test]
fn a_degraded_volume_gets_its_full_count_in_one_command_or_is_not_created() {
    let outcome = sample().apply(&create("new", 2, vec![member(4)]));
    let Ok(CommandOutcome::Volume(one)) = outcome else { panic!("{outcome:?}") };
    let degraded = |replicas, min_replicas| {
        Command::CreateVolume(Box::new(Creation {
            volume: crate::NewVolume { replicas, min_replicas, ..one.clone().into() },
            rules: crate::PlacementRules::default(),
            wrapped_key: None,
            degraded: true,
            further: Vec::new(),
            source: VolumeSource::Empty,
            settings: Vec::new(),
        }))
    };
    let mut catalogue = sample();
    for (replicas, min_replicas) in [(0, 1), (8, 1), (3, 4)] {
        let rejected = reject(&mut catalogue, &degraded(replicas, min_replicas));
        assert!(matches!(rejected, Rejected::Members(_)), "{rejected:?}");
    }
    let held = volume(catalogue.apply(&degraded(3, 2)));
    assert_eq!(
        (held.stripes[0].set.members.len(), held.settings.replicas, held.stripes[0].min_replicas),
        (1, 3, 2)
    );
}
