//! The design's invariants as checks: one file each. A check takes what the model
//! knows and what the code under test answered. I16 to I18 are checked where the bucket is
//! read, in the `audit` module of [`crate::scenario::backup`].

pub mod i10_bounded;
pub mod i11_moves_keep_copies;
pub mod i12_only_ciphertext;
pub mod i13_last_copy_is_kept;
pub mod i14_snapshots_are_exact;
pub mod i15_space_is_freed_once;
pub mod i1_one_writer;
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

/// The numbered invariants of the design, and liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// One engine commits at a time.
    I1OneWriter,
    /// Logs that share a record share everything before it.
    I2LogMatching,
    /// A committed record is in every later log.
    I3CommitIsForever,
    /// What is acknowledged is durable on a commit quorum.
    I4AckedMeansCommitted,
    /// Nothing acknowledged is lost by power loss.
    I5NothingAcknowledgedIsLost,
    /// Reads return the requested version, and never an uncommitted one.
    I6ReadsAreLinearizable,
    /// Only committed records are applied, and replay is idempotent.
    I7AppliedIsCommitted,
    /// State is persisted before it is promised.
    I8PersistBeforePromise,
    /// Damaged data is answered with an error, never served.
    I9NoSilentCorruption,
    /// Every queue is bounded, and a full queue eventually drains.
    I10Bounded,
    /// A replica that is being moved votes until its replacements do.
    I11MovesKeepCopies,
    /// Replicas of an encrypted volume get ciphertext only, each block under a nonce of its own.
    I12OnlyCiphertext,
    /// The last intact copy of committed data is never deleted.
    I13LastCopyIsKept,
    /// A snapshot equals the committed state at its LSN on every replica.
    I14SnapshotsAreExact,
    /// Every slot and page is freed exactly once, when no map names it.
    I15SpaceIsFreedOnce,
    /// Every listed time restores to a state that the volume had at that time.
    I16RestorableTimesAreExact,
    /// A published backup names only objects that exist, and equals its snapshot.
    I17BackupsAreComplete,
    /// A restored volume and a promoted standby equal the state that they were made from.
    I18CopiesAreExact,
    /// After faults end, every volume is served and becomes healthy.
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
            Self::I17BackupsAreComplete => "I17 Backups are complete",
            Self::I18CopiesAreExact => "I18 Copies are exact",
            Self::Liveness => "Liveness",
        })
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
