//! The parts outside the data path that a process can wait for (ADR 0108).

use serde::{Deserialize, Serialize};

/// A kind of dependency. Nodes exchange it by position, so new kinds go last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Dependency {
    /// The program or file behind standard error.
    LogReader,
    /// The system's resolver.
    NameServer,
    /// The file that holds the Raft log.
    MetadataStore,
    /// The file system of the data directory.
    DataDirectory,
    /// The server that wraps volume keys.
    KeyServer,
    /// A file that a setting names.
    File,
    /// A disk that is being formatted, or whose log is being replaced.
    DiskSetup,
}

/// A wait that has taken longer than a healthy dependency needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverdueWait {
    /// What the process waits for.
    pub dependency: Dependency,
    /// The name or path that the wait concerns.
    pub subject: String,
    /// The duration so far, or in total if the wait has ended.
    pub waited_ms: u64,
}
