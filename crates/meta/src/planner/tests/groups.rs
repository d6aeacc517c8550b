//! The members of a spread group that are in use come before its idle members.

use super::*;

fn member(used_on: Option<NodeIndex>) -> Volume {
    Volume { group: Some(0), is_in_use: used_on.is_some(), local: used_on, ..volume(1, 1, 1, 1) }
}

fn node_of(cluster: &Cluster, volume: VolumeIndex) -> NodeIndex {
    cluster.drives[cluster.volumes[volume].stripes[0].replicas[0].part.drive].node
}

/// A database has been scaled from five members to three, and each of its three nodes is drained in turn.
/// The order of the volumes stands for that of their ids, which breaks ties.
#[test]
fn idle_members_never_join_live_ones_after_maintenance() {
    let orders = (0..125).map(|it| [it % 5, it / 5 % 5, it / 25]);
    for live in orders.filter(|it| BTreeSet::from(*it).len() == 3) {
        let (mut cluster, rng) = (Cluster::uniform(3, 1), &mut Rng(live[0] as u64));
        for index in 0..5 {
            let used_on = live.iter().position(|it| *it == index);
            cluster.add_at(member(used_on), &[on(used_on.unwrap_or(index % 3))]);
        }
        for node in [0, 1, 2, 0, 1, 2] {
            let evicted = &mut cluster.volumes[live[node]];
            (evicted.is_in_use, evicted.local) = (false, None);
            cluster.drain(node);
            cluster.nodes[node].admission = Admission::Open;
            cluster.rest(rng);
            let evicted = &mut cluster.volumes[live[node]];
            (evicted.is_in_use, evicted.local) = (true, Some(node));
            cluster.rest(rng);
            assert_eq!(live.map(|it| node_of(&cluster, it)), [0, 1, 2], "order {live:?}");
            assert!((0..5).all(|it| !cluster.planner().could_spread(it)), "order {live:?}");
        }
    }
}

#[test]
fn members_in_use_are_spread_as_if_the_idle_ones_did_not_exist() {
    for seed in 0..300 {
        let rng = &mut Rng(seed);
        let nodes = rng.within(2..=5);
        let mut cluster = Cluster::uniform(nodes, 1);
        for _ in 0..rng.within(2..=9) {
            let used_on = rng.percent(50).then(|| rng.within(0..=nodes - 1));
            let local = used_on.filter(|_| rng.percent(50));
            cluster.add_at(Volume { local, ..member(used_on) }, &[on(rng.within(0..=nodes - 1))]);
        }
        cluster.rest(rng);
        let mut live = vec![0; nodes];
        for index in (0..cluster.volumes.len()).filter(|it| cluster.volumes[*it].is_in_use) {
            live[node_of(&cluster, index)] += 1;
        }
        live.sort_unstable();
        assert!(live[nodes - 1] - live[0] <= 1, "seed {seed}: {live:?}");
    }
}

#[test]
fn a_group_could_spread_to_a_drained_node_but_not_to_a_tie_breaker() {
    for (admission, could_spread) in [(Admission::Closed, true), (Admission::TieBreaker, false)] {
        let mut cluster = Cluster::uniform(2, 1);
        cluster.nodes[1].admission = admission;
        (0..2).for_each(|_| cluster.add_at(member(None), &[on(0)]));
        assert_eq!(
            (cluster.rest(&mut Rng(0)), cluster.planner().could_spread(0)),
            (0, could_spread)
        );
    }
}
