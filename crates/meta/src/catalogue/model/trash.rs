//! What the catalogue keeps about a volume in the trash (ADR 0105).

use crate::{Protection, Schedules};
use serde::{Deserialize, Serialize};

/// A volume's stay in the trash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashEntry {
    /// Orders the entries as the log has ordered their deletions. The lowest is the oldest.
    pub number: u64,
    /// How long the volume stays. A cluster recovery removes the term, because the volume may have
    /// been undeleted since, and so does an undelete that takes several steps. Such a volume is
    /// *held*: only an operator can purge it.
    pub term: Option<TrashTerm>,
    /// The schedules that an undelete resumes.
    pub schedules: Schedules,
    /// The continuous protection that an undelete resumes.
    pub protection: Option<Protection>,
}

/// The time for which a deleted volume can be undeleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashTerm {
    /// The Unix time at which the term began.
    pub since_s: u64,
    /// The length of the term.
    pub keep_s: u64,
    /// The part of it that nodes have seen pass on their monotonic clocks.
    pub aged_s: u64,
}

impl TrashTerm {
    /// The longest term, which is also the limit of other retention periods.
    pub const KEEP_S_MAX: u64 = 366 * 86_400;
}
