//! Persistent reservations of a volume: which initiators may read and write it (SPC-4, 5.13).
//!
//! The metadata group stores the table, and every node that serves the volume has a copy.
//! Initiators change it only through [`Reservations::apply`], and [`Reservations::rights`] returns
//! the access that it allows.

mod change;
mod rights;
#[cfg(test)]
mod tests;

pub use change::{ReservationChange, ReservationError};
pub use rights::AccessRights;

use serde::{Deserialize, Serialize};

/// An initiator at a port of the volume (an I_T nexus).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InitiatorNexus {
    /// The initiator's name.
    pub initiator: String,
    /// Distinguishes the ports of one initiator. In iSCSI, this is the ISID.
    pub isid: [u8; 6],
    /// The relative identifier of the volume's port.
    pub port: u16,
}

/// The type of a reservation, which determines who may read and write (SPC-4, table 61).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationType {
    /// Only the holder writes.
    WriteExclusive,
    /// Only the holder reads and writes.
    ExclusiveAccess,
    /// Only registered initiators write.
    WriteExclusiveRegistrants,
    /// Only registered initiators read and write.
    ExclusiveAccessRegistrants,
    /// Only registered initiators write, and each of them holds the reservation.
    WriteExclusiveAll,
    /// Only registered initiators read and write, and each of them holds the reservation.
    ExclusiveAccessAll,
}

impl ReservationType {
    /// All types, in the order in which NVMe numbers them from 1.
    pub const ALL: [Self; 6] = [
        Self::WriteExclusive,
        Self::ExclusiveAccess,
        Self::WriteExclusiveRegistrants,
        Self::ExclusiveAccessRegistrants,
        Self::WriteExclusiveAll,
        Self::ExclusiveAccessAll,
    ];

    /// Returns the type code that SCSI commands use.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::WriteExclusive => 1,
            Self::ExclusiveAccess => 3,
            Self::WriteExclusiveRegistrants => 5,
            Self::ExclusiveAccessRegistrants => 6,
            Self::WriteExclusiveAll => 7,
            Self::ExclusiveAccessAll => 8,
        }
    }

    /// Returns the type with this SCSI type code, if there is one.
    #[must_use]
    pub fn of_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// Returns whether every registered initiator holds a reservation of this type.
    #[must_use]
    pub fn is_all_registrants(self) -> bool {
        matches!(self, Self::WriteExclusiveAll | Self::ExclusiveAccessAll)
    }

    /// Returns whether registered initiators have the same rights as the holder.
    fn is_for_registrants(self) -> bool {
        !matches!(self, Self::WriteExclusive | Self::ExclusiveAccess)
    }

    /// Returns whether the reservation restricts reads as well as writes.
    fn is_exclusive_access(self) -> bool {
        matches!(
            self,
            Self::ExclusiveAccess | Self::ExclusiveAccessRegistrants | Self::ExclusiveAccessAll
        )
    }
}

/// The maximum number of registrations per volume: sixteen initiators with eight ports each.
pub const REGISTRANTS_MAX: usize = 128;

/// An initiator that has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registrant {
    /// The initiator that registered.
    pub claimant: InitiatorNexus,
    /// The reservation key that the initiator must present to change the table.
    pub key: u64,
}

/// A reservation in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveReservation {
    /// The type, which determines the rights of other initiators.
    pub kind: ReservationType,
    /// The holder. For an all-registrants type, this is the nexus that made the reservation, or
    /// another registrant once that nexus has unregistered.
    pub holder: InitiatorNexus,
}

/// The SCSI persistent reservation state of one volume (SPC-4, 5.13).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservations {
    /// Counts changes of registrations, for initiators (`PRGENERATION`).
    pub generation: u32,
    /// Counts the changes that revoked an access right or another nexus's registration.
    pub fence: u64,
    /// The registrations, oldest first.
    pub registrants: Vec<Registrant>,
    /// The reservation, if there is one.
    pub held: Option<ActiveReservation>,
    /// Whether the last registration requested persistence through power loss (`APTPL`). The table
    /// is persistent regardless.
    pub persists: bool,
}

impl Reservations {
    /// The registration of an initiator at a port.
    #[must_use]
    pub fn registrant(&self, claimant: &InitiatorNexus) -> Option<&Registrant> {
        self.registrants.iter().find(|registrant| registrant.claimant == *claimant)
    }

    /// Whether this initiator holds the reservation at this port.
    #[must_use]
    pub fn holds(&self, claimant: &InitiatorNexus) -> bool {
        self.held.as_ref().is_some_and(|held| match held.kind.is_all_registrants() {
            true => self.registrant(claimant).is_some(),
            false => held.holder == *claimant,
        })
    }
}
