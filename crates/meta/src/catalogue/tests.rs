//! Tests of the catalogue's commands and rejections.

mod attachment_generations;
mod disk_relocation;
mod drives;
mod evidence;
mod giving_way;
mod indexes;
mod limits;
mod minimum;
mod placement_state;
mod preconditions;
mod provisioning;
pub(crate) mod random;
mod readers;
mod recover;
mod repair_state;
mod reservations;
mod retired;
mod routes;
pub(crate) mod settings;
mod snapshots;
mod unconfirmed;
mod usage;
mod write_off;

use super::*;
use crate::Access;
use crate::{Command, CommandOutcome, DiskSpec, NodeSpec, PartRef, Rejected, placement};
use holdfast_types::{Epoch, Generation, HistoryId, StripeId};
use std::collections::BTreeSet;

const VOLUME: VolumeId = VolumeId::from_u128(1);
const STRIPE: StripeId = VOLUME.first_stripe();

fn node_id(n: u128) -> NodeId {
    NodeId::from_u128(0x100 + n)
}

fn disk_id(n: u128) -> DiskId {
    DiskId::from_u128(0x200 + n)
}

fn replica(n: u128) -> ReplicaId {
    ReplicaId::from_u128(0x300 + n)
}

pub(crate) fn node(n: u128) -> NodeSpec {
    NodeSpec {
        id: node_id(n),
        name: format!("n{n}"),
        zone: String::new(),
        peer: format!("h{n}:1"),
        api: String::new(),
        nbd: String::new(),
    }
}

fn disk(n: u128) -> DiskSpec {
    DiskSpec { id: disk_id(n), node: node_id(n), path: "/d".to_owned(), capacity_bytes: 1 << 40 }
}

fn member(n: u128) -> ReplicaMember {
    ReplicaMember { replica: replica(n), node: node_id(n), disk: disk_id(n), ready: true }
}

pub(crate) fn create(name: &str, id: u128, members: Vec<ReplicaMember>) -> Command {
    Command::create(crate::NewVolume {
        id: VolumeId::from_u128(id),
        name: name.parse().unwrap(),
        size_bytes: 1 << 30,
        logical_block_bytes: 512,
        history: HistoryId::from_u128(9),
        replicas: members.len() as u8,
        members,
        min_replicas: 1,
    })
}

/// Nodes 1 to 4 with a disk each; `demo` on 1, 2 and 3.
fn sample() -> Catalogue {
    let mut catalogue = Catalogue::default();
    for n in 1..=4 {
        catalogue.apply(&Command::PutNode(node(n))).unwrap();
        catalogue.apply(&Command::PutDisk(disk(n))).unwrap();
    }
    catalogue.apply(&create("demo", 1, vec![member(1), member(2), member(3)])).unwrap();
    catalogue
}

/// The sample, with `demo` served by node 1.
fn in_first_epoch() -> Catalogue {
    let mut catalogue = sample();
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue
}

/// `command` with an empty precondition, so that it succeeds if it is already in effect.
fn idempotent(command: Command) -> Command {
    command.only_if(VOLUME, Precondition::default())
}

fn attach_as(n: u128, access: Access) -> Command {
    Command::Attach { volume: VOLUME, node: node_id(n), access }
}

fn attach_shared(n: u128) -> Command {
    idempotent(attach_as(n, Access::Shared { read_only: false }))
}

fn release(n: u128) -> Command {
    idempotent(Command::Release { volume: VOLUME, node: node_id(n) })
}

fn attach(n: u128) -> Command {
    Command::attach(VOLUME, node_id(n))
}

fn grant(n: u128, expected: u64) -> Command {
    Command::GrantEpoch { volume: VOLUME, node: node_id(n), expected: Epoch::new(expected) }
}

fn change(epoch: u64, generation: u64, members: &[u128]) -> Command {
    Command::ChangeSet {
        stripe: STRIPE,
        epoch: Epoch::new(epoch),
        generation: Generation::new(generation),
        members: members.iter().copied().map(replica).collect(),
    }
}

fn volume(outcome: Result<CommandOutcome, Rejected>) -> Volume {
    match outcome {
        Ok(CommandOutcome::Volume(volume)) => volume.into(),
        other => panic!("{other:?}"),
    }
}

/// Applies a command that must be rejected, and checks that nothing changed.
fn reject(catalogue: &mut Catalogue, command: &Command) -> Rejected {
    let before = catalogue.clone();
    let rejected = catalogue.apply(command).expect_err("the command must be rejected");
    assert_eq!(*catalogue, before, "{command:?}");
    rejected
}

fn has_routes(catalogue: &Catalogue) -> bool {
    catalogue.volumes().any(|it| !it.relays.is_empty() || it.engine_move.is_some())
}

#[test]
fn only_one_of_two_requests_for_the_same_epoch_is_granted() {
    let mut catalogue = sample();
    catalogue.apply(&attach(1)).unwrap();
    assert_eq!(volume(catalogue.apply(&grant(1, 0))).epoch, Epoch::new(1));
    let (held, expected) = (Epoch::new(1), Epoch::ZERO);
    assert_eq!(reject(&mut catalogue, &grant(1, 0)), Rejected::EpochMoved { held, expected });
}

#[test]
fn only_the_attached_node_is_granted_an_epoch() {
    let mut catalogue = sample();
    assert_eq!(reject(&mut catalogue, &grant(1, 0)), Rejected::NotAttached(None));
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    // After a takeover, only the new node is granted an epoch.
    catalogue.apply(&attach(2)).unwrap();
    let rejected = reject(&mut catalogue, &grant(1, 1));
    assert_eq!(rejected, Rejected::NotAttached(Some(node_id(2))));
    assert_eq!(volume(catalogue.apply(&grant(2, 1))).epoch, Epoch::new(2));
    assert_eq!(reject(&mut catalogue, &attach(9)), Rejected::NoNode(node_id(9)));
}

#[test]
fn an_epoch_is_not_reused_after_a_detach() {
    let mut catalogue = in_first_epoch();
    let detached = volume(catalogue.apply(&Command::Detach { volume: VOLUME }));
    assert_eq!((detached.attached, detached.epoch), (None, Epoch::new(1)));
    assert_eq!(reject(&mut catalogue, &grant(1, 1)), Rejected::NotAttached(None));
    catalogue.apply(&attach(1)).unwrap();
    assert_eq!(volume(catalogue.apply(&grant(1, 1))).epoch, Epoch::new(2));
}

#[test]
fn a_set_changes_by_one_member_and_only_under_the_current_epoch() {
    let mut catalogue = in_first_epoch();
    let two = volume(catalogue.apply(&change(1, 1, &[1, 2]))).stripes[0].set.clone();
    assert_eq!(two.generation, Generation::new(2));
    assert_eq!((two.members, two.learners), (vec![member(1), member(2)], vec![member(3)]));
    // The proposer asks again because it never got the answer.
    let again = volume(catalogue.apply(&change(1, 1, &[2, 1]))).stripes[0].set.clone();
    assert_eq!(again.generation, Generation::new(2));

    let moved =
        Rejected::GenerationMoved { held: Generation::new(2), expected: Generation::new(1) };
    assert_eq!(reject(&mut catalogue, &change(1, 1, &[1])), moved);
    let moved = Rejected::EpochMoved { held: Epoch::new(1), expected: Epoch::ZERO };
    assert_eq!(reject(&mut catalogue, &change(0, 2, &[1])), moved);
    let missing = Rejected::NoReplica { volume: VOLUME, replica: replica(4) };
    assert_eq!(reject(&mut catalogue, &change(1, 2, &[1, 2, 4])), missing);
    for bad in [vec![], vec![1, 3], vec![3]] {
        let rejected = reject(&mut catalogue, &change(1, 2, &bad));
        assert!(matches!(rejected, Rejected::Members(_)), "{bad:?}: {rejected}");
    }
    let back = volume(catalogue.apply(&change(1, 2, &[1, 2, 3]))).stripes[0].set.clone();
    assert_eq!((back.members.len(), back.learners.len()), (3, 0));
}

/// A delayed duplicate of a rejected proposal could be accepted later, although the proposer relies
/// on the rejection.
#[test]
fn committing_the_unchanged_set_invalidates_duplicates_of_a_rejected_change() {
    let mut catalogue = sample();
    let unready = ReplicaMember { ready: false, ..member(3) };
    let mut demo = catalogue.active(VOLUME).unwrap();
    (demo.stripes[0].set.members, demo.stripes[0].set.learners) = (vec![member(1)], vec![unready]);
    demo.epoch = Epoch::new(1);
    catalogue.store(demo);
    let grow = change(1, 1, &[1, 3]);
    assert!(matches!(reject(&mut catalogue, &grow), Rejected::Members(_)));
    let same = volume(catalogue.apply(&change(1, 1, &[1]))).stripes[0].set.clone();
    assert_eq!((same.generation, &same.members[..]), (Generation::new(2), &[member(1)][..]));
    assert_eq!(same.learners, [unready]);
    let again = volume(catalogue.apply(&change(1, 1, &[1]))).stripes[0].set.clone();
    assert_eq!(again, same);
    catalogue.apply(&Command::ReplicaReady { stripe: STRIPE, replica: replica(3) }).unwrap();
    let moved =
        Rejected::GenerationMoved { held: Generation::new(2), expected: Generation::new(1) };
    assert_eq!(reject(&mut catalogue, &grow), moved);
    assert_eq!(volume(catalogue.apply(&change(1, 2, &[1, 3]))).stripes[0].set.members.len(), 2);
    // Every node applies every command, so no value may cause a panic.
    let never = change(1, u64::MAX, &[1, 3]);
    assert!(matches!(reject(&mut catalogue, &never), Rejected::GenerationMoved { .. }));
}

#[test]
fn a_set_can_shrink_to_one_member_and_admits_only_ready_replicas() {
    let mut catalogue = sample();
    let unready = ReplicaMember { ready: false, replica: replica(14), ..member(4) };
    let mut command =
        create("two", 2, vec![ReplicaMember { replica: replica(11), ..member(1) }, unready]);
    if let Command::CreateVolume(new) = &mut command {
        new.volume.min_replicas = 2;
    }
    catalogue.apply(&command).unwrap();
    let id = VolumeId::from_u128(2);
    catalogue.update(id, |volume| volume.epoch = Epoch::new(1)).unwrap();
    let of = |generation: u64, members: &[u128]| Command::ChangeSet {
        stripe: id.first_stripe(),
        epoch: Epoch::new(1),
        generation: Generation::new(generation),
        members: members.iter().copied().map(replica).collect(),
    };
    // The other member's log may be damaged, which only the engine can know.
    catalogue.apply(&of(1, &[11])).unwrap();
    assert!(matches!(reject(&mut catalogue, &of(2, &[])), Rejected::Members(_)));
    assert!(matches!(reject(&mut catalogue, &of(2, &[11, 14])), Rejected::Members(_)));
    catalogue
        .apply(&Command::ReplicaReady { stripe: id.first_stripe(), replica: replica(14) })
        .unwrap();
    assert_eq!(volume(catalogue.apply(&of(2, &[11, 14]))).stripes[0].set.members.len(), 2);
}

#[test]
fn several_members_leave_at_once_only_from_level_6() {
    let mut catalogue = sample();
    catalogue.update(VOLUME, |volume| volume.epoch = Epoch::new(1)).unwrap();
    assert!(matches!(reject(&mut catalogue, &change(1, 1, &[1])), Rejected::Members(_)));
    catalogue.cluster_mut().stored_level = crate::FeatureLevel::V6;
    assert_eq!(volume(catalogue.apply(&change(1, 1, &[1]))).stripes[0].set.learners.len(), 2);
    assert!(matches!(reject(&mut catalogue, &change(1, 2, &[1, 2, 3])), Rejected::Members(_)));
}

#[test]
fn deletion_protection_rejects_plain_and_conditional_deletions() {
    let mut catalogue = sample();
    let protect = |enabled| Command::SetDeletionProtection { volume: VOLUME, enabled };
    catalogue.apply(&protect(true)).unwrap();
    assert_eq!(catalogue.feature_level(), crate::FeatureLevel::V6);
    let delete = Command::DeleteVolume { volume: VOLUME };
    for command in [&delete, &idempotent(delete.clone())] {
        assert!(matches!(reject(&mut catalogue, command), Rejected::DeletionProtected(_)));
    }
    catalogue.apply(&protect(false)).unwrap();
    assert_eq!(volume(catalogue.apply(&delete)).phase, LifecyclePhase::Deleting);
    assert_eq!(reject(&mut catalogue, &protect(true)), Rejected::Deleting(VOLUME));
}

#[test]
fn a_deleted_volume_stays_until_every_replica_is_gone() {
    let mut catalogue = sample();
    catalogue.apply(&attach(2)).unwrap();
    let delete = Command::DeleteVolume { volume: VOLUME };
    assert_eq!(reject(&mut catalogue, &delete), Rejected::Attached(node_id(2)));
    let gone = |n: u128| Command::ReplicaGone { stripe: STRIPE, replica: replica(n) };
    assert_eq!(reject(&mut catalogue, &gone(1)), Rejected::InUse(VOLUME));
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    assert_eq!(volume(catalogue.apply(&delete)).phase, LifecyclePhase::Deleting);
    catalogue.apply(&delete).unwrap();
    assert!(catalogue.by_name(&"demo".parse().unwrap()).is_none(), "deletion must free the name");
    catalogue
        .apply(&create("demo", 2, vec![ReplicaMember { replica: replica(5), ..member(1) }]))
        .unwrap();
    for command in [
        attach(1),
        Command::Detach { volume: VOLUME },
        Command::ReplicaReady { stripe: STRIPE, replica: replica(1) },
        Command::Resize { volume: VOLUME, size_bytes: 2 << 30 },
        grant(1, 0),
        change(0, 1, &[1, 2]),
    ] {
        assert_eq!(reject(&mut catalogue, &command), Rejected::Deleting(VOLUME));
    }
    for n in [1, 1, 3] {
        assert_eq!(catalogue.apply(&gone(n)), Ok(CommandOutcome::Gone));
        assert!(catalogue.volume(VOLUME).is_some());
    }
    assert_eq!(catalogue.apply(&gone(2)), Ok(CommandOutcome::Gone));
    assert!(catalogue.volume(VOLUME).is_none());
    assert_eq!(
        catalogue.apply(&gone(2)),
        Ok(CommandOutcome::Gone),
        "ReplicaGone must be idempotent"
    );
}

#[test]
fn only_an_unused_member_can_be_forgotten() {
    let mut catalogue = sample();
    let forget = |n: u128| Command::ForgetNode { node: node_id(n) };
    assert_eq!(reject(&mut catalogue, &forget(3)), Rejected::HoldsReplicas("demo".to_owned()));
    let ban = Command::RemoveNode { node: node_id(4), force: true };
    for command in [attach(1), grant(1, 0), change(1, 1, &[1, 2]), forget(3), ban, forget(4)] {
        catalogue.apply(&command).unwrap();
    }
    assert_eq!(Vec::from_iter(catalogue.removals()), [(node_id(3), true), (node_id(4), false)]);
}

#[test]
fn only_an_unused_node_can_be_removed() {
    let mut catalogue = sample();
    let remove = |n: u128, force| Command::RemoveNode { node: node_id(n), force };
    let held = Rejected::HoldsReplicas("demo".to_owned());
    assert_eq!(
        reject(&mut catalogue, &remove(3, true)),
        held,
        "a node with a voter cannot be removed"
    );
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue.apply(&change(1, 1, &[1, 2])).unwrap();
    assert_eq!(
        reject(&mut catalogue, &remove(3, false)),
        held,
        "removing a node with a learner needs force"
    );
    catalogue.apply(&remove(3, true)).unwrap();
    assert!(catalogue.volume(VOLUME).unwrap().stripes[0].set.learners.is_empty());
    assert!(catalogue.node(node_id(3)).is_none() && catalogue.part(disk_id(3)).is_none());
    assert_eq!(
        catalogue.apply(&remove(3, true)),
        Ok(CommandOutcome::Gone),
        "removal must be idempotent"
    );

    catalogue.apply(&attach(4)).unwrap();
    let rejected = reject(&mut catalogue, &remove(4, true));
    assert_eq!(rejected, Rejected::HoldsAttachment("demo".parse().unwrap()));
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&remove(4, false)).unwrap();
    // A removed node cannot register again.
    assert!(catalogue.was_removed(node_id(4)) && !catalogue.was_removed(node_id(1)));
    let rejected = reject(&mut catalogue, &Command::PutNode(node(4)));
    assert_eq!(rejected, Rejected::Removed(node_id(4)));
}

#[test]
fn removing_a_node_or_disk_abandons_its_replicas_of_deleted_volumes() {
    let mut catalogue = sample();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    let remove = |force| Command::RemoveNode { node: node_id(1), force };
    assert!(matches!(reject(&mut catalogue, &remove(false)), Rejected::HoldsReplicas(_)));
    catalogue.apply(&remove(true)).unwrap();
    for n in [2, 3] {
        assert!(catalogue.volume(VOLUME).is_some());
        catalogue.apply(&Command::RemoveDisk { drive: disk_id(n).drive() }).unwrap();
    }
    assert!(catalogue.volume(VOLUME).is_none());
}

#[test]
fn a_disk_with_members_cannot_be_removed_or_registered_by_another_node() {
    let mut catalogue = sample();
    let remove = Command::RemoveDisk { drive: disk_id(1).drive() };
    assert!(matches!(reject(&mut catalogue, &remove), Rejected::HoldsReplicas(_)));
    let moved = Command::PutDisk(DiskSpec { node: node_id(2), ..disk(1) });
    let elsewhere = Rejected::DiskElsewhere { drive: disk_id(1).drive(), node: node_id(1) };
    assert_eq!(reject(&mut catalogue, &moved), elsewhere);
    let stray = Command::PutDisk(DiskSpec { node: node_id(9), ..disk(9) });
    assert_eq!(reject(&mut catalogue, &stray), Rejected::NoNode(node_id(9)));
    let grown = DiskSpec { capacity_bytes: 5, ..disk(1) };
    catalogue.apply(&Command::PutDisk(grown.clone())).unwrap();
    assert_eq!(catalogue.part(disk_id(1)).map(PartRef::spec), Some(grown));
}

#[test]
fn a_wiped_node_reclaims_its_name_only_at_the_same_address() {
    let mut catalogue = sample();
    let wiped = NodeSpec { id: node_id(7), ..node(1) };
    let elsewhere = NodeSpec { peer: "h8:1".to_owned(), ..wiped.clone() };
    let taken = Rejected::NodeNameTaken { name: "n1".to_owned(), holder: node_id(1) };
    assert_eq!(reject(&mut catalogue, &Command::PutNode(elsewhere)), taken);
    catalogue.apply(&Command::PutNode(wiped.clone())).unwrap();
    assert_eq!(catalogue.node_by_name("n1").map(Node::spec), Some(wiped.clone()));
    let old = catalogue.node(node_id(1)).unwrap();
    assert_eq!(old.name, format!("lost-{}", node_id(1)));
    let moved = NodeSpec { peer: "h9:1".to_owned(), ..wiped };
    catalogue.apply(&Command::PutNode(moved)).unwrap();
}

#[test]
fn a_cluster_keeps_its_id() {
    let mut catalogue = Catalogue::default();
    let init = |id: u128| Command::InitCluster { cluster: ClusterId::from_u128(id) };
    assert_eq!(catalogue.cluster(), None);
    catalogue.apply(&init(1)).unwrap();
    catalogue.apply(&init(1)).unwrap();
    let rejected = reject(&mut catalogue, &init(2));
    assert_eq!(rejected, Rejected::Cluster(ClusterId::from_u128(1)));
}

#[test]
fn a_volume_can_grow_but_not_shrink() {
    let mut catalogue = sample();
    let resize = |size_bytes| Command::Resize { volume: VOLUME, size_bytes };
    assert_eq!(volume(catalogue.apply(&resize(2 << 30))).size_bytes, 2 << 30);
    catalogue.apply(&resize(2 << 30)).unwrap();
    let shrinks = Rejected::Shrinks { held_bytes: 2 << 30 };
    assert_eq!(reject(&mut catalogue, &resize(1 << 30)), shrinks);
    for bad in [0, (2 << 30) + 1, u64::MAX - 4095] {
        assert!(matches!(reject(&mut catalogue, &resize(bad)), Rejected::Geometry(_)), "{bad}");
    }
}

#[test]
fn invalid_volumes_are_rejected() {
    let mut catalogue = sample();
    let three =
        || (1..=3).map(|n| ReplicaMember { replica: replica(n + 10), ..member(n) }).collect();
    let name = reject(&mut catalogue, &create("demo", 2, three()));
    assert!(matches!(name, Rejected::NameTaken(_)));
    assert!(matches!(reject(&mut catalogue, &create("other", 1, three())), Rejected::Exists(_)));
    let none = reject(&mut catalogue, &create("none", 5, vec![]));
    assert!(matches!(none, Rejected::Members(_)));
    let own = reject(&mut catalogue, &create("x", 5, vec![member(4), member(1)]));
    assert!(matches!(own, Rejected::Members(_)), "the replica id belongs to another volume");
    let same = ReplicaMember { replica: replica(20), ..member(4) };
    let same_node = reject(&mut catalogue, &create("x", 5, vec![same, member(4)]));
    assert!(matches!(same_node, Rejected::Members(_)));
    let unknown = reject(&mut catalogue, &create("x", 5, vec![member(8)]));
    assert_eq!(unknown, Rejected::NoDisk(disk_id(8).drive()));
    let foreign = ReplicaMember { node: node_id(3), ..member(4) };
    let foreign = reject(&mut catalogue, &create("x", 5, vec![foreign]));
    assert!(matches!(foreign, Rejected::DiskElsewhere { .. }));
    for case in 0..5 {
        let mut command = create("odd", 4, three());
        let Command::CreateVolume(new) = &mut command else {
            unreachable!("the command is a CreateVolume")
        };
        let crate::NewVolume { size_bytes, logical_block_bytes, min_replicas, replicas, .. } =
            &mut new.volume;
        match case {
            0 => *size_bytes = 4097,
            1 => *logical_block_bytes = 1024,
            2 => *min_replicas = 0,
            3 => *min_replicas = 4,
            _ => *replicas = 2,
        }
        reject(&mut catalogue, &command);
    }
    catalogue.apply(&create("good", 4, three())).unwrap();
}

#[test]
fn invalid_or_overlong_names_addresses_and_paths_are_rejected() {
    let mut catalogue = sample();
    let long = "x".repeat(300);
    for bad in [
        NodeSpec { name: String::new(), ..node(5) },
        NodeSpec { name: "a b".to_owned(), ..node(5) },
        NodeSpec { name: long.clone(), ..node(5) },
        NodeSpec { zone: long.clone(), ..node(5) },
        NodeSpec { peer: long.clone(), ..node(5) },
    ] {
        assert!(matches!(reject(&mut catalogue, &Command::PutNode(bad)), Rejected::Text(_)));
    }
    let path = "x".repeat(5000);
    let bad = Command::PutDisk(DiskSpec { path, ..disk(4) });
    assert!(matches!(reject(&mut catalogue, &bad), Rejected::Text(_)));
}

/// A placement request for 1 GiB without constraints.
fn request(replicas: u8) -> placement::PlacementRequest<'static> {
    static ANYWHERE: PlacementRules =
        PlacementRules { tags: BTreeSet::new(), zones: ZonePolicy::Soft };
    placement::PlacementRequest { replicas, size_bytes: 1 << 30, rules: &ANYWHERE }
}

/// The nodes that get a new volume of 1 GiB.
fn placed(catalogue: &Catalogue, replicas: u8) -> Vec<NodeId> {
    let selected = placement::select_disks(catalogue, request(replicas), &|_| true).unwrap();
    selected.into_iter().map(|(node, _)| node).collect()
}

#[test]
fn placement_picks_distinct_nodes_with_most_free_space() {
    let mut catalogue = sample();
    assert_eq!(placed(&catalogue, 1), [node_id(4)], "node 4 has the most free space");
    let big = DiskSpec { id: disk_id(12), capacity_bytes: 2 << 40, ..disk(2) };
    catalogue.apply(&Command::PutDisk(big)).unwrap();
    let selected = placement::select_disks(&catalogue, request(4), &|_| true).unwrap();
    let first = (node_id(2), disk_id(12));
    assert_eq!(selected[..2], [first, (node_id(4), disk_id(4))]);
    let nodes: BTreeSet<_> = selected.iter().map(|(node, _)| node).collect();
    assert_eq!(nodes.len(), 4);
    let few = placement::select_disks(&catalogue, request(5), &|_| true);
    assert_eq!(few, Err(Rejected::TooFewNodes { have: 4, wanted: 5 }));
    let dead = |disk: PartRef<'_>| disk.drive.node != node_id(2);
    let selected = placement::select_disks(&catalogue, request(1), &dead).unwrap();
    assert_eq!(selected, [(node_id(4), disk_id(4))]);
    let members =
        placement::choose_stripes(&catalogue, request(3), 1, None, &|_| true).unwrap().concat();
    catalogue.apply(&create("placed", 7, members)).unwrap();
}

#[test]
fn placement_ranks_zones_above_free_space() {
    let mut catalogue = sample();
    for (n, zone) in [(1, "a"), (2, "b"), (3, "b"), (4, "b")] {
        let zoned = NodeSpec { zone: zone.to_owned(), ..node(n) };
        catalogue.apply(&Command::PutNode(zoned)).unwrap();
    }
    let nodes = placed(&catalogue, 2);
    assert!(nodes.contains(&node_id(1)), "{nodes:?} must include the only node in zone a");
    assert_eq!(nodes[0], node_id(4), "the node with the most free space comes first");
}

#[test]
fn a_disk_that_is_too_small_is_the_last_choice() {
    let mut catalogue = sample();
    for n in 1..=3 {
        let small = DiskSpec { capacity_bytes: 1 << 20, ..disk(n) };
        catalogue.apply(&Command::PutDisk(small)).unwrap();
    }
    assert_eq!(placed(&catalogue, 1), [node_id(4)]);
    assert_eq!(placed(&catalogue, 4).len(), 4);
}
