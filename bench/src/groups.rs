//! Divides the servers into groups that fit on the disk together.

use crate::subject::SubjectKind;

/// Left free for everything else on the disk.
const RESERVE_BYTES: u64 = 1 << 30;

/// Servers that are measured together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group's heading in the report.
    pub title: String,
    /// The servers, in the order of the table's columns.
    pub kinds: Vec<SubjectKind>,
    /// Whether they take turns in every round.
    pub interleaved: bool,
}

/// Divides `kinds` into groups that fit in `free_bytes`, given a working set of `area_bytes` and
/// Holdfast logs of `log_bytes` each.
///
/// The first group has all servers that fit together. Each remaining server, including one that
/// must run alone, gets a group in which Holdfast and the baseline run again. Its ratios therefore
/// compare measurements from the same period.
///
/// # Errors
/// A server does not fit even alone.
pub fn divide(
    kinds: &[SubjectKind],
    area_bytes: u64,
    log_bytes: u64,
    free_bytes: u64,
) -> Result<Vec<Group>, String> {
    let usable_bytes = free_bytes.saturating_sub(RESERVE_BYTES);
    let need = |kinds: &[SubjectKind]| -> u64 {
        // Servers that share a directory share their files, which count once.
        let first = |at: usize| !kinds[..at].iter().any(|kind| kind.dir() == kinds[at].dir());
        let all = (0..kinds.len()).filter(|at| first(*at));
        all.map(|at| kinds[at].required_space_bytes(area_bytes, log_bytes)).sum()
    };
    for kind in kinds {
        let needed = need(&[*kind]);
        if needed > usable_bytes {
            let mib = |bytes: u64| bytes >> 20;
            return Err(format!(
                "{} needs {} MiB of disk, and {} are free: choose a smaller --area, another --dir, or other --peers",
                kind.id(),
                mib(needed + RESERVE_BYTES),
                mib(free_bytes),
            ));
        }
    }
    let mut together = Vec::new();
    let mut rest = Vec::new();
    for kind in by_importance(kinds) {
        together.push(kind);
        if kind.is_apart() || need(&together) > usable_bytes {
            together.pop();
            rest.push(kind);
        }
    }
    let mut groups = Vec::new();
    if !together.is_empty() {
        together.sort_unstable();
        groups.push(Group { title: "side by side".to_owned(), kinds: together, interleaved: true });
    }
    for kind in rest {
        let companions = [SubjectKind::HoldfastX3, SubjectKind::QemuNbd];
        let companions = companions.into_iter().filter(|other| kinds.contains(other));
        let mut with: Vec<SubjectKind> = companions.filter(|other| *other != kind).collect();
        with.push(kind);
        with.sort_unstable();
        let interleaved = !kind.is_apart() && need(&with) <= usable_bytes;
        groups.push(Group { title: kind.column().title, kinds: with, interleaved });
    }
    Ok(groups)
}

/// Returns one group whose servers run one after another.
#[must_use]
pub fn alone(kinds: &[SubjectKind]) -> Vec<Group> {
    if kinds.is_empty() {
        return Vec::new();
    }
    let title = "one after another".to_owned();
    vec![Group { title, kinds: kinds.to_vec(), interleaved: false }]
}

/// Returns the largest multiple of `step_bytes`, up to `area_bytes`, for which each of `kinds`
/// alone fits in `free_bytes`. Returns `None` if not even one step fits.
#[must_use]
pub fn fitting_area(
    kinds: &[SubjectKind],
    area_bytes: u64,
    step_bytes: u64,
    log_bytes: u64,
    free_bytes: u64,
) -> Option<u64> {
    let usable_bytes = free_bytes.saturating_sub(RESERVE_BYTES);
    let fits = |area: &u64| {
        kinds.iter().all(|kind| kind.required_space_bytes(*area, log_bytes) <= usable_bytes)
    };
    (1..=area_bytes / step_bytes).rev().map(|steps| steps * step_bytes).find(fits)
}

/// Sorts the reference systems first, and removes duplicates.
fn by_importance(kinds: &[SubjectKind]) -> Vec<SubjectKind> {
    let rank = |kind: &SubjectKind| match kind {
        SubjectKind::HoldfastX3 => 0,
        SubjectKind::QemuNbd => 1,
        SubjectKind::Raw => 2,
        _ => 3,
    };
    let mut kinds = kinds.to_vec();
    kinds.sort_unstable();
    kinds.dedup();
    kinds.sort_by_key(rank);
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subject::HOLDFAST_LOG_BYTES;

    const GIB: u64 = 1 << 30;
    const AREA: u64 = 4 * GIB;
    const ALL: [SubjectKind; 4] =
        [SubjectKind::Quorum, SubjectKind::Raw, SubjectKind::QemuNbd, SubjectKind::HoldfastX3];

    #[test]
    fn all_servers_share_a_group_if_they_fit() {
        let groups = divide(&ALL, AREA, HOLDFAST_LOG_BYTES, 100 * GIB).unwrap();
        assert_eq!(groups.len(), 1);
        let order =
            [SubjectKind::HoldfastX3, SubjectKind::Raw, SubjectKind::QemuNbd, SubjectKind::Quorum];
        assert_eq!(groups[0].kinds, order);
        assert!(groups[0].interleaved);
    }

    #[test]
    fn a_server_that_does_not_fit_gets_a_group_with_the_references() {
        let groups = divide(&ALL, AREA, HOLDFAST_LOG_BYTES, 33 * GIB).unwrap();
        assert_eq!(groups.len(), 2);
        assert_eq!(
            groups[0].kinds,
            [SubjectKind::HoldfastX3, SubjectKind::Raw, SubjectKind::QemuNbd]
        );
        assert_eq!(
            groups[1].kinds,
            [SubjectKind::HoldfastX3, SubjectKind::QemuNbd, SubjectKind::Quorum]
        );
        assert!(!groups[1].interleaved);
    }

    #[test]
    fn takes_the_largest_area_that_fits() {
        let fitting =
            |free_bytes| fitting_area(&ALL, 10 * GIB, GIB, HOLDFAST_LOG_BYTES, free_bytes);
        assert_eq!(fitting(100 * GIB), Some(10 * GIB));
        let less = fitting(29 * GIB).unwrap();
        assert!(
            fitting_area(&ALL, 10 * GIB, GIB, GIB, 29 * GIB) > Some(less),
            "with a smaller log"
        );
        assert!(
            less < 10 * GIB && divide(&ALL, less, HOLDFAST_LOG_BYTES, 29 * GIB).is_ok(),
            "{less}"
        );
        assert!(divide(&ALL, less + GIB, HOLDFAST_LOG_BYTES, 29 * GIB).is_err());
        assert_eq!(fitting(GIB), None);
    }

    #[test]
    fn the_error_names_a_server_that_does_not_fit_alone() {
        let message = divide(&ALL, AREA, HOLDFAST_LOG_BYTES, 10 * GIB).unwrap_err();
        assert!(message.contains("quorum needs") && message.contains("--area"), "{message}");
    }
}
