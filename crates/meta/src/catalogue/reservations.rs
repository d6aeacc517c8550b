//! Persistent reservations, and how far a volume's engine has enforced them.
//!
//! An initiator that loses access must not have a write take effect afterwards. A change that
//! revokes access therefore completes only when the engine, which sees every write, confirms that
//! no such write can still arrive. A new engine starts from the reservations in the catalogue at
//! its epoch grant, and confirms them again.

use super::Catalogue;
use crate::{CommandOutcome, CommandResult, Rejected};
use holdfast_types::{
    Epoch, VolumeId,
    reservations::{InitiatorNexus, ReservationChange, ReservationError, Reservations},
};
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// Longest name of an initiator (RFC 7143, 4.2.7.1).
const INITIATOR_BYTES_MAX: usize = 223;
/// The reservations of a volume that has never had any.
static NOTHING: LazyLock<Reservations> = LazyLock::new(Reservations::default);

/// The persistent reservations of a volume, and how far its engine has enforced them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeReservations {
    table: Reservations,
    /// The epoch of the engine that reported last, and the fence that it has reached.
    enforced: Option<(Epoch, u64)>,
}

impl Catalogue {
    /// The persistent reservations of a volume.
    #[must_use]
    pub fn reservations(&self, volume: VolumeId) -> &Reservations {
        let held = self.volume(volume).and_then(|volume| volume.reservations.as_ref());
        held.map_or(&NOTHING, |held| &held.table)
    }

    /// Whether all revocations up to `fence` are enforced: the current engine has confirmed them,
    /// or the volume is detached.
    #[must_use]
    pub fn enforces(&self, volume: VolumeId, fence: u64) -> bool {
        let Some(held) = self.volume(volume) else { return true };
        let enforced = held.reservations.as_ref().and_then(|it| it.enforced);
        fence == 0
            || held.attached.is_none()
            || enforced.is_some_and(|(epoch, up_to)| epoch == held.epoch && up_to >= fence)
    }

    pub(super) fn change_reservations(
        &mut self,
        volume: VolumeId,
        by: &InitiatorNexus,
        change: &ReservationChange,
        expected: Option<&Reservations>,
    ) -> CommandResult {
        if by.initiator.len() > INITIATOR_BYTES_MAX {
            let cause = format!("an initiator name must not exceed {INITIATOR_BYTES_MAX} bytes");
            return Err(Rejected::Text(cause));
        }
        let mut held = self.active(volume)?;
        let mut table = self.reservations(volume).clone();
        if expected.is_some_and(|expected| *expected != table) {
            return Err(Rejected::Reservation(ReservationError::Conflict));
        }
        table.apply(by, change).map_err(Rejected::Reservation)?;
        let fence = table.fence;
        if table != *self.reservations(volume) {
            held.reservations.get_or_insert_default().table = table;
            self.volumes.put(held);
        }
        Ok(CommandOutcome::Reserved { fence })
    }

    pub(super) fn enforce(&mut self, volume: VolumeId, epoch: Epoch, fence: u64) -> CommandResult {
        let mut held = self.reported_by(volume, epoch)?;
        if let Some(VolumeReservations { table, enforced }) = &mut held.reservations {
            let before = enforced.filter(|(by, _)| *by == epoch).map_or(0, |(_, up_to)| up_to);
            // An engine cannot have enforced a fence that the catalogue has not reached.
            *enforced = Some((epoch, fence.min(table.fence).max(before)));
        }
        self.volumes.put(held);
        Ok(CommandOutcome::Reserved { fence })
    }
}
