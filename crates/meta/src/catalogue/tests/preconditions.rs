//! Tests of delayed, repeated and concurrent changes.

use super::*;
use holdfast_types::AttachmentNo;

const ANY: Precondition = Precondition { free: false, node: None, attachment: None, epoch: None };
const FREE: Precondition = Precondition { free: true, ..ANY };

fn by(number: u64) -> Precondition {
    Precondition { attachment: Some(AttachmentNo::new(number)), ..ANY }
}

fn at(node: u128) -> Precondition {
    Precondition { node: Some(node_id(node)), ..ANY }
}

fn attach_if(expected: Precondition, node: u128) -> Command {
    attach_as(node, Access::Exclusive { read_only: false }).only_if(VOLUME, expected)
}

fn moved(held: u64, expected: u64) -> Rejected {
    let no = AttachmentNo::new;
    Rejected::AttachmentMoved { held: no(held), expected: no(expected) }
}

/// Applies a command that must succeed without changing anything.
fn accept_idly(catalogue: &mut Catalogue, command: &Command) {
    let before = catalogue.clone();
    catalogue.apply(command).unwrap();
    assert_eq!(*catalogue, before, "{command:?}");
}

#[test]
fn a_free_volume_is_attached_once() {
    let mut catalogue = sample();
    catalogue.apply(&attach_if(FREE, 1)).unwrap();
    assert_eq!(reject(&mut catalogue, &attach_if(FREE, 2)), Rejected::Attached(node_id(1)));
    accept_idly(&mut catalogue, &attach_if(FREE, 1));
    let read_only = attach_as(1, Access::Exclusive { read_only: true });
    let other = reject(&mut catalogue, &read_only.only_if(VOLUME, FREE));
    assert_eq!(
        other,
        Rejected::Attached(node_id(1)),
        "a retry with another access mode is a conflict"
    );

    // The same holds after the engine has moved and the first node relays.
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue.apply(&Command::MoveEngine { volume: VOLUME, to: node_id(2) }).unwrap();
    let hand_over = Command::HandOver { volume: VOLUME, epoch: Epoch::new(1), to: node_id(2) };
    catalogue.apply(&hand_over).unwrap();
    accept_idly(&mut catalogue, &attach_if(FREE, 1));
    assert_eq!(reject(&mut catalogue, &attach_if(FREE, 2)), Rejected::Attached(node_id(1)));
}

#[test]
fn a_late_retry_does_not_affect_other_attachments() {
    let mut catalogue = sample();
    catalogue.apply(&attach_if(FREE, 1)).unwrap();
    catalogue.apply(&attach_if(by(1), 2)).unwrap();
    accept_idly(&mut catalogue, &attach_if(by(1), 2));
    assert_eq!(reject(&mut catalogue, &attach_if(by(1), 3)), moved(2, 1));
    assert_eq!(
        reject(&mut catalogue, &attach_if(at(1), 3)),
        Rejected::NotAttached(Some(node_id(2)))
    );

    let detach = |expected| Command::Detach { volume: VOLUME }.only_if(VOLUME, expected);
    accept_idly(&mut catalogue, &detach(by(1)));
    assert_eq!(reject(&mut catalogue, &detach(by(3))), moved(2, 3));
    assert_eq!(reject(&mut catalogue, &detach(at(1))), Rejected::NotAttached(Some(node_id(2))));
    catalogue.apply(&detach(at(2))).unwrap();
    accept_idly(&mut catalogue, &detach(at(2)));
    accept_idly(&mut catalogue, &detach(by(2)));
    assert_eq!(reject(&mut catalogue, &attach_if(by(2), 1)), Rejected::NotAttached(None));
}

#[test]
fn an_epoch_precondition_detects_a_later_engine() {
    let mut catalogue = sample();
    let epoch = |epoch| Precondition { epoch: Some(Epoch::new(epoch)), ..ANY };
    catalogue.apply(&attach_if(epoch(0), 1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    let (held, expected) = (Epoch::new(1), Epoch::ZERO);
    let delete = |expected| Command::DeleteVolume { volume: VOLUME }.only_if(VOLUME, expected);
    assert_eq!(reject(&mut catalogue, &delete(epoch(0))), Rejected::EpochMoved { held, expected });
    catalogue.apply(&delete(epoch(1))).unwrap();
    accept_idly(&mut catalogue, &delete(epoch(1)));
    for n in 1..=3 {
        catalogue.apply(&Command::ReplicaGone { stripe: STRIPE, replica: replica(n) }).unwrap();
    }
    accept_idly(&mut catalogue, &delete(ANY));
    assert_eq!(reject(&mut catalogue, &attach_if(ANY, 1)), Rejected::NoVolume(VOLUME));
}

#[test]
fn a_conditional_resize_is_idempotent_and_cannot_shrink() {
    let mut catalogue = sample();
    let resize = |size_bytes| Command::Resize { volume: VOLUME, size_bytes }.only_if(VOLUME, FREE);
    catalogue.apply(&resize(2 << 30)).unwrap();
    accept_idly(&mut catalogue, &resize(2 << 30));
    let held_bytes = 2 << 30;
    assert_eq!(reject(&mut catalogue, &resize(1 << 30)), Rejected::Shrinks { held_bytes });
}

#[test]
fn any_command_takes_a_precondition_and_can_be_repeated_after_that_has_ended() {
    let volume = VOLUME;
    let rules = PlacementRules { zones: ZonePolicy::Hard, ..PlacementRules::default() };
    for command in [
        Command::SetReplicas { volume, replicas: 2, min_replicas: 1 },
        Command::SetPlacementRules { volume, rules },
        Command::SetDeletionProtection { volume, enabled: true },
        Command::MoveEngine { volume, to: node_id(3) },
    ] {
        let mut catalogue = sample();
        catalogue.apply(&attach_if(FREE, 1)).unwrap();
        let only_if = |expected| command.clone().only_if(volume, expected);
        assert_eq!(only_if(by(1)).minimum_level(), crate::FeatureLevel::V7);
        assert_eq!(reject(&mut catalogue, &only_if(by(2))), moved(1, 2), "{command:?}");
        let before = catalogue.volume(volume).cloned();
        catalogue.apply(&only_if(by(1))).unwrap();
        assert_ne!(catalogue.volume(volume).cloned(), before, "{command:?}");
        accept_idly(&mut catalogue, &only_if(by(2)));
    }
}
