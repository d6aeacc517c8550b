//! Typed reasons that travel between nodes (ADR 0127).

use holdfast_types::waits::{Dependency, OverdueWait};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a node waits or cannot work. Decisions read the kind. The text can only be displayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason<Kind> {
    pub kind: Kind,
    text: String,
}

impl<Kind> Reason<Kind> {
    pub fn new(kind: Kind, text: impl fmt::Display) -> Self {
        Self { kind, text: text.to_string() }
    }
}

impl<Kind> fmt::Display for Reason<Kind> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Why an attached volume is not served. The text continues a sentence about the volume.
pub type Obstacle = Reason<ObstacleKind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObstacleKind {
    /// The node cannot unwrap the volume's key.
    Key,
    /// The catalogue lacks the key of the encrypted replicas.
    KeyLost,
    /// The metadata group has not granted an epoch.
    Epoch,
    /// The replicas have different histories.
    Diverged,
    /// Too few replicas are available, or renew their leases.
    Quorum,
    /// The engine is starting, recovering or connecting.
    Starting,
    /// The engine has failed to start.
    Engine,
    /// Only another release knows the kind.
    #[serde(other)]
    Unknown,
}

/// Why a node cannot do its work. A fault of any kind makes the node unfit.
pub type Fault = Reason<FaultKind>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultKind {
    /// The data directory is full, or a restart would not find it.
    DataDirectory,
    /// The metadata store is full or has failed.
    StoreFailed,
    /// The metadata store completes no operation.
    StoreHung,
    /// Only another release knows the kind.
    #[serde(other)]
    Unknown,
}

impl Fault {
    /// The fault that a node's overdue waits amount to, if any.
    pub fn of_waits(overdue: &[OverdueWait]) -> Option<Self> {
        let hangs = overdue.iter().any(|it| it.dependency == Dependency::MetadataStore);
        hangs.then(|| Self::new(FaultKind::StoreHung, "its metadata store hangs"))
    }

    /// Orders a node's faults. A present outage outweighs a risk, and a failure explains a hang.
    pub(super) fn weight(&self) -> (bool, bool) {
        (self.stops_catalogue(), self.kind == FaultKind::StoreFailed)
    }

    /// Whether the node would not even learn of work that the catalogue gives it.
    pub fn stops_catalogue(&self) -> bool {
        matches!(self.kind, FaultKind::StoreFailed | FaultKind::StoreHung)
    }
}
