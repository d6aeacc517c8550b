//! Classifies disk utilisation against the fill limits.

use super::{DiskUtilization, ObservedState, RepairPolicy};
use crate::{Catalogue, Command, FillLimits, Fullness};
use holdfast_types::DiskId;

/// The hysteresis. A disk must fall this far below a limit to count as below it, which prevents
/// flapping.
const SLACK_PERCENT: u8 = 3;

/// A disk's own fill limits, or else the configured ones.
pub(super) fn limits(catalogue: &Catalogue, rules: RepairPolicy, disk: DiskId) -> FillLimits {
    catalogue.fill_limits(disk.drive()).unwrap_or(rules.fill_limits)
}

/// The utilisation in percent below which a disk is clear of `limit`. 100 stands for no limit.
pub(super) fn clear_of(limit: u8) -> u8 {
    if limit == 100 { limit } else { limit.saturating_sub(SLACK_PERCENT) }
}

/// The bytes that a disk must free before it can get a new replica with `bytes` of data.
#[must_use]
pub fn shortfall_bytes(space: DiskUtilization, limits: FillLimits, bytes: u64) -> u64 {
    let below = clear_of(limits.nearly_full);
    let allowed = space.used_bytes.saturating_add(space.free_bytes) / 100 * u64::from(below);
    let beyond = space.used_bytes.saturating_add(bytes).saturating_add(1).saturating_sub(allowed);
    beyond.max(super::SPARE_BYTES.saturating_sub(space.free_bytes))
}

/// Classifies a disk's utilisation, with hysteresis relative to its previous class `before`.
pub(super) fn fullness(space: DiskUtilization, limits: FillLimits, before: Fullness) -> Fullness {
    let above = |slack: u8| {
        let reaches = |limit: u8| limit < 100 && space.reaches(limit.saturating_sub(slack));
        match () {
            () if reaches(limits.full) => Fullness::Full,
            () if reaches(limits.nearly_full) => Fullness::Nearly,
            () => Fullness::Normal,
        }
    };
    before.clamp(above(0), above(SLACK_PERCENT))
}

/// The commands that record each change of a disk's fullness.
pub(super) fn fullness_updates<'a>(
    catalogue: &'a Catalogue,
    observed: &'a ObservedState,
    rules: RepairPolicy,
) -> impl Iterator<Item = Command> + 'a {
    observed.spaces.iter().filter_map(move |(disk, space)| {
        catalogue.part(*disk)?;
        let before = catalogue.fullness(*disk);
        let now = fullness(*space, limits(catalogue, rules, *disk), before);
        (now != before).then_some(Command::NoteFullness { disk: *disk, fullness: now })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fullness_does_not_flap_at_a_limit() {
        let limits = FillLimits { nearly_full: 80, full: 90 };
        let space = |used_bytes| DiskUtilization { used_bytes, free_bytes: 100 - used_bytes };
        let mut held = Fullness::Normal;
        let mut seen = Vec::new();
        for used in [79, 80, 79, 78, 80, 77, 76, 89, 90, 88, 87, 86, 90, 70, 95, 10] {
            held = fullness(space(used), limits, held);
            seen.push(held);
        }
        use Fullness::{Full, Nearly, Normal};
        let expected = [
            Normal, Nearly, Nearly, Nearly, Nearly, Nearly, Normal, Nearly, Full, Full, Full,
            Nearly, Full, Normal, Full, Normal,
        ];
        assert_eq!(seen, expected);
        let never = FillLimits { nearly_full: 100, full: 100 };
        assert_eq!(fullness(space(100), never, Full), Normal);
    }

    #[test]
    fn a_disk_of_no_size_is_full() {
        assert_eq!(DiskUtilization::default().percent(), 100);
        let space = DiskUtilization { used_bytes: 1 << 60, free_bytes: 3 << 60 };
        assert_eq!((space.percent(), space.with(u64::MAX).percent()), (25, 100));
        assert_eq!(space.without(u64::MAX), DiskUtilization { used_bytes: 0, free_bytes: 4 << 60 });
    }
}
