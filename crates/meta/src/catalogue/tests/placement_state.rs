//! Tests of tags, placement rules, fill limits and replica moves.

use super::*;
use crate::{Creation, Tags, VolumeSource};

fn tags(words: &[&str]) -> Tags {
    words.iter().map(|word| word.parse().unwrap()).collect()
}

fn give(owner: TagOwner, add: &[&str], remove: &[&str]) -> Command {
    Command::ChangeTags { owner, add: tags(add), remove: tags(remove) }
}

fn move_replica(generation: u64, n: u128, to: u128) -> Command {
    let generation = Generation::new(generation);
    Command::MoveReplica { stripe: STRIPE, generation, replica: replica(n), to: disk_id(to) }
}

fn assert_no_placement_state(catalogue: &Catalogue) {
    assert!(catalogue.nodes().all(|it| it.configured_tags.is_empty() && it.added_tags.is_empty()));
    assert!(catalogue.drives().all(|drive| *drive == Drive::from(drive.spec())));
    assert!(catalogue.volumes().all(|volume| volume.settings.rules == PlacementRules::default()));
    assert_eq!(catalogue.replica_moves().count(), 0);
    assert_eq!(*catalogue.rebalance(), RebalanceRequest::default());
}

#[test]
fn a_disk_has_its_tags_and_those_of_its_node() {
    let mut catalogue = sample();
    let (node, disk) = (TagOwner::Node(node_id(1)), TagOwner::Disk(disk_id(1).drive()));
    catalogue.apply(&Command::DeclareTags { owner: node, tags: tags(&["rack-1", "old"]) }).unwrap();
    catalogue.apply(&give(disk, &["ssd", "fast"], &[])).unwrap();
    catalogue.apply(&give(disk, &[], &["fast", "never-there"])).unwrap();
    assert_eq!(catalogue.disk_tags(disk_id(1)), tags(&["rack-1", "old", "ssd"]));
    assert_eq!(catalogue.disk_tags(disk_id(2)), Tags::new());
    // A configured tag cannot be removed online, because the next start would restore it.
    let refused = reject(&mut catalogue, &give(node, &[], &["old"]));
    assert!(refused.to_string().contains("configuration"), "{refused}");
    catalogue.apply(&Command::DeclareTags { owner: node, tags: tags(&["rack-1"]) }).unwrap();
    assert_eq!(catalogue.disk_tags(disk_id(1)), tags(&["rack-1", "ssd"]));
    let many: Vec<String> = (0..33).map(|n| format!("t{n}")).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    assert!(matches!(reject(&mut catalogue, &give(disk, &many, &[])), Rejected::Text(_)));
    let nobody = give(TagOwner::Node(node_id(9)), &["a"], &[]);
    assert_eq!(reject(&mut catalogue, &nobody), Rejected::NoNode(node_id(9)));
}

#[test]
fn placement_rules_are_set_at_creation_or_later_and_deleted_with_the_volume() {
    let mut catalogue = sample();
    let rules = PlacementRules { tags: tags(&["ssd"]), zones: ZonePolicy::Hard };
    let id = VolumeId::from_u128(5);
    let members = vec![ReplicaMember { replica: replica(9), ready: false, ..member(4) }];
    let mut volume = catalogue.volume(VOLUME).unwrap().clone();
    (volume.stripes[0].id, volume.name) = (id.first_stripe(), "placed".parse().unwrap());
    (volume.settings.replicas, volume.epoch, volume.attached) =
        (1, Epoch::new(7), Some(Attachment { node: node_id(1), read_only: false }));
    volume.stripes[0].set =
        ReplicaSet { generation: Generation::new(9), members, learners: vec![member(1)] };
    let create = Command::CreateVolume(Box::new(Creation {
        volume: volume.summary().into(),
        rules: rules.clone(),
        wrapped_key: None,
        degraded: false,
        further: Vec::new(),
        source: VolumeSource::Empty,
        settings: Vec::new(),
    }));
    let Ok(CommandOutcome::Volume(created)) = catalogue.apply(&create) else {
        panic!("the volume was not created")
    };
    assert_eq!(
        (created.epoch, created.attached),
        (Epoch::ZERO, None),
        "a new volume has no epoch and no attachment"
    );
    assert_eq!((created.set.generation.get(), created.set.learners.len()), (1, 0));
    assert_eq!(*catalogue.placement_rules(id), rules);
    let set = |volume, rules| Command::SetPlacementRules { volume, rules };
    catalogue.apply(&set(VOLUME, rules.clone())).unwrap();
    catalogue.apply(&set(VOLUME, PlacementRules::default())).unwrap();
    assert_eq!(*catalogue.placement_rules(VOLUME), PlacementRules::default());
    catalogue.apply(&Command::DeleteVolume { volume: id }).unwrap();
    assert_no_placement_state(&catalogue);
    assert_eq!(reject(&mut catalogue, &set(id, rules)), Rejected::Deleting(id));
}

#[test]
fn a_replica_move_is_recorded_until_it_completes_or_is_cancelled() {
    let mut catalogue = sample();
    let leaves = |catalogue: &Catalogue, n| catalogue.is_leaving(&member(n));
    assert!(matches!(reject(&mut catalogue, &move_replica(1, 1, 2)), Rejected::Members(_)));
    assert_eq!(
        reject(&mut catalogue, &move_replica(1, 1, 9)),
        Rejected::NoDisk(disk_id(9).drive())
    );
    assert_eq!(volume(catalogue.apply(&move_replica(1, 1, 4))).stripes[0].set.generation.get(), 2);
    assert!(leaves(&catalogue, 1) && !leaves(&catalogue, 2));
    // Of two controllers that act on the same generation, only one succeeds.
    let late = reject(&mut catalogue, &move_replica(1, 2, 4));
    assert!(matches!(late, Rejected::GenerationMoved { .. }), "{late}");
    catalogue.apply(&move_replica(2, 1, 1)).unwrap();
    assert!(!leaves(&catalogue, 1), "a move to the current disk cancels the move");
    catalogue.apply(&move_replica(3, 1, 4)).unwrap();
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue.apply(&change(1, 4, &[2, 3])).unwrap();
    let (generation, replica) = (Generation::new(5), replica(1));
    catalogue.apply(&Command::DropReplica { stripe: STRIPE, generation, replica }).unwrap();
    assert_no_placement_state(&catalogue);
}

#[test]
fn the_worst_placed_surplus_replicas_leave() {
    let mut catalogue = sample();
    for (n, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        let zoned = NodeSpec { zone: zone.to_owned(), ..node(n) };
        catalogue.apply(&Command::PutNode(zoned)).unwrap();
    }
    let fewer = Command::SetReplicas { volume: VOLUME, replicas: 2, min_replicas: 1 };
    let leaving = |catalogue: &Catalogue| {
        placement::leaving(catalogue, catalogue.volume(VOLUME).unwrap().lowest_stripe())
            .into_iter()
            .collect::<Vec<_>>()
    };
    assert!(leaving(&catalogue).is_empty());
    catalogue.apply(&fewer).unwrap();
    assert_eq!(leaving(&catalogue), [replica(3)], "one of the two replicas in zone b must leave");
    catalogue.apply(&Command::NoteFullness { disk: disk_id(2), fullness: Fullness::Full }).unwrap();
    assert_eq!(leaving(&catalogue), [replica(2)]);
    catalogue.apply(&give(TagOwner::Disk(disk_id(2).drive()), &["ssd"], &[])).unwrap();
    catalogue.apply(&give(TagOwner::Disk(disk_id(3).drive()), &["ssd"], &[])).unwrap();
    let rules = PlacementRules { tags: tags(&["ssd"]), zones: ZonePolicy::Soft };
    catalogue.apply(&Command::SetPlacementRules { volume: VOLUME, rules }).unwrap();
    assert_eq!(
        leaving(&catalogue),
        [replica(1)],
        "the other replicas are on disks with the required tag"
    );
}

#[test]
fn removing_a_disk_removes_its_placement_state() {
    let mut catalogue = sample();
    let disk = disk_id(4);
    catalogue.apply(&give(TagOwner::Disk(disk.drive()), &["ssd"], &[])).unwrap();
    catalogue.apply(&give(TagOwner::Node(node_id(4)), &["x"], &[])).unwrap();
    let limits = |nearly_full, full| {
        let limits = Some(FillLimits { nearly_full, full });
        Command::SetFillLimits { drive: disk.drive(), limits }
    };
    for bad in [limits(0, 50), limits(60, 50), limits(50, 101)] {
        assert!(matches!(reject(&mut catalogue, &bad), Rejected::Text(_)), "{bad:?}");
    }
    catalogue.apply(&limits(50, 60)).unwrap();
    catalogue.apply(&Command::NoteFullness { disk, fullness: Fullness::Full }).unwrap();
    catalogue.apply(&move_replica(1, 1, 4)).unwrap();
    assert_eq!(
        (catalogue.fullness(disk), catalogue.fill_limits(disk.drive()).unwrap().full),
        (Fullness::Full, 60)
    );
    catalogue.apply(&Command::RemoveNode { node: node_id(4), force: false }).unwrap();
    assert_no_placement_state(&catalogue);
}

#[test]
fn a_rebalance_request_is_stored_until_it_is_cleared() {
    let mut catalogue = sample();
    let ask = |volume, wanted| Command::Rebalance { volume, wanted };
    catalogue.apply(&ask(Some(VOLUME), true)).unwrap();
    catalogue.apply(&ask(None, true)).unwrap();
    assert!(catalogue.rebalance().all && catalogue.rebalance().volumes.contains(&VOLUME));
    catalogue.apply(&ask(None, false)).unwrap();
    assert_no_placement_state(&catalogue);
    let none = VolumeId::from_u128(9);
    assert_eq!(reject(&mut catalogue, &ask(Some(none), true)), Rejected::NoVolume(none));
}

#[test]
fn placement_obeys_tags_and_hard_zones_or_suggests_a_remedy() {
    let mut catalogue = sample();
    for (n, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "")] {
        let zoned = NodeSpec { zone: zone.to_owned(), ..node(n) };
        catalogue.apply(&Command::PutNode(zoned)).unwrap();
    }
    for n in [1, 2, 3] {
        catalogue.apply(&give(TagOwner::Disk(disk_id(n).drive()), &["ssd"], &[])).unwrap();
    }
    let place = |catalogue: &Catalogue, replicas, rules: &PlacementRules| {
        let request = placement::PlacementRequest { replicas, size_bytes: 1 << 30, rules };
        let selected = placement::select_disks(catalogue, request, &|_| true);
        selected.map(|selected| selected.into_iter().map(|(node, _)| node).collect::<BTreeSet<_>>())
    };
    let nodes = |all: &[u128]| all.iter().copied().map(node_id).collect::<BTreeSet<_>>();
    let ssd = PlacementRules { tags: tags(&["ssd"]), zones: ZonePolicy::Soft };
    assert_eq!(place(&catalogue, 3, &ssd), Ok(nodes(&[1, 2, 3])));
    let refused = place(&catalogue, 4, &ssd).unwrap_err().to_string();
    assert!(refused.contains("the cluster has 3") && refused.contains("disk tag"), "{refused}");
    let hard = PlacementRules { zones: ZonePolicy::Hard, ..PlacementRules::default() };
    assert_eq!(place(&catalogue, 3, &hard).unwrap().intersection(&nodes(&[1, 2])).count(), 1);
    let both = PlacementRules { zones: ZonePolicy::Hard, ..ssd.clone() };
    let refused = place(&catalogue, 3, &both).unwrap_err().to_string();
    assert!(
        refused.contains("the cluster has 2 (a, b)") && refused.contains("tagged ssd"),
        "{refused}"
    );
    // The existing volume violates the rules, and has an obstacle until a suitable disk exists.
    catalogue.apply(&Command::SetPlacementRules { volume: VOLUME, rules: both }).unwrap();
    let obstacle = |catalogue: &Catalogue| {
        placement::obstacle(catalogue, catalogue.volume(VOLUME).unwrap().lowest_stripe())
            .map(|it| it.to_string())
    };
    assert!(obstacle(&catalogue).unwrap().contains("--zone"));
    catalogue.apply(&give(TagOwner::Node(node_id(4)), &["ssd"], &[])).unwrap();
    assert_eq!(obstacle(&catalogue), None);
    let full = Command::NoteFullness { disk: disk_id(4), fullness: Fullness::Nearly };
    catalogue.apply(&full).unwrap();
    assert!(obstacle(&catalogue).unwrap().ends_with("1 disks are too full for a new replica"));
}
