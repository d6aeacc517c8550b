//! Persistent reservations, and when they are in force.

use super::*;
use holdfast_types::reservations::{
    InitiatorNexus, ReservationChange, ReservationError, ReservationType,
};

fn ask(name: u8, change: ReservationChange) -> Command {
    let by = InitiatorNexus { initiator: format!("iqn.test:{name}"), isid: [0; 6], port: 1 };
    Command::Reserve { volume: VOLUME, by, change }
}

fn register(name: u8) -> Command {
    let new = u64::from(name);
    ask(name, ReservationChange::Register { key: None, new, ports: vec![], persists: false })
}

fn enforce(epoch: u64, fence: u64) -> Command {
    Command::Enforce { volume: VOLUME, epoch: Epoch::new(epoch), fence }
}

/// Attached to the first node, whose engine has epoch 1; reserved by the first initiator.
fn reserved() -> Catalogue {
    let mut catalogue = in_first_epoch();
    catalogue.apply(&register(1)).unwrap();
    catalogue.apply(&register(2)).unwrap();
    assert!(catalogue.enforces(VOLUME, catalogue.reservations(VOLUME).fence));
    let reserve = ReservationChange::Reserve { key: 1, kind: ReservationType::WriteExclusive };
    assert_eq!(catalogue.apply(&ask(1, reserve)), Ok(CommandOutcome::Reserved { fence: 1 }));
    catalogue
}

#[test]
fn a_revocation_takes_effect_when_the_current_engine_confirms_it() {
    let mut catalogue = reserved();
    assert!(!catalogue.enforces(VOLUME, 1));
    catalogue.apply(&enforce(1, 1)).unwrap();
    assert!(catalogue.enforces(VOLUME, 1));
    // An engine cannot confirm a fence that the catalogue has not reached.
    catalogue.apply(&enforce(1, 9)).unwrap();
    let preempt =
        ReservationChange::Preempt { key: 2, victim: 1, kind: ReservationType::WriteExclusive };
    catalogue.apply(&ask(2, preempt)).unwrap();
    assert!(!catalogue.enforces(VOLUME, 2));
    catalogue.apply(&enforce(1, 2)).unwrap();
    // A delayed confirmation does not lower the enforced fence.
    catalogue.apply(&enforce(1, 1)).unwrap();
    assert!(catalogue.enforces(VOLUME, 2));

    // A new engine must confirm the fence again, and the old engine's reports are rejected.
    catalogue.apply(&grant(1, 1)).unwrap();
    assert!(!catalogue.enforces(VOLUME, 2));
    assert!(matches!(reject(&mut catalogue, &enforce(1, 2)), Rejected::EpochMoved { .. }));
    catalogue.apply(&enforce(2, 2)).unwrap();
    assert!(catalogue.enforces(VOLUME, 2));
    catalogue.apply(&grant(1, 2)).unwrap();
    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    assert!(catalogue.enforces(VOLUME, 2), "a detached volume has no writes to fence");
}

#[test]
fn rejections_keep_reservations_and_deletion_removes_them() {
    let mut catalogue = reserved();
    let before = catalogue.clone();
    let reserve = ReservationChange::Reserve { key: 2, kind: ReservationType::WriteExclusive };
    let refused = reject(&mut catalogue, &ask(2, reserve));
    assert_eq!(refused, Rejected::Reservation(ReservationError::Conflict));
    let long = InitiatorNexus { initiator: "i".repeat(224), isid: [0; 6], port: 1 };
    let clear =
        Command::Reserve { volume: VOLUME, by: long, change: ReservationChange::Clear { key: 1 } };
    assert!(matches!(reject(&mut catalogue, &clear), Rejected::Text(_)));
    assert_eq!(catalogue, before);

    catalogue.apply(&Command::Detach { volume: VOLUME }).unwrap();
    let held: Vec<_> = catalogue.volume(VOLUME).unwrap().stripes[0].set.all().copied().collect();
    catalogue.apply(&Command::DeleteVolume { volume: VOLUME }).unwrap();
    for copy in held {
        let gone = Command::ReplicaGone { stripe: STRIPE, replica: copy.replica };
        catalogue.apply(&gone).unwrap();
    }
    assert_eq!(*catalogue.reservations(VOLUME), Default::default());
}

#[test]
fn a_late_release_does_not_end_a_later_reservation() {
    let (mut catalogue, kind) = (reserved(), ReservationType::WriteExclusive);
    let expected = Box::new(catalogue.reservations(VOLUME).clone());
    let by = expected.registrants[0].claimant.clone();
    let change = ReservationChange::Release { key: 1, kind };
    let release = Command::ReserveIfUnchanged { volume: VOLUME, by, change, expected };
    catalogue.apply(&release).unwrap();
    catalogue.apply(&ask(1, ReservationChange::Reserve { key: 1, kind })).unwrap();
    assert_eq!(reject(&mut catalogue, &release), Rejected::Reservation(ReservationError::Conflict));
}
