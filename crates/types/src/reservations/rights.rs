//! What an initiator may do (SPC-4, table 67; SBC-3, table 13).

use super::{InitiatorNexus, Reservations};

/// What reservations allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRights {
    /// To read, and to learn what matters only to those who may.
    pub read: bool,
    /// To write, and to change how others are served.
    pub write: bool,
}

impl AccessRights {
    /// Both reads and writes are allowed.
    pub const ALL: Self = Self { read: true, write: true };

    /// Whether something that these allow is not allowed by `others`.
    #[must_use]
    pub fn exceed(self, others: Self) -> bool {
        self.read && !others.read || self.write && !others.write
    }
}

impl Reservations {
    /// What this initiator may do at this port.
    #[must_use]
    pub fn rights(&self, claimant: &InitiatorNexus) -> AccessRights {
        let Some(held) = &self.held else { return AccessRights::ALL };
        let is_registered = || self.registrant(claimant).is_some();
        if held.holder == *claimant || held.kind.is_for_registrants() && is_registered() {
            return AccessRights::ALL;
        }
        AccessRights { read: !held.kind.is_exclusive_access(), write: false }
    }
}
