//! The parts of a divided drive.

use super::*;
use crate::{FeatureLevel, TagOwner};

fn divided(n: u128) -> DiskSpec {
    DiskSpec { id: disk_id(n << 64).drive().divided_into(3).first_part(), ..disk(n) }
}

#[test]
fn further_parts_appear_at_level_7_and_then_follow_every_command() {
    let (mut catalogue, spec) = (sample(), divided(4));
    let (drive, tags) = (spec.id.drive(), crate::Tags::from(["fast".parse().unwrap()]));
    let mut after = |level, command| {
        catalogue.cluster_mut().stored_level = level;
        catalogue.apply(&command).unwrap();
        Vec::from_iter(
            drive
                .parts()
                .filter_map(|part| catalogue.part(part))
                .map(|it| (it.drive.node, it.drive.draining, it.drive.configured_tags.len())),
        )
    };
    after(FeatureLevel::V6, Command::PutDisk(spec.clone()));
    assert_eq!(after(FeatureLevel::V6, Command::DrainDisk { drive, draining: true }).len(), 1);
    for (command, expected) in [
        (Command::PutDisk(spec.clone()), (node_id(4), true, 0)),
        (Command::DrainDisk { drive, draining: false }, (node_id(4), false, 0)),
        (Command::DeclareTags { owner: TagOwner::Disk(drive), tags }, (node_id(4), false, 1)),
        (
            Command::MoveDisk { disk: DiskSpec { node: node_id(1), ..spec }, from: node_id(4) },
            (node_id(1), false, 1),
        ),
    ] {
        assert_eq!(after(FeatureLevel::V7, command), [expected; 3]);
    }
    assert_eq!(after(FeatureLevel::V7, Command::RemoveDisk { drive }), []);
}

#[test]
fn volumes_spread_over_drives_first_and_then_over_their_parts() {
    let mut catalogue = Catalogue::default();
    catalogue.cluster_mut().stored_level = FeatureLevel::V7;
    for command in
        [1, 2].into_iter().flat_map(|n| [Command::PutNode(node(n)), Command::PutDisk(divided(n))])
    {
        catalogue.apply(&command).unwrap();
    }
    for number in 0..6 {
        let members =
            placement::choose_stripes(&catalogue, request(1), 1, None, &|_| true).unwrap().concat();
        assert_eq!(
            (members[0].node, members[0].disk.part_index() as u128),
            (node_id(1 + number % 2), number / 2)
        );
        catalogue.apply(&create(&format!("v{number}"), number, members)).unwrap();
    }
}
