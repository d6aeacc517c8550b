//! Inflow markers. A marker is a snapshot that exists on the replicas but not in the catalogue. A
//! restore or standby may write to the replicas only while they hold its marker (ADR 0065).

use crate::{Inflow, InflowStage};
use holdfast_types::codec;
use serde::{Deserialize, Serialize};

/// The first byte of a marker's label. The versions of other snapshots' labels stay below it.
const LABEL_VERSION: u8 = 0x81;
/// The memory that decoding a label may take.
const LABEL_DECODE_BYTES_MAX: usize = 8 << 10;

/// Determines how a missing marker on the replicas of a restore or standby is interpreted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum InflowGuard {
    /// The engine has not created the first marker yet.
    #[default]
    Unmarked,
    /// A marker was created, so a missing marker means that the inflow has ended.
    Marked,
    /// A cluster recovery has brought back an unmarked inflow, which may have ended since. Nothing
    /// is copied until the operator decides.
    Doubtful,
    /// The operator wants the standby promoted with the data that it has, without its target.
    Released,
    /// Like `Marked`, for a restore that has ended on the stripes without a marker. No recovery marks
    /// those again, because clients may have discarded their blocks. It needs feature level 8.
    Resumed,
}

impl Inflow {
    /// The label of this inflow's marker.
    #[must_use]
    pub fn to_marker(&self) -> Vec<u8> {
        let mut bytes = vec![LABEL_VERSION];
        codec::encode_into(self, &mut bytes);
        bytes
    }

    /// Decodes a snapshot's label, if that snapshot is a marker.
    #[must_use]
    pub fn from_marker(label: &[u8]) -> Option<Self> {
        codec::decode::<_, LABEL_DECODE_BYTES_MAX>(label.strip_prefix(&[LABEL_VERSION])?).ok()
    }

    /// Whether the two inflows differ only in their progress. A volume is restored at most once.
    #[must_use]
    pub fn has_same_source(&self, other: &Self) -> bool {
        let is_restore = |it: &Self| matches!(it.stage, InflowStage::Restore { .. });
        (&self.target, self.repository, is_restore(self))
            == (&other.target, other.repository, is_restore(other))
    }
}
