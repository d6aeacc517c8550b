use super::*;
use ReservationType::{
    ExclusiveAccess, ExclusiveAccessAll, ExclusiveAccessRegistrants, WriteExclusive,
    WriteExclusiveAll, WriteExclusiveRegistrants,
};

const KINDS: [ReservationType; 6] = [
    WriteExclusive,
    ExclusiveAccess,
    WriteExclusiveRegistrants,
    ExclusiveAccessRegistrants,
    WriteExclusiveAll,
    ExclusiveAccessAll,
];

fn who(name: u8) -> InitiatorNexus {
    InitiatorNexus { initiator: format!("iqn.2026-01.test:{name}"), isid: [0; 6], port: 1 }
}

fn register(key: Option<u64>, new: u64) -> ReservationChange {
    ReservationChange::Register { key, new, ports: vec![], persists: false }
}

/// Returns a table in which initiators 1 and 2 are registered with keys 1 and 2.
fn registered() -> Reservations {
    let mut table = Reservations::default();
    table.apply(&who(1), &register(Some(0), 1)).unwrap();
    table.apply(&who(2), &register(None, 2)).unwrap();
    table
}

fn reserved(kind: ReservationType) -> Reservations {
    let mut table = registered();
    table.apply(&who(1), &ReservationChange::Reserve { key: 1, kind }).unwrap();
    table
}

#[test]
fn the_access_matrix() {
    // Each row gives the rights of a registered and an unregistered initiator. The holder has all
    // rights.
    let (all, read, none) = ("rw", "r-", "--");
    for (kind, registrant, other) in [
        (WriteExclusive, read, read),
        (ExclusiveAccess, none, none),
        (WriteExclusiveRegistrants, all, read),
        (ExclusiveAccessRegistrants, all, none),
        (WriteExclusiveAll, all, read),
        (ExclusiveAccessAll, all, none),
    ] {
        let table = reserved(kind);
        for (name, expected) in [(1, all), (2, registrant), (3, other)] {
            let AccessRights { read, write } = table.rights(&who(name));
            let found = [if read { 'r' } else { '-' }, if write { 'w' } else { '-' }];
            assert_eq!(String::from_iter(found), expected, "{kind:?} {name}");
        }
    }
    assert_eq!(registered().rights(&who(3)), AccessRights::ALL);
}

#[test]
fn a_key_is_registered_replaced_and_unregistered() {
    let mut table = registered();
    assert_eq!(table.generation, 2);
    assert_eq!(table.apply(&who(3), &register(Some(7), 3)), Err(ReservationError::Conflict));
    assert_eq!(table.apply(&who(1), &register(Some(0), 3)), Err(ReservationError::Conflict));
    table.apply(&who(3), &register(None, 0)).unwrap();
    assert_eq!(table.generation, 2, "nothing was changed");
    table.apply(&who(1), &register(Some(1), 9)).unwrap();
    assert_eq!(table.registrant(&who(1)).unwrap().key, 9);
    table.apply(&who(1), &register(Some(9), 0)).unwrap();
    assert_eq!((table.registrants.len(), table.generation, table.fence), (1, 4, 0));
    let more =
        ReservationChange::Register { key: None, new: 5, ports: vec![1, 2, 3], persists: true };
    table.apply(&who(3), &more).unwrap();
    let ports: Vec<u16> = table.registrants.iter().map(|known| known.claimant.port).collect();
    assert_eq!((ports, table.persists), (vec![1, 1, 2, 3], true));
}

#[test]
fn registrations_are_bounded() {
    let mut table = Reservations::default();
    for name in 0..REGISTRANTS_MAX as u8 {
        table.apply(&who(name), &register(None, 1)).unwrap();
    }
    assert_eq!(table.apply(&who(200), &register(None, 1)), Err(ReservationError::Full));
    table.apply(&who(1), &register(None, 2)).unwrap();
}

#[test]
fn a_reservation_is_held_until_it_is_released_or_its_last_holder_leaves() {
    for kind in KINDS {
        let mut table = reserved(kind);
        assert_eq!(table.fence, 1);
        table.apply(&who(1), &ReservationChange::Reserve { key: 1, kind }).unwrap();
        let again = table.apply(&who(2), &ReservationChange::Reserve { key: 2, kind });
        assert_eq!(again.is_ok(), kind.is_all_registrants(), "{kind:?}");
        let other = KINDS[usize::from(kind == KINDS[0])];
        let changed = table.apply(&who(1), &ReservationChange::Reserve { key: 1, kind: other });
        assert_eq!(changed, Err(ReservationError::Conflict));
        let release = |key, kind| ReservationChange::Release { key, kind };
        assert_eq!(table.apply(&who(1), &release(1, other)), Err(ReservationError::OtherKind));
        assert_eq!(table.apply(&who(1), &release(2, kind)), Err(ReservationError::Conflict));
        let mut left = table.clone();
        table.apply(&who(2), &release(2, kind)).unwrap();
        assert_eq!(table.held.is_none(), kind.is_all_registrants(), "{kind:?}");
        left.apply(&who(1), &register(Some(1), 0)).unwrap();
        assert_eq!(left.held.is_some(), kind.is_all_registrants(), "{kind:?}");
        left.apply(&who(2), &register(Some(2), 0)).unwrap();
        assert_eq!(left.held, None);
    }
}

#[test]
fn preempting_the_holder_takes_over_the_reservation() {
    for kind in [WriteExclusive, ExclusiveAccessRegistrants] {
        let mut table = reserved(kind);
        let preempt = ReservationChange::Preempt { key: 2, victim: 1, kind: ExclusiveAccess };
        table.apply(&who(2), &preempt).unwrap();
        assert_eq!(table.held, Some(ActiveReservation { kind: ExclusiveAccess, holder: who(2) }));
        assert_eq!((table.registrants.len(), table.fence), (1, 2));
        assert_eq!(table.apply(&who(2), &preempt), Err(ReservationError::Conflict));
        assert_eq!(table.apply(&who(1), &preempt), Err(ReservationError::Conflict));
    }
}

#[test]
fn preempting_another_registrant_keeps_the_reservation() {
    let mut table = reserved(WriteExclusive);
    table.apply(&who(3), &register(None, 3)).unwrap();
    let preempt = |key, victim| ReservationChange::Preempt { key, victim, kind: ExclusiveAccess };
    table.apply(&who(3), &preempt(3, 2)).unwrap();
    assert_eq!(table.held, Some(ActiveReservation { kind: WriteExclusive, holder: who(1) }));
    assert_eq!((table.registrants.len(), table.fence), (2, 2));
    assert_eq!(table.apply(&who(3), &preempt(3, 0)), Err(ReservationError::NoVictim));

    // Under an all-registrants reservation, key zero preempts all other initiators.
    let mut table = reserved(ExclusiveAccessAll);
    table.apply(&who(3), &register(None, 3)).unwrap();
    table.apply(&who(3), &preempt(3, 1)).unwrap();
    assert_eq!(table.held.as_ref().unwrap().kind, ExclusiveAccessAll);
    table.apply(&who(3), &preempt(3, 0)).unwrap();
    assert_eq!(table.held, Some(ActiveReservation { kind: ExclusiveAccess, holder: who(3) }));
    assert_eq!(table.registrants.len(), 1);
}

#[test]
fn clear_removes_the_reservation_and_all_registrations() {
    let mut table = reserved(ExclusiveAccess);
    assert_eq!(
        table.apply(&who(3), &ReservationChange::Clear { key: 3 }),
        Err(ReservationError::Conflict)
    );
    table.apply(&who(2), &ReservationChange::Clear { key: 2 }).unwrap();
    assert_eq!((table.registrants.len(), &table.held, table.generation), (0, &None, 3));
}

/// After any sequence of changes, the holder is registered, no key is zero, and no nexus is
/// registered twice. The fence counter advances whenever an initiator loses a right.
#[test]
fn random_changes_preserve_the_table_invariants() {
    let mut rng = crate::Rng(1);
    let mut next = |bound| rng.below(bound);
    let (mut table, mut changed, mut fenced) = (Reservations::default(), 0, 0);
    for _ in 0..200_000 {
        let by = who(next(4) as u8);
        let (key, victim) = (next(4), next(4));
        let kind = KINDS[next(6) as usize];
        let change = match next(12) {
            0..3 => register(Some(key), victim),
            3..6 => register(None, victim),
            6..8 => ReservationChange::Reserve { key, kind },
            8..10 => ReservationChange::Release { key, kind },
            10 => ReservationChange::Preempt { key, victim, kind },
            _ if next(4) == 0 => ReservationChange::Clear { key },
            _ => continue,
        };
        let before = table.clone();
        let result = table.apply(&by, &change);
        if result.is_err() {
            assert_eq!(table, before);
            continue;
        }
        changed += 1;
        fenced += u32::from(table.fence != before.fence);
        let claimants: Vec<_> = table.registrants.iter().map(|known| &known.claimant).collect();
        for (at, claimant) in claimants.iter().enumerate() {
            assert!(!claimants[..at].contains(claimant) && table.registrants[at].key != 0);
        }
        let held = table.held.as_ref();
        assert!(held.is_none_or(|held| table.registrant(&held.holder).is_some()), "{table:?}");
        for name in 0..5 {
            let less = before.rights(&who(name)).exceed(table.rights(&who(name)));
            assert!(!less || table.fence > before.fence, "{change:?}: {before:?} {table:?}");
        }
    }
    assert!(changed > 20_000 && fenced > 2_000, "{changed} {fenced}");
}
