//! Changes that initiators make to the reservation table (SPC-4, 5.13.7 to 5.13.11, and 6.16).

use super::{
    ActiveReservation, InitiatorNexus, REGISTRANTS_MAX, Registrant, ReservationType, Reservations,
};
use serde::{Deserialize, Serialize};

/// A service action of PERSISTENT RESERVE OUT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationChange {
    /// Registers a key, replaces it, or unregisters if the new key is zero.
    Register {
        /// The currently registered key, or zero if there is none. `None` skips this check.
        key: Option<u64>,
        /// The new key, or zero to unregister.
        new: u64,
        /// The target ports to register on, in addition to the one that received the command.
        ports: Vec<u16>,
        /// Whether the registration must persist through power loss (`APTPL`).
        persists: bool,
    },
    /// Reserves the volume.
    Reserve {
        /// The registered key.
        key: u64,
        /// The type of the new reservation.
        kind: ReservationType,
    },
    /// Releases a reservation.
    Release {
        /// The registered key.
        key: u64,
        /// The reservation type, which must match the current reservation.
        kind: ReservationType,
    },
    /// Removes all registrations and the reservation.
    Clear {
        /// The registered key.
        key: u64,
    },
    /// Removes the registrations with the victim's key, and takes over the reservation if that key
    /// holds it.
    Preempt {
        /// The registered key.
        key: u64,
        /// The key whose registrations are removed. Under an all-registrants reservation, zero
        /// selects every registration except the caller's.
        victim: u64,
        /// The type of the new reservation, if the current one is taken over.
        kind: ReservationType,
    },
}

/// The reason why a reservation change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ReservationError {
    /// The key is not the one that is registered, or the volume is reserved.
    #[error("the key is not registered, or another initiator has reserved the volume")]
    Conflict,
    /// The release names a different type than the current reservation has.
    #[error("the volume has a reservation of a different type")]
    OtherKind,
    /// The key to preempt is zero, which is valid only under an all-registrants reservation.
    #[error("zero is not a valid reservation key")]
    NoVictim,
    /// The table has reached its limit on registrations.
    #[error("the limit of {REGISTRANTS_MAX} registered initiators has been reached")]
    Full,
}

impl Reservations {
    /// Applies a change that the nexus `by` has requested.
    ///
    /// # Errors
    /// Returns the reason for rejecting the change, and leaves the table unchanged.
    pub fn apply(
        &mut self,
        by: &InitiatorNexus,
        change: &ReservationChange,
    ) -> Result<(), ReservationError> {
        let before = self.clone();
        match change {
            ReservationChange::Register { key, new, ports, persists } => {
                self.register(by, *key, *new, ports)?;
                if *new != 0 {
                    self.persists = *persists;
                }
            }
            ReservationChange::Reserve { key, kind } => self.reserve(by, *key, *kind)?,
            ReservationChange::Release { key, kind } => self.release(by, *key, *kind)?,
            ReservationChange::Clear { key } => {
                self.check_key(by, *key)?;
                self.registrants.clear();
                self.held = None;
                self.bump_generation();
            }
            ReservationChange::Preempt { key, victim, kind } => {
                self.preempt(by, *key, *victim, *kind)?
            }
        }
        if self.narrows(&before, by) {
            self.fence += 1;
        }
        Ok(())
    }

    /// Returns whether any initiator has fewer rights than in `before`, or whether a nexus other
    /// than `by` has lost its registration.
    fn narrows(&self, before: &Self, by: &InitiatorNexus) -> bool {
        let unregistered = InitiatorNexus { initiator: String::new(), isid: [0; 6], port: 0 };
        let lost =
            |old: &Registrant| old.claimant != *by && self.registrant(&old.claimant).is_none();
        let less = |who: &InitiatorNexus| before.rights(who).exceed(self.rights(who));
        less(&unregistered) || before.registrants.iter().any(|old| lost(old) || less(&old.claimant))
    }

    fn bump_generation(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    fn check_key(&self, by: &InitiatorNexus, key: u64) -> Result<(), ReservationError> {
        match self.registrant(by) {
            Some(registrant) if registrant.key == key => Ok(()),
            _ => Err(ReservationError::Conflict),
        }
    }

    fn register(
        &mut self,
        by: &InitiatorNexus,
        key: Option<u64>,
        new: u64,
        ports: &[u16],
    ) -> Result<(), ReservationError> {
        let registered = self.registrant(by).map_or(0, |registrant| registrant.key);
        if key.is_some_and(|key| key != registered) {
            return Err(ReservationError::Conflict);
        }
        if registered == 0 && new == 0 {
            return Ok(());
        }
        let others = ports.iter().filter(|port| **port != by.port);
        let at = |port: u16| InitiatorNexus { port, ..by.clone() };
        let all: Vec<InitiatorNexus> =
            [by.clone()].into_iter().chain(others.map(|port| at(*port))).collect();
        let more = all.iter().filter(|claimant| self.registrant(claimant).is_none()).count();
        if new != 0 && self.registrants.len() + more > REGISTRANTS_MAX {
            return Err(ReservationError::Full);
        }
        for claimant in all {
            let known = self.registrants.iter().position(|known| known.claimant == claimant);
            match (known, new) {
                (None, 0) => {}
                (None, key) => self.registrants.push(Registrant { claimant, key }),
                (Some(at), 0) => self.remove(at),
                (Some(at), key) => self.registrants[at].key = key,
            }
        }
        self.bump_generation();
        Ok(())
    }

    /// Removes a registration, and releases the reservation if that was its last holder (SPC-4,
    /// 5.13.11.3).
    fn remove(&mut self, at: usize) {
        let Registrant { claimant, .. } = self.registrants.remove(at);
        let Some(held) = &mut self.held else { return };
        if held.holder != claimant {
            return;
        }
        match self.registrants.first().filter(|_| held.kind.is_all_registrants()) {
            Some(next) => held.holder = next.claimant.clone(),
            None => self.held = None,
        }
    }

    fn reserve(
        &mut self,
        by: &InitiatorNexus,
        key: u64,
        kind: ReservationType,
    ) -> Result<(), ReservationError> {
        self.check_key(by, key)?;
        match &self.held {
            None => self.held = Some(ActiveReservation { kind, holder: by.clone() }),
            Some(held) if held.kind == kind && self.holds(by) => {}
            Some(_) => return Err(ReservationError::Conflict),
        }
        Ok(())
    }

    fn release(
        &mut self,
        by: &InitiatorNexus,
        key: u64,
        kind: ReservationType,
    ) -> Result<(), ReservationError> {
        self.check_key(by, key)?;
        if !self.holds(by) {
            return Ok(());
        }
        if self.held.as_ref().is_some_and(|held| held.kind != kind) {
            return Err(ReservationError::OtherKind);
        }
        self.held = None;
        Ok(())
    }

    /// Implements PREEMPT (SPC-4, 5.13.11.2 and table 66).
    fn preempt(
        &mut self,
        by: &InitiatorNexus,
        key: u64,
        victim: u64,
        kind: ReservationType,
    ) -> Result<(), ReservationError> {
        self.check_key(by, key)?;
        let is_all_registrants =
            self.held.as_ref().is_some_and(|held| held.kind.is_all_registrants());
        if victim == 0 && !is_all_registrants {
            return Err(ReservationError::NoVictim);
        }
        let is_victim = |registrant: &Registrant| victim == 0 || registrant.key == victim;
        if !self.registrants.iter().any(is_victim) {
            return Err(ReservationError::Conflict);
        }
        let takes_over = match &self.held {
            None => false,
            Some(held) if held.kind.is_all_registrants() => victim == 0,
            Some(held) => self.registrant(&held.holder).is_some_and(is_victim),
        };
        if takes_over {
            self.registrants.retain(|known| known.claimant == *by || !is_victim(known));
            self.held = Some(ActiveReservation { kind, holder: by.clone() });
        } else {
            while let Some(at) = self.registrants.iter().position(is_victim) {
                self.remove(at);
            }
        }
        self.bump_generation();
        Ok(())
    }
}
