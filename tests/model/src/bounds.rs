//! The limits of an exploration: which events can occur, and how often.

use crate::mutant::Mutant;

/// The bounds of one exploration. There are always three replicas and two nodes that run engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The size of the initial replica set. The other replicas are learners.
    pub members: u8,
    /// The number of members that must hold a write before it is acknowledged.
    pub minimum: u8,
    /// The number of engines. Each has its own epoch and supersedes the previous one.
    pub engines: u8,
    /// The maximum number of writes across all engines.
    pub writes: u8,
    /// The maximum number of replica restarts.
    pub crashes: u8,
    /// The maximum number of proposed replica set changes.
    pub changes: u8,
    /// The maximum number of restarts that find a damaged log.
    pub damages: u8,
    /// Whether one replica may be restored from an image, and engines record their progress.
    pub rolls_back: bool,
    /// The duration of a lease. Zero leaves leases and reads out of the model.
    pub lease_ticks: u8,
    /// Whether lease grants can be delayed in the network, instead of arriving immediately.
    pub grants_travel: bool,
    /// Whether records and promises need a separate flush step to become durable.
    pub flushes: bool,
    /// Replicas apply what they know to be committed.
    pub applies: bool,
    /// Whether an engine that has not written yet may collect promises and choose the best log
    /// again.
    pub chooses_again: bool,
    /// Whether the first two replicas run on the two nodes that run engines.
    pub colocated: bool,
    /// Whether a change keeps only one member, as full disks can require, instead of removing one.
    pub collapses: bool,
    /// The protocol rule to break on purpose, if any.
    pub mutant: Option<Mutant>,
}

impl Bounds {
    /// Returns these bounds with `mutant` enabled.
    #[must_use]
    pub fn with(self, mutant: Mutant) -> Self {
        Self { mutant: Some(mutant), ..self }
    }

    /// Whether `mutant` is the rule that is broken.
    #[must_use]
    pub fn breaks(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Whether leases and reads are modelled.
    #[must_use]
    pub fn leases(&self) -> bool {
        self.lease_ticks > 0
    }
}
