//! Which initiators may use a volume: persistent reservations, and how far its engine enforces them.
//!
//! Who is kept out must not write late. So a change that takes something away is in force only when the
//! engine, through which every write passes, has said that nothing of what is not allowed any more can still come
//! through. A later engine begins with what the catalogue has when it is granted its epoch, and says so again.

use super::Catalogue;
use crate::{CommandOutcome, Rejected};
use holdfast_types::{
    Epoch, VolumeId,
    reservations::{InitiatorNexus, ReservationChange, Reservations},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::LazyLock};

/// Longest name of an initiator (RFC 7143, 4.2.7.1).
const INITIATOR_BYTES_MAX: usize = 223;
/// What a volume has that nobody ever reserved.
static NOTHING: LazyLock<Reservations> = LazyLock::new(Reservations::default);

/// The persistent reservations of each volume, and how far its engine has enforced them. This is an
/// optional trailing section of the stored catalogue, omitted when empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReservationTables {
    volumes: BTreeMap<VolumeId, VolumeReservations>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeReservations {
    table: Reservations,
    /// By the engine with which epoch, and up to which fence.
    enforced: Option<(Epoch, u64)>,
}

impl ReservationTables {
    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    pub(super) fn forget_volume(&mut self, volume: VolumeId) {
        self.volumes.remove(&volume);
    }
}

impl Catalogue {
    /// The persistent reservations of a volume.
    #[must_use]
    pub fn reservations(&self, volume: VolumeId) -> &Reservations {
        self.reservation_tables.volumes.get(&volume).map_or(&NOTHING, |claim| &claim.table)
    }

    /// Whether nobody can do any more what reservations of the volume took away up to `fence`: its engine says
    /// so, or there is none.
    #[must_use]
    pub fn enforces(&self, volume: VolumeId, fence: u64) -> bool {
        let Some(held) = self.volume(volume) else { return true };
        let enforced =
            self.reservation_tables.volumes.get(&volume).and_then(|claim| claim.enforced);
        fence == 0
            || held.attached.is_none()
            || enforced.is_some_and(|(epoch, up_to)| epoch == held.epoch && up_to >= fence)
    }

    pub(super) fn change_reservations(
        &mut self,
        volume: VolumeId,
        by: &InitiatorNexus,
        change: &ReservationChange,
    ) -> Result<CommandOutcome, Rejected> {
        if by.initiator.len() > INITIATOR_BYTES_MAX {
            let cause = format!("an initiator name must not exceed {INITIATOR_BYTES_MAX} bytes");
            return Err(Rejected::Text(cause));
        }
        self.active(volume)?;
        let mut table = self.reservations(volume).clone();
        table.apply(by, change).map_err(Rejected::Reservation)?;
        let fence = table.fence;
        if table != *self.reservations(volume) {
            self.reservation_tables.volumes.entry(volume).or_default().table = table;
        }
        Ok(CommandOutcome::Reserved { fence })
    }

    pub(super) fn enforce(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        fence: u64,
    ) -> Result<CommandOutcome, Rejected> {
        let held = self.active(volume)?.epoch;
        if held != epoch {
            return Err(Rejected::EpochMoved { held, expected: epoch });
        }
        if let Some(claim) = self.reservation_tables.volumes.get_mut(&volume) {
            let before =
                claim.enforced.filter(|(by, _)| *by == epoch).map_or(0, |(_, up_to)| up_to);
            // Nobody enforces what was not decided.
            claim.enforced = Some((epoch, fence.min(claim.table.fence).max(before)));
        }
        Ok(CommandOutcome::Reserved { fence })
    }
}
