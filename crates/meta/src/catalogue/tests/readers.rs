//! Readers: relays that refuse writes.

use super::*;

fn reader(n: u128, attachment: u64) -> Command {
    let expected = Precondition::attachment(AttachmentNo::new(attachment));
    attach_as(n, Access::Reader).only_if(VOLUME, expected)
}

fn readers(catalogue: &Catalogue) -> Vec<NodeId> {
    Vec::from_iter(catalogue.volume(VOLUME).unwrap().readers.clone())
}

/// Node 1 shares the volume, and node 4 reads it.
fn with_reader() -> Catalogue {
    let mut catalogue = sample();
    catalogue.apply(&attach_shared(1)).unwrap();
    catalogue.apply(&reader(4, 1)).unwrap();
    catalogue
}

#[test]
fn a_reader_needs_the_current_attachment_and_another_node() {
    let mut catalogue = sample();
    assert_eq!(reject(&mut catalogue, &reader(4, 0)), Rejected::NotAttached(None));
    let mut catalogue = with_reader();
    assert_eq!(readers(&catalogue), [node_id(4)]);
    assert!(catalogue.relays(VOLUME).eq([node_id(4)]));
    assert_eq!(catalogue.feature_level(), crate::FeatureLevel::V3);
    assert!(matches!(reject(&mut catalogue, &reader(3, 7)), Rejected::AttachmentMoved { .. }));
    assert_eq!(reject(&mut catalogue, &reader(1, 1)), Rejected::Attached(node_id(1)));
    assert_eq!(reject(&mut catalogue, &reader(9, 1)), Rejected::NoNode(node_id(9)));
}

#[test]
fn a_reader_stays_restricted_through_engine_moves_and_recovery() {
    let mut catalogue = with_reader();
    let (volume, epoch) = (VOLUME, Epoch::ZERO);
    for to in [node_id(4), node_id(1)] {
        catalogue.apply(&Command::MoveEngine { volume, to }).unwrap();
        catalogue.apply(&Command::HandOver { volume, epoch, to }).unwrap();
        assert_eq!(readers(&catalogue), [node_id(4)]);
    }
    let (generation, history) = (Generation::new(1), HistoryId::from_u128(77));
    let recover = Command::RecoverVolume {
        stripe: volume.first_stripe(),
        epoch,
        generation,
        replica: replica(1),
        history,
    };
    catalogue.apply(&recover).unwrap();
    assert_eq!(readers(&catalogue), [node_id(4)]);
    assert!(catalogue.relays(VOLUME).eq([node_id(4)]));
}

#[test]
fn a_reader_ends_with_its_relay_its_node_or_the_attachment() {
    let relay = |relays| Command::Relay { volume: VOLUME, node: node_id(4), relays };
    let remove = Command::RemoveNode { node: node_id(4), force: false };
    for end in [relay(false), relay(true), attach_shared(4), remove, release(1), attach(2)] {
        let mut catalogue = with_reader();
        catalogue.apply(&end).unwrap();
        assert_eq!(readers(&catalogue), [], "{end:?}");
    }
}

#[test]
fn a_path_needs_the_current_attachment_and_leaves_a_reader_restricted() {
    let add = |n, attachment| {
        let expected = Precondition::attachment(AttachmentNo::new(attachment));
        attach_as(n, Access::NvmePath).only_if(VOLUME, expected)
    };
    let mut catalogue = with_reader();
    assert_eq!(add(3, 1).minimum_level(), crate::FeatureLevel::V6);
    assert!(matches!(reject(&mut catalogue, &add(3, 7)), Rejected::AttachmentMoved { .. }));
    for n in [1, 3, 4] {
        catalogue.apply(&add(n, 1)).unwrap();
    }
    assert!(catalogue.relays(VOLUME).eq([node_id(3), node_id(4)]));
    assert_eq!(readers(&catalogue), [node_id(4)]);
}
