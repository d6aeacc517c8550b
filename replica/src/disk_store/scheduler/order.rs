//! The order in which paced records enter the log. Volumes take turns in proportion to their weights.
//!
//! A share limits only the requests that a volume's quorum has not acknowledged. A replica outside the
//! quorum can thus collect a long backlog, which must not delay the other volumes of its drive.

use holdfast_types::{IdMap, VolumeId};
use std::collections::VecDeque;

/// The fixed-point scale of a charge that is divided by a weight.
const WEIGHT_SCALE: u64 = 1 << 16;

/// Sorts records by how much their volumes have before them, which keeps each volume's order.
/// `describe` returns a record's volume and charge.
pub(super) fn interleave<T>(
    records: &mut VecDeque<T>,
    describe: impl Fn(&T) -> (VolumeId, u64),
    weight_of: impl Fn(VolumeId) -> u32,
) {
    let mut volumes = IdMap::<VolumeId, (u64, u64)>::default();
    let with_turn = |record: T| {
        let (volume, charge) = describe(&record);
        let (before, weight) =
            volumes.entry(volume).or_insert_with(|| (0, weight_of(volume).max(1).into()));
        let turn = *before * WEIGHT_SCALE / *weight;
        *before += charge;
        (turn, record)
    };
    let mut turns: Vec<(u64, T)> = records.drain(..).map(with_turn).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    records.extend(turns.into_iter().map(|(_, record)| record));
}
