//! The table of a shard's attached volumes.

use super::{SeatNo, Witness, seat::Seat};
use holdfast_types::{Epoch, IdMap, VolumeId};

/// The maximum number of volumes attached to one shard.
pub const SEATS_MAX: usize = 4096;
/// A disk store tag has 15 bits for the seat number. Zero is reserved for control plane calls, and
/// the 16th bit marks the replica server's tags.
const NUMBER_MAX: u16 = (1 << 15) - 1;

/// The attached volumes, indexed by seat number and by volume identifier.
#[derive(Default)]
pub(super) struct Seats {
    by_no: IdMap<SeatNo, Box<Seat>>,
    by_id: IdMap<VolumeId, SeatNo>,
    last: u16,
}

impl Seats {
    /// Allocates an unused seat number, cycling through the range so that numbers are reused as
    /// late as possible. A late reply to an earlier engine must not reach a newer one.
    pub(super) fn free_no(&mut self) -> Option<SeatNo> {
        if self.by_no.len() >= SEATS_MAX {
            return None;
        }
        loop {
            self.last = self.last % NUMBER_MAX + 1;
            if !self.by_no.contains_key(&SeatNo(self.last)) {
                return Some(SeatNo(self.last));
            }
        }
    }

    pub(super) fn insert(&mut self, seat: Seat) {
        let no = seat.desk.seat();
        self.by_id.insert(seat.desk.volume(), no);
        self.by_no.insert(no, Box::new(seat));
    }

    pub(super) fn remove(&mut self, no: SeatNo) -> Option<Box<Seat>> {
        let seat = self.by_no.remove(&no)?;
        self.by_id.remove(&seat.desk.volume());
        Some(seat)
    }

    pub(super) fn find(&self, volume: VolumeId) -> Option<SeatNo> {
        self.by_id.get(&volume).copied()
    }

    pub(super) fn get(&self, no: SeatNo) -> Option<&Seat> {
        self.by_no.get(&no).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, no: SeatNo) -> Option<&mut Seat> {
        self.by_no.get_mut(&no).map(Box::as_mut)
    }

    pub(super) fn of(&self, volume: VolumeId) -> Option<&Seat> {
        self.find(volume).and_then(|no| self.get(no))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Seat> {
        self.by_no.values().map(Box::as_ref)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Seat> {
        self.by_no.values_mut().map(Box::as_mut)
    }

    /// See [`Seat::fence_off`].
    pub(super) fn fence_off(
        &mut self,
        volume: VolumeId,
        promised: Epoch,
        witness: &mut impl Witness,
    ) {
        if let Some(seat) = self.find(volume).and_then(|no| self.get_mut(no)) {
            seat.fence_off(promised, witness);
        }
    }
}
