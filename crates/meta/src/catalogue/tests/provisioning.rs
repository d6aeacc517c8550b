//! Spread groups, reserved space and the limit on overcommitment.

use super::*;
use crate::{Tag, planner::Rule, repair_controller::ObservedState};

fn set(catalogue: &mut Catalogue, change: ProvisioningChange) {
    catalogue.apply(&Command::Provisioning(change)).unwrap();
}

fn trash(catalogue: &mut Catalogue) {
    let put = TrashChange::Put { volume: VOLUME, now_s: 0, keep_s: 60 };
    catalogue.apply(&Command::Trash(put)).unwrap();
}

#[test]
fn the_limit_refuses_growth_and_the_trash_neither_counts_nor_reserves() {
    let (mut catalogue, drive) = (sample(), disk_id(1).drive());
    set(&mut catalogue, ProvisioningChange::Overcommit(Some(200)));
    set(&mut catalogue, ProvisioningChange::Reserve(VOLUME, true));
    let resize = |size_bytes| Command::Resize { volume: VOLUME, size_bytes };
    catalogue.apply(&resize(2 << 40)).unwrap();
    assert_eq!(catalogue.reserved_bytes(drive), 2 << 40);
    let other = create("other", 2, vec![ReplicaMember { replica: replica(9), ..member(1) }]);
    for command in [&resize(3 << 40), &other] {
        assert!(reject(&mut catalogue, command).to_string().contains("200 % leaves 0"));
    }
    trash(&mut catalogue);
    catalogue.apply(&other).unwrap();
    assert_eq!((catalogue.reserved_bytes(drive), catalogue.provisioned_bytes(drive)), (0, 1 << 30));
}

#[test]
fn a_new_member_avoids_its_group_and_a_shared_node_is_reported() {
    let (mut catalogue, name) = (sample(), "pg".parse::<Tag>().unwrap());
    set(&mut catalogue, ProvisioningChange::SpreadGroup(VOLUME, Some(name.clone())));
    let wishes = placement::Wishes { near: Some(node_id(1)), group: Some(&name), reserve: false };
    let unmeasured = (&ObservedState::default(), FillLimits::default());
    let layout = placement::place_volume(&catalogue, unmeasured, request(1), 1, wishes, &|_| true);
    assert_eq!(layout.unwrap()[0][0].node, node_id(4));

    let beside = ReplicaMember { replica: replica(9), ..member(1) };
    catalogue.apply(&create("other", 2, vec![beside])).unwrap();
    set(&mut catalogue, ProvisioningChange::SpreadGroup(VolumeId::from_u128(2), Some(name)));
    let unmet = Vec::from_iter(placement::unmet(&catalogue).into_iter().map(|it| it.1));
    assert_eq!(unmet, [Rule::GroupNodes; 2]);
    trash(&mut catalogue);
    assert!(placement::unmet(&catalogue).is_empty());
}

#[test]
fn the_limit_is_named_if_it_blocks_a_rebuild_or_a_drain() {
    let mut catalogue = sample();
    set(&mut catalogue, ProvisioningChange::Overcommit(Some(100)));
    catalogue.apply(&Command::Resize { volume: VOLUME, size_bytes: 1 << 40 }).unwrap();
    catalogue.apply(&create("other", 2, vec![member(4)])).unwrap();
    let stripe = catalogue.volume(VOLUME).unwrap().lowest_stripe();
    assert_eq!(placement::obstacle(&catalogue, stripe), None);
    let unmeasured = || (ObservedState::default(), FillLimits::default());
    let is_down = |it: &ReplicaMember| it.node == node_id(1);
    let cause = placement::observed_obstacle(&catalogue, stripe, &is_down, &|_| true, unmeasured);
    let cause = cause.unwrap().to_string();
    assert!(cause.contains("overcommitment of 100 %"), "{cause}");

    catalogue.apply(&Command::DrainDisk { drive: disk_id(1).drive(), draining: true }).unwrap();
    let stripe = catalogue.volume(VOLUME).unwrap().lowest_stripe();
    assert_eq!(placement::obstacle(&catalogue, stripe).unwrap().to_string(), cause);
}
