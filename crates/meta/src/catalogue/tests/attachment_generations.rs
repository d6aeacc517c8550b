//! Tests of attachment numbers.

use super::*;

const OTHER: VolumeId = VolumeId::from_u128(2);

fn take(n: u128) -> Command {
    Command::Attach {
        volume: VOLUME,
        node: node_id(n),
        access: Access::Exclusive { read_only: false },
    }
}

fn number(catalogue: &Catalogue) -> u64 {
    catalogue.attachment_no(VOLUME).get()
}

#[test]
fn a_takeover_gets_an_unused_attachment_number() {
    let mut catalogue = sample();
    for (command, expected) in [
        (take(1), 1),
        (take(1), 1),
        (attach(1), 1),
        (grant(1, 0), 1),
        (take(2), 2),
        // Once numbering has begun, no node runs an earlier release, so a plain attach is numbered
        // too.
        (attach(3), 3),
        (Command::Detach { volume: VOLUME }, 3),
        (Command::Detach { volume: VOLUME }, 3),
        (take(3), 4),
    ] {
        catalogue.apply(&command).unwrap();
        assert_eq!(number(&catalogue), expected, "{command:?}");
    }
    assert_eq!(catalogue.attachment_generation(VOLUME).unwrap().since, Epoch::new(1));
    // A new volume with the same name also gets an unused number.
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    assert_eq!((number(&catalogue), catalogue.last_attachment_no().get()), (0, 4));
    let mut copy = member(4);
    copy.replica = replica(9);
    catalogue.apply(&create("demo", 2, vec![copy])).unwrap();
    let again = Command::Attach {
        volume: OTHER,
        node: node_id(4),
        access: Access::Exclusive { read_only: false },
    };
    catalogue.apply(&again).unwrap();
    assert_eq!(catalogue.attachment_no(OTHER).get(), 5);
}

#[test]
fn the_number_survives_engine_moves_and_reattaching_the_same_node() {
    let mut catalogue = sample();
    catalogue.apply(&take(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    catalogue.apply(&Command::MoveEngine { volume: VOLUME, to: node_id(2) }).unwrap();
    let hand_over = Command::HandOver { volume: VOLUME, epoch: Epoch::new(1), to: node_id(2) };
    catalogue.apply(&hand_over).unwrap();
    let relay = Command::Relay { volume: VOLUME, node: node_id(3), relays: true };
    catalogue.apply(&relay).unwrap();
    assert_eq!(number(&catalogue), 1);
    let mut back = catalogue.clone();
    back.apply(&take(1)).unwrap();
    assert_eq!(
        number(&back),
        1,
        "moving the engine back to the attached node keeps the attachment number"
    );
    catalogue.apply(&take(2)).unwrap();
    assert_eq!(number(&catalogue), 2, "attaching to the engine's new node is a takeover");
}

#[test]
fn numbering_starts_explicitly_and_numbers_are_never_reused() {
    let mut catalogue = sample();
    catalogue.apply(&attach(1)).unwrap();
    catalogue.apply(&attach(2)).unwrap();
    assert_eq!(catalogue.last_attachment_no(), AttachmentNo::ZERO);
    let (before, incarnation) = (crate::Incarnation::FIRST, crate::Incarnation(1000));
    assert_eq!(catalogue.restored(before, incarnation).last_attachment_no(), AttachmentNo::ZERO);
    assert_eq!(reject(&mut catalogue, &take(9)), Rejected::NoNode(node_id(9)));
    catalogue.apply(&take(2)).unwrap();
    let mut back = catalogue.restored(before, incarnation);
    assert_eq!(number(&back), 1, "the current attachment keeps its number");
    back.apply(&take(1)).unwrap();
    assert_eq!(number(&back), 1001);
}

#[test]
fn volume_recovery_fences_existing_clients() {
    let mut catalogue = sample();
    catalogue.apply(&take(1)).unwrap();
    catalogue.apply(&grant(1, 0)).unwrap();
    let before = number(&catalogue);
    let recover = Command::RecoverVolume {
        stripe: STRIPE,
        epoch: Epoch::new(1),
        generation: Generation::new(1),
        replica: replica(2),
        history: HistoryId::from_u128(10),
    };
    catalogue.apply(&recover).unwrap();
    assert!(number(&catalogue) > before);
    let now = number(&catalogue);
    catalogue.apply(&recover).unwrap();
    assert_eq!(number(&catalogue), now, "a retried recovery must not change the number");
}
