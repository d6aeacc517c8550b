//! The layout of striped volumes, and the ids of their stripes (ADR 0098).
//!
//! Every stripe has the address space of the whole volume, and stores only the units that it owns.
//! Volumes are thin, so the other units take no space, and no address is ever translated.

use crate::{
    DISCARD_SLOTS_MAX, DiskId, DriveId, HistoryId, Lsn, RECORD_BYTES_MAX, ReplicaId, SLOT_BYTES,
    SnapshotId, StripeId, VolumeId,
};
use std::ops::Range;

/// The most stripes of a volume.
pub const STRIPES_MAX: u8 = 32;
/// The stripes take turns in units of this size (5.75 MiB). It is the least common multiple of a
/// log record and of the 46 slots in a leaf of a block map, so neither spans two stripes.
pub const STRIPE_UNIT_BYTES: u64 = 23 * RECORD_BYTES_MAX as u64;
/// The [positions](StripePlace::position) that one record of a striped volume takes. A discard needs one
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
pub struct StripePlace {
    /// The number of this stripe, from 0.
    pub index: u8,
    /// The number of stripes in the volume.
    pub count: u8,
}

impl StripePlace {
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

    /// The bytes that this stripe owns in a volume of `size_bytes`.
    #[must_use]
    pub fn share_of(self, size_bytes: u64) -> u64 {
        let row = STRIPE_UNIT_BYTES * u64::from(self.count);
        let rest = (size_bytes % row).saturating_sub(STRIPE_UNIT_BYTES * u64::from(self.index));
        size_bytes / row * STRIPE_UNIT_BYTES + rest.min(STRIPE_UNIT_BYTES)
    }

    /// What this stripe's `lsn` adds to the volume's *position*. That sum over all stripes orders
    /// the volume's states in a backup target. For an ordinary volume it is the LSN.
    #[must_use]
    pub fn position(self, lsn: Lsn) -> u64 {
        if self.count == 1 { lsn.get() } else { lsn.get().saturating_mul(POSITIONS_PER_RECORD) }
    }

    fn all(self) -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        (0..self.count).map(move |index| Self { index, ..self })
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
            pub fn on(self, stripe: StripePlace) -> Self {
                Self::from_bytes(stripe.mark(self.to_bytes()))
            }
        }
    )+};
}
per_stripe!(StripeId, SnapshotId, ReplicaId, HistoryId);

impl VolumeId {
    /// The id of a new volume with `count` stripes.
    ///
    /// # Panics
    /// Unless the count is from 1 to [`STRIPES_MAX`].
    #[must_use]
    pub fn with_stripes(self, count: u8) -> Self {
        Self::from_bytes(StripePlace { index: 0, count }.mark(self.to_bytes()))
    }

    /// The number of stripes, which never changes.
    #[must_use]
    pub fn stripe_count(self) -> u8 {
        self.first_stripe().place().count
    }

    /// Whether the volume has several stripes.
    #[must_use]
    pub fn is_striped(self) -> bool {
        self.stripe_count() > 1
    }

    /// The stripe whose id has the same bytes.
    #[must_use]
    pub const fn first_stripe(self) -> StripeId {
        StripeId::from_bytes(self.to_bytes())
    }

    /// The ids of all stripes, in order.
    pub fn stripes(self) -> impl DoubleEndedIterator<Item = StripeId> + ExactSizeIterator + Clone {
        let first = self.first_stripe();
        first.place().all().map(move |place| first.on(place))
    }
}

impl StripeId {
    /// The stripe's index, and the number of stripes in its volume.
    #[must_use]
    pub fn place(self) -> StripePlace {
        StripePlace::of_id(self.to_bytes())
    }

    /// The volume that owns the stripe.
    #[must_use]
    pub fn volume(self) -> VolumeId {
        VolumeId::from_bytes(self.to_bytes()).with_stripes(self.place().count)
    }

    /// Whether the index is zero.
    #[must_use]
    pub fn is_first(self) -> bool {
        self.place().index == 0
    }
}

/// Each stripe logs a snapshot under an id of its own, because two stripes can share a disk.
impl SnapshotId {
    /// The place of the stripe that logs this id.
    #[must_use]
    pub fn place(self) -> StripePlace {
        StripePlace::of_id(self.to_bytes())
    }

    /// The id that users and the catalogue know, which is that on the first stripe.
    #[must_use]
    pub fn whole(self) -> Self {
        self.on(StripePlace { index: 0, ..self.place() })
    }

    /// The ids on all stripes of the volume, in order.
    pub fn stripes(self) -> impl DoubleEndedIterator<Item = Self> + ExactSizeIterator + Clone {
        self.place().all().map(move |place| self.on(place))
    }
}

/// The parts of a drive are numbered like the stripes of a volume (ADR 0099).
impl DriveId {
    /// The id of a new drive with `count` parts.
    ///
    /// # Panics
    /// Unless the count is from 1 to [`STRIPES_MAX`].
    #[must_use]
    pub fn divided_into(self, count: u8) -> Self {
        Self::from_bytes(StripePlace { index: 0, count }.mark(self.to_bytes()))
    }

    /// Whether the drive has several parts.
    #[must_use]
    pub fn is_divided(self) -> bool {
        self.parts().len() > 1
    }

    /// The part whose id has the same bytes.
    #[must_use]
    pub const fn first_part(self) -> DiskId {
        DiskId::from_bytes(self.to_bytes())
    }

    /// The ids of all parts, in order.
    pub fn parts(self) -> impl DoubleEndedIterator<Item = DiskId> + ExactSizeIterator + Clone {
        let id = self.to_bytes();
        StripePlace::of_id(id).all().map(move |place| DiskId::from_bytes(place.mark(id)))
    }
}

impl DiskId {
    /// The drive that owns the part.
    #[must_use]
    pub fn drive(self) -> DriveId {
        DriveId::from_bytes(self.to_bytes()).divided_into(StripePlace::of_id(self.to_bytes()).count)
    }

    /// The number of this part, from 0.
    #[must_use]
    pub fn part_index(self) -> usize {
        StripePlace::of_id(self.to_bytes()).index.into()
    }

    /// Whether the index is zero.
    #[must_use]
    pub fn is_first(self) -> bool {
        self.part_index() == 0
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
                for stripe in (0..count).map(|index| StripePlace { index, count }) {
                    for part in stripe.parts(bytes.clone()) {
                        assert_eq!(
                            [part.start, part.end - 1].map(|at| StripePlace::at(at, count)),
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
        assert_eq!(Vec::from_iter(old.stripes()), [old.first_stripe()]);
        let new = old.first_stripe().on(StripePlace { index: 7, count: 16 });
        assert_eq!(new.to_string(), "97881366-d83b-8079-9f09-455029571007");
        assert_eq!(new.volume().stripes().nth(7), Some(new));
        assert_eq!(UNIT, 6_029_312);
    }
}
