//! Tests of moving disks to other nodes.

use super::*;

fn bring(n: u128, from: u128, to: u128) -> Command {
    Command::MoveDisk { disk: DiskSpec { node: node_id(to), ..disk(n) }, from: node_id(from) }
}

fn demo(catalogue: &Catalogue) -> Volume {
    catalogue.volume(VOLUME).unwrap().clone()
}

#[test]
fn replicas_move_with_their_disk_and_old_engines_are_fenced() {
    let mut catalogue = in_first_epoch();
    catalogue.apply(&bring(3, 3, 4)).unwrap();
    let held = demo(&catalogue);
    assert_eq!(
        held.stripes[0].set.members,
        [member(1), member(2), ReplicaMember { node: node_id(4), ..member(3) }]
    );
    assert_eq!((held.stripes[0].set.generation.get(), held.epoch.get()), (2, 2));
    assert_eq!(catalogue.part(disk_id(3)).unwrap().drive.node, node_id(4));
    assert!(matches!(reject(&mut catalogue, &change(1, 1, &[1, 2])), Rejected::EpochMoved { .. }));
    // A retry changes nothing, and the previous owner cannot register the disk again.
    catalogue.apply(&bring(3, 3, 4)).unwrap();
    assert_eq!(demo(&catalogue), held);
    let elsewhere = Rejected::DiskElsewhere { drive: disk_id(3).drive(), node: node_id(4) };
    assert_eq!(reject(&mut catalogue, &Command::PutDisk(disk(3))), elsewhere);
    // Another node has already taken the disk.
    assert_eq!(reject(&mut catalogue, &bring(3, 3, 2)), elsewhere);
    assert_eq!(reject(&mut catalogue, &bring(9, 3, 2)), Rejected::NoDisk(disk_id(9).drive()));
    assert_eq!(reject(&mut catalogue, &bring(3, 4, 9)), Rejected::NoNode(node_id(9)));
}

#[test]
fn the_voter_stays_when_a_disk_move_colocates_replicas() {
    let mut catalogue = sample();
    assert!(matches!(reject(&mut catalogue, &bring(3, 3, 2)), Rejected::Members(_)));
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    // Node 4 is building a learner when the disk with node 3's voter is moved there.
    let new = ReplicaMember { ready: false, ..member(4) };
    let generation = Generation::new(1);
    catalogue.apply(&Command::AddReplica { stripe: STRIPE, generation, member: new }).unwrap();
    let mut other = catalogue.clone();
    catalogue.apply(&bring(3, 3, 4)).unwrap();
    assert_eq!(
        (
            demo(&catalogue).stripes[0].set.members.len(),
            demo(&catalogue).stripes[0].set.learners.len()
        ),
        (3, 0)
    );
    assert_eq!(catalogue.dropped().map(|gone| gone.copy).collect::<Vec<_>>(), [new]);
    // A moved replica that no longer votes is dropped, and is deleted on its new node.
    other.apply(&change(1, 2, &[1, 2])).unwrap();
    other.apply(&bring(3, 3, 2)).unwrap();
    let held = demo(&other);
    assert_eq!(
        (held.stripes[0].set.members.clone(), held.stripes[0].set.learners.clone()),
        (vec![member(1), member(2)], vec![new])
    );
    assert_eq!(held.epoch.get(), 1, "moving a learner's disk does not raise the epoch");
    let gone: Vec<_> = other.dropped().map(|gone| gone.copy).collect();
    assert_eq!(gone, [ReplicaMember { node: node_id(2), ..member(3) }]);
}

#[test]
fn pending_deletions_move_with_their_disk() {
    let mut catalogue = sample();
    let (epoch, generation) = (Epoch::ZERO, Generation::new(1));
    let (replica, history) = (replica(1), HistoryId::from_u128(10));
    let recover = Command::RecoverVolume { stripe: STRIPE, epoch, generation, replica, history };
    catalogue.apply(&recover).unwrap();
    catalogue.apply(&bring(3, 3, 4)).unwrap();
    let at = |catalogue: &Catalogue, n: u128| {
        catalogue.dropped().find(|gone| gone.copy.disk == disk_id(n)).unwrap().copy.node
    };
    assert_eq!((at(&catalogue, 2), at(&catalogue, 3)), (node_id(2), node_id(4)));
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    catalogue.apply(&bring(1, 1, 4)).unwrap();
    assert_eq!(demo(&catalogue).stripes[0].set.members[0].node, node_id(4));
}
