//! One situation for each rule.

use super::*;

#[test]
fn a_drain_keeps_stripes_on_one_node_and_on_different_drives() {
    for data_gib in [0, 70] {
        let mut cluster = Cluster::uniform(5, 4);
        cluster.create(volume(1, 4, 70, data_gib)).unwrap();
        assert_eq!((cluster.drain(0), cluster.footprint(0)), (4, [1, 4, 4]));
    }
}

#[test]
fn the_first_stripe_takes_a_node_that_the_others_can_follow_to() {
    let mut cluster = Cluster::uniform(3, 0);
    for (node, gib) in [(0, 900), (1, 120), (2, 100), (2, 100)] {
        cluster.add_drive(node, gib, 1);
    }
    cluster.add_at(volume(1, 4, 40, 0), &[on(0); 4]);
    assert_eq!((cluster.drain(0), cluster.footprint(0)), (4, [1, 2, 2]));
}

#[test]
fn a_repair_takes_a_worse_place_only_while_its_volume_is_not_being_rebuilt() {
    let mut cluster = Cluster::uniform(4, 1);
    cluster.add_at(volume(1, 3, 1, 1), &[on(0), on(0), on(1)]);
    cluster.nodes[0].admission = Admission::Closed;
    cluster.measure();
    cluster.nodes[1].rebuilds = 2;
    let (needs, mut planner) = (cluster.needs(), Planner::new(cluster));
    planner.book(&needs, LOOKAHEAD_MAX);
    assert_eq!(planner.destination(needs[0], false), None);
    assert_eq!(planner.destination(needs[0], true), Some(on(2)));
    planner.begin(needs[0], on(2));
    planner.occupy(on(2));
    assert_eq!(planner.destination(needs[1], true), None);
}

#[test]
fn stripes_use_the_free_space_of_an_overcommitted_cluster() {
    for (data_gib, nodes) in [(0, 2), (40, 4)] {
        let mut cluster = Cluster::uniform(4, 1);
        cluster.create(volume(4, 1, 1000, data_gib)).unwrap();
        cluster.create(volume(1, 8, 20, 0)).unwrap();
        assert_eq!((cluster.rest(&mut Rng(0)), cluster.footprint(1)[0]), (0, nodes));
    }
}

#[test]
fn scattered_stacked_and_oversized_layouts_are_corrected_if_balancing_is_on() {
    let layouts = [([0, 2, 2, 4], 1, [1, 2, 2]), ([0; 4], 1, [1, 2, 2]), ([0; 4], 70, [2, 4, 4])];
    for (drives, size_gib, corrected) in layouts {
        let mut cluster = Cluster::uniform(3, 2);
        let bad = Volume { balancing: Balancing::Off, ..volume(1, 4, size_gib, 0) };
        cluster.add_at(bad, &drives.map(on));
        assert_eq!(cluster.rest(&mut Rng(0)), 0);
        cluster.volumes[0].balancing = Balancing::Automatic;
        let preview = cluster.planner().settle(100);
        assert_eq!((cluster.rest(&mut Rng(0)), cluster.footprint(0)), (preview.len(), corrected));
    }
}

#[test]
fn replicas_spread_over_the_parts_of_their_drive_and_of_a_new_one() {
    let most = |drive: &Drive| drive.parts.iter().map(|it| it.replicas).max().unwrap();
    let mut cluster = Cluster::uniform(1, 0);
    cluster.add_drive(0, 100, 8);
    (0..8).for_each(|_| cluster.add_at(volume(1, 1, 6, 6), &[on(0)]));
    assert_eq!((cluster.rest(&mut Rng(0)), most(&cluster.drives[0])), (6, 2));
    cluster.add_drive(0, 800, 8);
    assert_eq!((cluster.rest(&mut Rng(0)), most(&cluster.drives[1])), (6, 1));
}

#[test]
fn clones_without_reported_sharing_leave_their_part_only_on_request() {
    for (balancing, moves) in [(Balancing::Automatic, 0), (Balancing::Requested, 2)] {
        let mut cluster = Cluster::uniform(1, 0);
        cluster.add_drive(0, 100, 2);
        let clone = || Volume { is_clone: true, balancing, ..volume(1, 1, 1, 1) };
        (0..4).for_each(|_| cluster.add_at(clone(), &[on(0)]));
        assert_eq!(cluster.rest(&mut Rng(0)), moves);
    }
}

#[test]
fn a_new_node_takes_all_stripes_of_a_volume() {
    let mut cluster = Cluster::uniform(2, 1);
    (0..2).for_each(|_| cluster.add_at(volume(1, 4, 8, 8), &[on(0); 4]));
    assert_eq!(cluster.rest(&mut Rng(0)), 4);
    assert_eq!([0, 1].map(|it| cluster.footprint(it)[0]), [1, 1]);
}

#[test]
fn a_spread_group_avoids_its_nodes_and_zones_and_blocks_nothing() {
    let mut cluster = Cluster::uniform(4, 1);
    cluster.drives[0].capacity_bytes *= 10;
    (cluster.nodes[2].zone, cluster.nodes[3].zone) = (1, 2);
    let member = || Volume { group: Some(7), ..volume(1, 1, 1, 1) };
    assert_eq!([(); 3].map(|()| cluster.create(member()).unwrap()[0]), [0, 2, 3].map(on));
    assert_eq!(cluster.planner().unmet(2), [].into());
    assert_eq!((cluster.drain(3), cluster.planner().unmet(2)), (1, [Rule::GroupZones].into()));
    assert_eq!(cluster.drain(1), 1);
    assert!(cluster.planner().unmet(2).contains(&Rule::GroupNodes));
    cluster.nodes[3].admission = Admission::Open;
    assert_eq!((cluster.rest(&mut Rng(0)), cluster.planner().unmet(2)), (1, [].into()));
}

#[test]
fn a_stalled_drive_leaves_locality_unmet() {
    let mut cluster = Cluster::uniform(2, 1);
    cluster.drives[0].is_stalled = true;
    assert_eq!(cluster.create(Volume { local: Some(0), ..volume(1, 1, 1, 1) }), Ok(vec![on(1)]));
    assert_eq!(
        (cluster.rest(&mut Rng(0)), cluster.planner().unmet(0)),
        (0, [Rule::Locality].into())
    );
    cluster.drives[0].is_stalled = false;
    assert_eq!((cluster.rest(&mut Rng(0)), cluster.planner().unmet(0)), (1, [].into()));
}

#[test]
fn reservations_and_the_limit_on_overcommitment_refuse_with_numbers() {
    let mut cluster = Cluster { overcommit_percent: Some(150), ..Cluster::uniform(1, 1) };
    let reserved = || Volume { reserved_bytes: 60 * GIB, ..volume(1, 1, 60, 10) };
    let gib = |count: u64| i128::from(count * GIB);
    cluster.create(reserved()).unwrap();
    let refusal = Refusal::Reserved { needed_bytes: gib(60), available_bytes: gib(40) };
    assert_eq!(cluster.create(reserved()), Err(refusal));
    let refusal = Refusal::Overcommitted { needed_bytes: gib(91), available_bytes: gib(90) };
    assert_eq!(cluster.create(volume(1, 1, 91, 0)), Err(refusal));
    cluster.create(volume(1, 1, 90, 0)).unwrap();
}

#[test]
fn drained_clones_follow_their_shared_data() {
    let mut cluster = Cluster::uniform(3, 1);
    let mut clone = volume(1, 1, 60, 1);
    clone.stripes[0].layers = vec![(0, 50 * GIB)];
    (0..4).for_each(|_| cluster.add_at(clone.clone(), &[on(0)]));
    cluster.nodes[0].admission = Admission::Closed;
    let (mut planner, needs) = (cluster.planner(), cluster.needs());
    planner.book(&needs, LOOKAHEAD_MAX);
    assert!(needs.iter().all(|at| planner.booking(*at) == Booking::At(on(1))));
    assert_eq!(planner.space(1).used_bytes, 54 * GIB);
}

#[test]
fn members_on_each_others_local_nodes_change_places_if_both_copies_fit() {
    for (nodes, gib, moves) in [(2, 10, 2), (3, 10, 3), (2, 50, 0)] {
        let mut cluster = Cluster::uniform(nodes, 1);
        for node in 0..nodes {
            let local = Some((node + 1) % nodes);
            cluster.add_at(Volume { group: Some(0), local, ..volume(1, 1, gib, gib) }, &[on(node)]);
        }
        assert_eq!(cluster.rest(&mut Rng(0)), moves);
        assert_eq!(cluster.planner().unmet(0).is_empty(), moves > 0);
    }
}

#[test]
fn members_that_are_divided_between_the_same_nodes_move_apart() {
    for (balancing, shared_gib) in [(Balancing::Off, 0), (Balancing::Automatic, 5)] {
        let mut cluster = Cluster::uniform(2, 1);
        let mut member = Volume { group: Some(0), balancing, ..volume(1, 2, 10, 1) };
        for (layer, stripe) in member.stripes.iter_mut().enumerate() {
            stripe.layers = vec![(layer, shared_gib * GIB)];
        }
        (0..2).for_each(|_| cluster.add_at(member.clone(), &[on(0), on(1)]));
        cluster.measure();
        for (layer, drive) in cluster.drives.iter_mut().enumerate() {
            drive.parts[0].layers.insert(layer, 2);
        }
        let mut planner = Planner::new(cluster);
        assert_eq!(planner.settle(10).len(), 2);
        assert!(planner.unmet(0).is_empty());
    }
}

#[test]
fn a_full_drive_moves_no_reserved_member_to_the_node_of_another() {
    for (reserved_bytes, moves) in [(0, 1), (10 * GIB, 0)] {
        let mut cluster = Cluster::uniform(2, 1);
        let member = Volume { group: Some(0), reserved_bytes, ..volume(1, 1, 10, 10) };
        (0..2).for_each(|drive| cluster.add_at(member.clone(), &[on(drive)]));
        cluster.add_at(volume(1, 1, 85, 85), &[on(0)]);
        assert_eq!(cluster.rest(&mut Rng(0)), moves);
    }
}
