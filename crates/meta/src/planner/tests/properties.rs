//! Seeded random clusters. [`Cluster::build`] checks the hard rules for every decision.

use super::*;

pub(super) fn random_nodes(rng: &mut Rng, nodes: usize) -> Cluster {
    let (mut cluster, zones) = (Cluster::uniform(nodes, 0), rng.within(1..=4));
    for node in 0..nodes {
        cluster.nodes[node].zone = rng.within(1..=zones);
        for _ in 0..rng.within(1..=2) {
            cluster.add_drive(node, rng.within(50..=200), rng.within(1..=2));
            let drive = cluster.drives.last_mut().unwrap();
            drive.tags.extend(rng.percent(70).then(|| "ssd".to_owned()));
            drive.is_stalled = rng.percent(5);
        }
    }
    cluster
}

pub(super) fn with_random_rules(rng: &mut Rng, nodes: usize, volume: Volume) -> Volume {
    Volume {
        tags: rng.percent(25).then(|| "ssd".to_owned()).into_iter().collect(),
        has_hard_zones: rng.percent(20),
        group: rng.percent(40).then(|| rng.within(0..=1)),
        local: rng.percent(25).then(|| rng.within(0..=nodes - 1)),
        ..volume
    }
}

/// Adds a volume without regard for any rule, except that of distinct nodes.
pub(super) fn add_anywhere(cluster: &mut Cluster, rng: &mut Rng, volume: Volume) {
    let mut places = Vec::new();
    for _ in &volume.stripes {
        let mut nodes = BTreeSet::new();
        while nodes.len() < volume.replicas {
            let drive = rng.within(0..=cluster.drives.len() - 1);
            places.extend(nodes.insert(cluster.drives[drive].node).then_some(on(drive)));
        }
    }
    cluster.add_at(volume, &places);
}

fn check_random_clusters(seeds: u64) {
    let mut reasons = BTreeSet::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        let rng = &mut Rng(seed);
        let nodes = rng.within(4..=8);
        let mut cluster = random_nodes(rng, nodes);
        cluster.overcommit_percent = rng.percent(25).then_some(200);
        for _ in 0..rng.within(3..=16) {
            let (stripes, size) = ([1, 1, 2, 4][rng.within(0..=3)], rng.within(1..=30));
            let mut new = volume(rng.within(1..=3), stripes, size, rng.within(0..=size));
            new.reserved_bytes = if rng.percent(15) { new.stripe_bytes } else { 0 };
            if rng.percent(30) {
                new.balancing = Balancing::Requested;
            }
            let new = with_random_rules(rng, nodes, new);
            if rng.percent(60) || cluster.create(new.clone()).is_err() {
                add_anywhere(&mut cluster, rng, new);
            }
            let index = cluster.volumes.len() - 1;
            cluster.volumes[index].is_in_use = !(seed as usize + index).is_multiple_of(3);
        }
        cluster.nodes[1].admission = [Admission::Open, Admission::Cordoned][rng.within(0..=1)];
        let most = 3 * cluster.all_stripes().map(|it| it.1.replicas).sum::<usize>();
        let preview = cluster.planner().settle(most);
        assert!(preview.len() < most && cluster.rest(rng) < most);
        reasons.extend(preview.iter().map(|it| it.why));
        assert_eq!((cluster.needs(), cluster.planner().settle(most)), (vec![], vec![]));

        cluster.nodes[0].admission = Admission::Closed;
        let (mut planner, needs) = (cluster.planner(), cluster.needs());
        planner.book(&needs, LOOKAHEAD_MAX);
        let fits = needs.iter().all(|at| planner.booking(*at) != Booking::Nowhere);
        assert!(cluster.rest(rng) < most);
        assert!(!fits || cluster.needs().is_empty(), "the drain did not keep to its preview");
    }
    assert_eq!(reasons.len(), 10, "a kind of move is not covered: {reasons:?}");
}

/// The drives are made just large enough for a random assignment of the drained replicas.
fn check_tight_drains(seeds: u64) {
    for seed in 0..seeds {
        let rng = &mut Rng(seed);
        let nodes = rng.within(3..=4);
        let (mut cluster, mut planted) = (Cluster::uniform(nodes, 1), vec![0; nodes]);
        for _ in 0..rng.within(3..=8) {
            let gib = rng.within(1..=40);
            cluster.add_at(volume(1, 1, gib, gib), &[on(0)]);
            planted[rng.within(1..=nodes - 1)] += gib as u64 * GIB;
        }
        for (drive, bytes) in cluster.drives.iter_mut().zip(planted) {
            drive.capacity_bytes = bytes * 100 / 82 + GIB;
        }
        cluster.drain(0);
        assert_eq!(cluster.needs(), [], "seed {seed}");
    }
}

#[test]
fn moves_keep_the_hard_rules_and_come_to_rest() {
    check_random_clusters(60);
}

#[test]
fn a_drain_that_can_fit_ends() {
    check_tight_drains(200);
}

#[test]
fn proofs() {
    check_random_clusters(1200);
    check_tight_drains(4000);
}
