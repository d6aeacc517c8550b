//! Persistent reservations of a volume: which initiators may read and write it (SPC-4, 5.13).
//!
//! The table is a value that the metadata group keeps and every node that serves the volume has a copy of.
//! Initiators change it through [`Reservations::apply`] alone; what may be done, [`Reservations::rights`] says.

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
    /// Tells its ports apart (iSCSI: the ISID).
    pub isid: [u8; 6],
    /// The relative identifier of the volume's port.
    pub port: u16,
}

/// What is reserved, and for whom (SPC-4, table 61).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationType {
    /// Only the holder writes.
    WriteExclusive,
    /// Only the holder reads and writes.
    ExclusiveAccess,
    /// Only those who are registered write.
    WriteExclusiveRegistrants,
    /// Only those who are registered read and write.
    ExclusiveAccessRegistrants,
    /// The same, and each of them holds the reservation.
    WriteExclusiveAll,
    /// The same, and each of them holds the reservation.
    ExclusiveAccessAll,
}

impl ReservationType {
    /// Its code, as commands have it.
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

    /// The kind with this code.
    #[must_use]
    pub fn of_code(code: u8) -> Option<Self> {
        const ALL: [ReservationType; 6] = [
            ReservationType::WriteExclusive,
            ReservationType::ExclusiveAccess,
            ReservationType::WriteExclusiveRegistrants,
            ReservationType::ExclusiveAccessRegistrants,
            ReservationType::WriteExclusiveAll,
            ReservationType::ExclusiveAccessAll,
        ];
        ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// Whether every registered initiator holds it.
    #[must_use]
    pub fn is_of_all(self) -> bool {
        matches!(self, Self::WriteExclusiveAll | Self::ExclusiveAccessAll)
    }

    /// Whether registered initiators may do what the holder may.
    fn is_for_registrants(self) -> bool {
        !matches!(self, Self::WriteExclusive | Self::ExclusiveAccess)
    }

    /// Whether it keeps others from reading, too.
    fn is_exclusive_access(self) -> bool {
        matches!(
            self,
            Self::ExclusiveAccess | Self::ExclusiveAccessRegistrants | Self::ExclusiveAccessAll
        )
    }
}

/// Registrations of a volume at most: sixteen initiators through eight ports each.
pub const REGISTRANTS_MAX: usize = 128;

/// An initiator that has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registrant {
    /// The initiator that registered.
    pub claimant: InitiatorNexus,
    /// What it has to name to change anything.
    pub key: u64,
}

/// A reservation in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveReservation {
    /// What is reserved.
    pub kind: ReservationType,
    /// By whom; for the kinds that all hold, who began it.
    pub holder: InitiatorNexus,
}

/// The SCSI persistent reservation state of one volume (SPC-4, 5.13).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservations {
    /// Counts changes of registrations, for initiators (`PRGENERATION`).
    pub generation: u32,
    /// Counts changes that took a right or a registration away.
    pub fence: u64,
    /// Who has registered, in the order in which they did.
    pub registrants: Vec<Registrant>,
    /// The reservation, if there is one.
    pub held: Option<ActiveReservation>,
    /// The last registration asked that all this outlast a loss of power (`APTPL`). It always does.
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
        self.held.as_ref().is_some_and(|held| match held.kind.is_of_all() {
            true => self.registrant(claimant).is_some(),
            false => held.holder == *claimant,
        })
    }
}
