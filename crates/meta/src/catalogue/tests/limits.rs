//! Refusals at the limits of the catalogue.

use super::super::limits::{DISKS_MAX, NODES_MAX, VOLUMES_MAX};
use super::*;
use crate::FeatureLevel;

/// Stores a volume without replicas, which is quicker than creating it.
fn add_volume(catalogue: &mut Catalogue, n: usize, wrapped_key: Option<String>) {
    let (id, set) = (VolumeId::from_u128(1000 + n as u128), ReplicaSet::first(Vec::new()));
    let phase = LifecyclePhase::Deleting;
    let stripes = vec![Stripe::new(id.first_stripe(), HistoryId::from_u128(9), set, 1)];
    let volume = Volume { id, stripes, phase, wrapped_key, ..catalogue.active(VOLUME).unwrap() };
    catalogue.volumes.put(volume);
}

#[test]
fn the_node_disk_and_volume_limits_are_named_in_their_refusals() {
    let mut catalogue = sample();
    for n in 5..=NODES_MAX as u128 {
        catalogue.nodes.put(node_id(n), node(n).into());
    }
    for n in 5..=DISKS_MAX as u128 {
        catalogue.drives.put(disk_id(n).drive(), DiskSpec { id: disk_id(n), ..disk(1) }.into());
    }
    (1..VOLUMES_MAX).for_each(|n| add_volume(&mut catalogue, n, None));
    for (command, limit) in [
        (Command::PutNode(node(0)), "1024 nodes"),
        (Command::PutDisk(DiskSpec { id: disk_id(0), ..disk(1) }), "16384 disks"),
        (create("more", 2, vec![member(4)]), "65536 volumes"),
    ] {
        let refusal = catalogue.apply(&command).unwrap_err().to_string();
        assert_eq!(refusal, format!("the catalogue is limited to {limit}"));
    }
    catalogue.apply(&Command::PutNode(node(1))).unwrap();
    catalogue.apply(&Command::PutDisk(disk(1))).unwrap();
}

#[test]
fn a_catalogue_at_its_size_limit_refuses_growth_but_still_fails_over() {
    let mut catalogue = sample();
    (0..128).for_each(|n| add_volume(&mut catalogue, n, Some("k".repeat(1 << 20))));
    let more = create("more", 2, vec![member(4)]);
    assert!(catalogue.clone().apply(&more).is_ok(), "the size limit does not apply at level 2");
    catalogue.apply(&Command::RaiseFeatureLevel { level: FeatureLevel::V3 }).unwrap();
    let full = Rejected::Full("128 MiB of nodes, disks, volumes and snapshots".to_owned());
    assert_eq!(catalogue.apply(&more), Err(full));
    for command in [attach(1), grant(1, 0), Command::PutDisk(disk(1))] {
        catalogue.apply(&command).unwrap();
    }
    let gone = Command::ReplicaGone {
        stripe: VolumeId::from_u128(1000).first_stripe(),
        replica: replica(9),
    };
    catalogue.apply(&gone).unwrap();
    catalogue.apply(&more).unwrap();
}
