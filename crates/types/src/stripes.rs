//! The layout of striped volumes, and the ids of their stripes (ADR 0098).
//!
//! Every stripe has the address space of the whole volume, and stores only the units that it owns.
//! Volumes are thin, so the other units take no space, and no address is ever translated.

use crate::{
    DISCARD_SLOTS_MAX, DiskId, HistoryId, Lsn, RECORD_BYTES_MAX, ReplicaId, SLOT_BYTES, SnapshotId,
    VolumeId,
};
use std::ops::Range;

/// The most stripes of a volume.
pub const STRIPES_MAX: u8 = 32;
/// The stripes take turns in units of this size (5.75 MiB). It is the least common multiple of a
/// log record and of the 46 slots in a leaf of a block map, so neither spans two stripes.
pub const STRIPE_UNIT_BYTES: u64 = 23 * RECORD_BYTES_MAX as u64;
/// The [positions](Stripe::position) that one record of a striped volume takes. A discard needs one
/// for each unit that it covers.
const POSITIONS_PER_RECORD: u64 = 128;
const _: () = assert!(
    DISCARD_SLOTS_MAX * (SLOT_BYTES as u64) / STRIPE_UNIT_BYTES / 2 + 2 <= POSITIONS_PER_RECORD
);

/// The id of a stripe is a UUID of version 8 (RFC 9562, section 5.8), which no release has generated
/// for anything else. Its last three bytes are this tag, the count and the index.
const ID_TAG: u8 = 0x57;
const ID_VERSION: u8 = 8;

/// One stripe's place in its volume. An ordinary volume is stripe 0 of 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stripe {
    /// The number of this stripe, from 0.
    pub index: u8,
    /// The number of stripes in the volume.
    pub count: u8,
}

impl Stripe {
    /// The stripe that owns the byte at `offset`.
    #[must_use]
    pub fn at(offset: u64, count: u8) -> Self {
        Self { index: (offset / STRIPE_UNIT_BYTES % u64::from(count)) as u8, count }
    }

    /// The parts of `bytes` that this stripe owns, in order.
    pub fn parts(self, bytes: Range<u64>) -> impl DoubleEndedIterator<Item = Range<u64>> {
        let unit = if self.count == 1 { u64::MAX } else { STRIPE_UNIT_BYTES };
        let (index, count) = (u64::from(self.index), u64::from(self.count));
        let owned_below = |units: u64| units.saturating_sub(index).div_ceil(count);
        let rows = owned_below(bytes.start / unit)..owned_below(bytes.end.div_ceil(unit));
        rows.map(move |row| {
            let start = (row * count + index) * unit;
            start.max(bytes.start)..start.saturating_add(unit).min(bytes.end)
        })
    }

    /// What this stripe's `lsn` adds to the volume's *position*. That sum over all stripes orders
    /// the volume's states in a backup target. For an ordinary volume it is the LSN.
    #[must_use]
    pub fn position(self, lsn: Lsn) -> u64 {
        if self.count == 1 { lsn.get() } else { lsn.get().saturating_mul(POSITIONS_PER_RECORD) }
    }

    fn of_id(id: [u8; 16]) -> Self {
        let [.., tag, count, index] = id;
        let is_striped =
            id[6] >> 4 == ID_VERSION && tag == ID_TAG && count <= STRIPES_MAX && index < count;
        if is_striped { Self { index, count } } else { Self { index: 0, count: 1 } }
    }

    fn mark(self, mut id: [u8; 16]) -> [u8; 16] {
        assert!(self.index < self.count && self.count <= STRIPES_MAX, "{self:?} is out of range");
        if self.count > 1 {
            id[6] = ID_VERSION << 4 | id[6] & 0x0f;
            id[13..].copy_from_slice(&[ID_TAG, self.count, self.index]);
        }
        id
    }
}

macro_rules! per_stripe {
    ($($name:ident),+) => {$(
        impl $name {
            /// The id of the same thing on `stripe`. Stripe 0 of 1 leaves the id as it is.
            ///
            /// # Panics
            /// If the index or the count is out of range.
            #[must_use]
            pub fn on(self, stripe: Stripe) -> Self {
                Self::from_bytes(stripe.mark(self.to_bytes()))
            }
        }
    )+};
}
per_stripe!(VolumeId, SnapshotId, ReplicaId, HistoryId);

macro_rules! striped {
    ($($name:ident),+) => {$(
        impl $name {
            /// The stripe that this id names.
            #[must_use]
            pub fn stripe(self) -> Stripe {
                Stripe::of_id(self.to_bytes())
            }

            /// Whether the volume has several stripes.
            #[must_use]
            pub fn is_striped(self) -> bool {
                self.stripe().count > 1
            }

            /// The id on the first stripe, which also names the whole. Users see no other.
            #[must_use]
            pub fn whole(self) -> Self {
                self.on(Stripe { index: 0, ..self.stripe() })
            }

            /// Whether this is the id of the [whole](Self::whole).
            #[must_use]
            pub fn is_whole(self) -> bool {
                self.stripe().index == 0
            }

            /// The ids on all stripes of the volume, in order.
            pub fn stripes(self) -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
                let count = self.stripe().count;
                (0..count).map(move |index| self.on(Stripe { index, count }))
            }
        }
    )+};
}
striped!(VolumeId, SnapshotId);

/// The parts of a drive are numbered like the stripes of a volume (ADR 0099). An undivided disk is part 0 of 1.
impl DiskId {
    /// The id of a new drive with `count` parts.
    ///
    /// # Panics
    /// Unless the count is from 1 to [`STRIPES_MAX`].
    #[must_use]
    pub fn divided_into(self, count: u8) -> Self {
        Self::from_bytes(Stripe { index: 0, count }.mark(self.to_bytes()))
    }

    /// The id of the first part, which also names the drive. Users see no other.
    #[must_use]
    pub fn drive(self) -> Self {
        self.divided_into(Stripe::of_id(self.to_bytes()).count)
    }

    /// Whether this is the id of the [drive](Self::drive).
    #[must_use]
    pub fn is_drive(self) -> bool {
        self.part_index() == 0
    }

    /// Whether the drive has several parts.
    #[must_use]
    pub fn is_divided(self) -> bool {
        self.parts().len() > 1
    }

    /// The number of this part, from 0.
    #[must_use]
    pub fn part_index(self) -> usize {
        Stripe::of_id(self.to_bytes()).index.into()
    }

    /// The ids of all parts of the drive, in order.
    pub fn parts(self) -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        let count = Stripe::of_id(self.to_bytes()).count;
        (0..count).map(move |index| Self::from_bytes(Stripe { index, count }.mark(self.to_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = STRIPE_UNIT_BYTES;

    #[test]
    fn the_parts_of_all_stripes_tile_a_range() {
        let edges = [0, 512, UNIT - 512, UNIT, 2 * UNIT + 512, 3 * UNIT, 40 * UNIT + 1];
        let ranges = edges.iter().flat_map(|start| edges.map(|end| *start..end));
        for bytes in ranges.filter(|it| !it.is_empty()) {
            for count in [1, 2, 3, STRIPES_MAX] {
                let mut parts = Vec::new();
                for stripe in (0..count).map(|index| Stripe { index, count }) {
                    for part in stripe.parts(bytes.clone()) {
                        assert_eq!(
                            [part.start, part.end - 1].map(|at| Stripe::at(at, count)),
                            [stripe; 2]
                        );
                        parts.push(part);
                    }
                }
                parts.sort_by_key(|part| part.start);
                let end =
                    parts.iter().try_fold(bytes.start, |at, it| (it.start == at).then_some(it.end));
                assert_eq!(end, Some(bytes.end), "{bytes:?} on {count}");
            }
        }
    }

    #[test]
    fn an_id_names_its_stripe_and_no_released_id_is_striped() {
        let old: VolumeId = "97881366-d83b-4079-9f09-455029570402".parse().unwrap();
        assert_eq!(Vec::from_iter(old.stripes()), [old]);
        let new = old.on(Stripe { index: 7, count: 16 });
        assert_eq!(new.to_string(), "97881366-d83b-8079-9f09-455029571007");
        assert_eq!(new.whole().stripes().nth(7), Some(new));
        assert_eq!(UNIT, 6_029_312);
    }
}
