//! The design's invariants as checks: one file each. A check takes what the model
//! knows and what the code under test answered. I19, and I16 for the log of a striped
//! volume, are checked in [`crate::scenario::stripes`]. The simulation of whole nodes checks backups.

pub mod i10_bounded;
pub mod i11_moves_keep_copies;
pub mod i12_only_ciphertext;
pub mod i13_last_copy_is_kept;
pub mod i14_snapshots_are_exact;
pub mod i15_space_is_freed_once;
pub mod i1_one_writer;
pub mod i20_nothing_without_a_cause;
pub mod i21_pages_never_tear;
pub mod i2_log_matching;
pub mod i3_commit_is_forever;
pub mod i4_acked_means_committed;
pub mod i5_nothing_acknowledged_is_lost;
pub mod i6_reads_are_linearizable;
pub mod i7_applied_is_committed;
pub mod i8_persist_before_promise;
pub mod i9_no_silent_corruption;
pub mod liveness;

use std::fmt;

/// The invariants that `docs/correctness.md` states.
#[allow(missing_docs, reason = "the manual defines each invariant")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    I1OneWriter,
    I2LogMatching,
    I3CommitIsForever,
    I4AckedMeansCommitted,
    I5NothingAcknowledgedIsLost,
    I6ReadsAreLinearizable,
    I7AppliedIsCommitted,
    I8PersistBeforePromise,
    I9NoSilentCorruption,
    I10Bounded,
    I11MovesKeepCopies,
    I12OnlyCiphertext,
    I13LastCopyIsKept,
    I14SnapshotsAreExact,
    I15SpaceIsFreedOnce,
    I16RestorableTimesAreExact,
    I19StripesAreOneVolume,
    I20NothingWithoutACause,
    I21PagesNeverTear,
    Liveness,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::I1OneWriter => "I1 One writer",
            Self::I2LogMatching => "I2 Log matching",
            Self::I3CommitIsForever => "I3 Commit is forever",
            Self::I4AckedMeansCommitted => "I4 Acked means committed",
            Self::I5NothingAcknowledgedIsLost => "I5 Nothing acknowledged is lost",
            Self::I6ReadsAreLinearizable => "I6 Reads are linearizable",
            Self::I7AppliedIsCommitted => "I7 Applied is committed",
            Self::I8PersistBeforePromise => "I8 Persist before promise",
            Self::I9NoSilentCorruption => "I9 No silent corruption",
            Self::I10Bounded => "I10 Bounded",
            Self::I11MovesKeepCopies => "I11 Moves keep copies",
            Self::I12OnlyCiphertext => "I12 Only ciphertext",
            Self::I13LastCopyIsKept => "I13 Last copy is kept",
            Self::I14SnapshotsAreExact => "I14 Snapshots are exact",
            Self::I15SpaceIsFreedOnce => "I15 Space is freed once",
            Self::I16RestorableTimesAreExact => "I16 Restorable times are exact",
            Self::I19StripesAreOneVolume => "I19 Stripes are one volume",
            Self::I20NothingWithoutACause => "I20 Nothing without a cause",
            Self::I21PagesNeverTear => "I21 Pages never tear",
            Self::Liveness => "Liveness",
        })
    }
}

/// Behaviour that a model or a protocol rules out. The caller knows which invariant it breaks, and
/// turns it into a [`Violation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly(pub String);

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An invariant that did not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant that was violated.
    pub invariant: Invariant,
    /// A description of the observed behaviour.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

/// `Err` with the violation, unless `holds`.
pub fn ensure(
    invariant: Invariant,
    holds: bool,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    match holds {
        true => Ok(()),
        false => Err(Violation { invariant, what: what() }),
    }
}
