//! Compares the planner with a search of all layouts, which states the rules for a whole layout.

use super::{
    properties::{add_anywhere, random_nodes, with_random_rules},
    *,
};

/// The penalties of a new volume's layout in the order of [`Rule`], or `None` if it is forbidden.
fn judge(cluster: &Cluster, new: &Volume, layout: &[PartAt]) -> Option<[usize; 12]> {
    let node = |part: PartAt| cluster.drives[part.drive].node;
    let zone = |part| cluster.nodes[node(part)].zone;
    let pairs = |parts: &[PartAt], same: &dyn Fn(PartAt, PartAt) -> bool| -> usize {
        (0..parts.len()).map(|n| parts[..n].iter().filter(|it| same(**it, parts[n])).count()).sum()
    };
    let stripes = || layout.chunks(new.replicas);
    let zones: usize = stripes().map(|it| pairs(it, &|a, b| zone(a) == zone(b))).sum();
    let fellows = |domain: &dyn Fn(PartAt) -> usize| -> usize {
        let members =
            cluster.all_stripes().filter(|it| new.group.is_some() && it.1.group == new.group);
        let places = members.flat_map(|it| it.2.places());
        places.map(|other| layout.iter().filter(|it| domain(**it) == domain(other)).count()).sum()
    };
    let beyond = |room: &dyn Fn(&Drive) -> u64| -> usize {
        let excess = |(index, drive)| {
            let here = layout.iter().filter(|it| it.drive == index).count();
            here.saturating_sub((room(drive) / new.stripe_bytes) as usize)
        };
        cluster.drives.iter().enumerate().map(excess).sum()
    };
    let free = |drive: &Drive| drive.assumed_space().free_bytes;
    if new.has_hard_zones && zones > 0 || new.reserved_bytes > 0 && beyond(&free) > 0 {
        return None;
    }
    let striped = usize::from(new.stripes.len() > 1);
    Some([
        zones,
        fellows(&node),
        fellows(&zone),
        striped * beyond(&|it| it.bytes_at(89)),
        striped * beyond(&free),
        stripes().filter(|it| it.iter().all(|part| Some(node(*part)) != new.local)).count(),
        beyond(&free),
        beyond(&|it| it.capacity_bytes.saturating_sub(it.provisioned_bytes as u64)),
        beyond(&|it| it.bytes_at(82).saturating_sub(it.assumed_space().used_bytes)),
        BTreeSet::from_iter(layout.iter().map(|it| node(*it))).len(),
        pairs(layout, &|a, b| a == b),
        pairs(layout, &|a, b| a.drive == b.drive),
    ])
}

/// The penalties of the best completion of `layout`.
fn search(cluster: &Cluster, new: &Volume, layout: &[PartAt]) -> Option<[usize; 12]> {
    if layout.len() == new.replicas * new.stripes.len() {
        return judge(cluster, new, layout);
    }
    // The order of a stripe's replicas does not matter, so their nodes ascend.
    let previous = layout.last().filter(|_| !layout.len().is_multiple_of(new.replicas));
    let drives = cluster.drives.iter().enumerate().filter(|(_, it)| {
        it.is_open()
            && new.tags.is_subset(&it.tags)
            && previous.is_none_or(|last| cluster.drives[last.drive].node < it.node)
    });
    let parts =
        drives.flat_map(|(drive, it)| (0..it.parts.len()).map(move |part| PartAt { drive, part }));
    parts.filter_map(|part| search(cluster, new, &[layout, &[part]].concat())).min()
}

fn compare(seeds: u64) {
    let mut differences = Vec::new();
    for seed in 0..seeds {
        let rng = &mut Rng(seed);
        let nodes = rng.within(3..=4);
        let mut cluster = random_nodes(rng, nodes);
        for _ in 0..rng.within(0..=4) {
            let other = volume(1, 1, rng.within(40..=150), rng.within(0..=40));
            let other = with_random_rules(rng, nodes, other);
            add_anywhere(&mut cluster, rng, other);
        }
        cluster.measure();
        let (replicas, stripes) =
            [(1, 1), (2, 1), (3, 1), (1, 2), (1, 3), (2, 2)][rng.within(0..=5)];
        let mut new = volume(replicas, stripes, rng.within(1..=90), 0);
        new.reserved_bytes = if rng.percent(25) { new.stripe_bytes } else { 0 };
        let new = with_random_rules(rng, nodes, new);
        let planned = cluster.clone().create(new.clone()).ok();
        let planned = planned.map(|layout| judge(&cluster, &new, &layout).unwrap());
        let best = search(&cluster, &new, &[]);
        differences.extend((planned != best).then_some((seed, replicas, stripes, planned, best)));
    }
    assert_eq!(differences, []);
}

#[test]
fn small_volumes_get_the_best_of_all_layouts() {
    compare(300);
}

#[test]
fn proofs() {
    compare(6000);
}
