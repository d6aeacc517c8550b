//! The benchmark of a whole pass, from the catalogue to the commands, during the drain of a node.

use super::{rebalancing::GIB, *};
use crate::{catalogue::tests::create, planner::tests::scaling::check_growth};
use holdfast_types::VolumeId;

#[test]
fn proofs() {
    check_growth("the controller's pass", |nodes, volumes| {
        let mut world = RepairFixture::default();
        (0..nodes).for_each(|_| world.add_node());
        let mut observed = world.look();
        for number in 1..=volumes {
            let member = |nth: usize| {
                let Drive { id: disk, node, .. } = world.drives[(number + nth) % nodes];
                let replica = ReplicaId::from_u128((3 * number + nth) as u128);
                observed.held_bytes.insert(replica, GIB / 2);
                observed.change_space(disk.drive(), |space| space.with(GIB / 2));
                ReplicaMember { replica, node, disk, ready: false }
            };
            let members: Vec<_> = (0..3).map(member).collect();
            let in_sync = members.iter().map(|it| it.replica).collect();
            observed.served.insert(VolumeId::from_u128(number as u128).first_stripe(), in_sync);
            world.apply(&create(&format!("v{number}"), number as u128, members)).unwrap();
        }
        world.reconcile();
        world.schedule(world.drives[0].node, SchedulingState::Draining);
        move || assert!(plan(&world.catalogue, &observed, RULES, ReplicaId::random).len() > nodes)
    });
}
