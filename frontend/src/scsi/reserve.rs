//! The parameter data of PERSISTENT RESERVE IN and OUT (SPC-4, 6.15 and 6.16).

use super::{cdb::field, sense::Sense};
use holdfast_types::reservations::{
    InitiatorNexus, ReservationChange, ReservationError, ReservationType, Reservations,
};

/// The authority for a volume's persistent reservations, which apply on every node that serves it.
pub trait ReservationRegistry {
    /// Applies an initiator's change, or only refreshes the unit's copy if `change` is `None`. It
    /// calls `done` once, on this thread. By then, the unit has the result
    /// ([`Unit::set_reservations`](super::Unit::set_reservations)), and any initiator that lost
    /// access is fenced on every node, including its requests in flight.
    fn decide(&self, by: InitiatorNexus, change: Option<ReservationChange>, done: DecisionCallback);
}

/// The callback that receives the registry's decision.
pub type DecisionCallback = Box<dyn FnOnce(Result<(), DecisionError>)>;

/// The reason why a reservation request did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionError {
    /// The reservation rules forbid the change.
    Refused(ReservationError),
    /// The registry is unavailable. The change may still take effect.
    Unavailable,
}

/// The length of the basic parameter list. A longer list would name other initiators.
pub(super) const LIST_BYTES: usize = 24;
/// `SPEC_I_PT`, `ALL_TG_PT` and `APTPL`, in the parameter list.
const OTHER_INITIATORS: u8 = 0x08;
const ALL_PORTS: u8 = 0x04;
const PERSISTS: u8 = 0x01;

/// Decodes a PERSISTENT RESERVE OUT. `ports` lists all target ports of the volume.
pub(super) fn change(
    action: u8,
    kind: u8,
    list: &[u8],
    ports: &[u16],
) -> Result<ReservationChange, Sense> {
    if list.len() != LIST_BYTES {
        return Err(Sense::LIST_LENGTH);
    }
    let key = u64::from_be_bytes(field(list, 0));
    let other = u64::from_be_bytes(field(list, 8));
    let flags = list[20];
    // The scope is always the logical unit.
    let kind = || {
        if kind < 0x10 {
            ReservationType::of_code(kind).ok_or(Sense::cdb(2))
        } else {
            Err(Sense::cdb(2))
        }
    };
    Ok(match action {
        0 | 6 if flags & OTHER_INITIATORS != 0 => return Err(Sense::list(20)),
        0 | 6 => ReservationChange::Register {
            key: (action == 0).then_some(key),
            new: other,
            ports: if flags & ALL_PORTS != 0 { ports.to_vec() } else { Vec::new() },
            persists: flags & PERSISTS != 0,
        },
        1 => ReservationChange::Reserve { key, kind: kind()? },
        2 => ReservationChange::Release { key, kind: kind()? },
        3 => ReservationChange::Clear { key },
        // PREEMPT equals PREEMPT AND ABORT here, because losing a registration always ends the
        // initiator's requests in flight.
        _ => ReservationChange::Preempt { key, victim: other, kind: kind()? },
    })
}

/// Returns the sense data for a refused change, or `None` for a reservation conflict.
pub(super) fn explain(refused: ReservationError) -> Option<Sense> {
    match refused {
        ReservationError::Conflict => None,
        ReservationError::OtherKind => Some(Sense::OTHER_RESERVATION),
        ReservationError::NoVictim => Some(Sense::list(8)),
        ReservationError::Full => Some(Sense::NO_ROOM_FOR_REGISTRATIONS),
    }
}

/// The answer to a PERSISTENT RESERVE IN.
pub(super) fn report(action: u8, table: &Reservations) -> Vec<u8> {
    let body: Vec<u8> = match action {
        0 => table.registrants.iter().flat_map(|known| known.key.to_be_bytes()).collect(),
        1 => reservation(table),
        2 => return capabilities(table),
        _ => full_status(table),
    };
    let mut data = table.generation.to_be_bytes().to_vec();
    data.extend((body.len() as u32).to_be_bytes());
    data.extend(body);
    data
}

fn reservation(table: &Reservations) -> Vec<u8> {
    let Some(held) = &table.held else { return Vec::new() };
    // An all-registrants reservation reports a key of zero.
    let holder = table.registrant(&held.holder).filter(|_| !held.kind.is_all_registrants());
    let mut body = holder.map_or(0, |holder| holder.key).to_be_bytes().to_vec();
    body.extend([0, 0, 0, 0, 0, held.kind.code(), 0, 0]);
    body
}

/// Reports support for `ALL_TG_PT`, `APTPL` and all six reservation types.
fn capabilities(table: &Reservations) -> Vec<u8> {
    vec![0, 8, 0x05, 0x80 | u8::from(table.persists), 0xea, 0x01, 0, 0]
}

fn full_status(table: &Reservations) -> Vec<u8> {
    let mut body = Vec::new();
    for known in &table.registrants {
        let InitiatorNexus { initiator, isid, port } = &known.claimant;
        let holds = table.holds(&known.claimant);
        let kind = table.held.as_ref().filter(|_| holds).map_or(0, |held| held.kind.code());
        body.extend(known.key.to_be_bytes());
        body.extend([0, 0, 0, 0, u8::from(holds), kind, 0, 0, 0, 0]);
        body.extend(port.to_be_bytes());
        // The initiator port's iSCSI TransportID (SPC-4, 7.6.4.6).
        let isid = hex::encode(isid);
        let mut name = format!("{initiator},i,0x{isid}").into_bytes();
        name.resize((name.len() + 1).next_multiple_of(4).max(20), 0);
        body.extend((name.len() as u32 + 4).to_be_bytes());
        body.extend([0x45, 0]);
        body.extend((name.len() as u16).to_be_bytes());
        body.extend(name);
    }
    body
}
