//! Preconditions of a change to a volume.

use crate::operation::query;
use serde::{Deserialize, Serialize};

/// Preconditions in the query of an operation that changes a volume. They keep a delayed or
/// repeated request from undoing another caller's change. Requests are idempotent: a change that has
/// already been made succeeds again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct Expect {
    /// The volume must have this id, which rules out a later volume of the same name.
    pub if_id: Option<String>,
    /// The volume must not be attached to any node.
    pub if_free: bool,
    /// The volume must have been attached to this node, by name or id. Its engine may have moved
    /// since.
    pub if_node: Option<String>,
    /// The volume's `attachment` number must have this value.
    pub if_attachment: Option<u64>,
    /// The volume's most recently granted epoch must have this value.
    pub if_epoch: Option<u64>,
}

impl Expect {
    /// Whether no precondition is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The precondition of a purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default)]
pub struct PurgeVolume {
    /// The volume's `stay` must have this value, which rules out a later deletion of the same volume.
    pub if_stay: Option<u32>,
}

query!(PurgeVolume, "give if_stay= or nothing");

impl super::VolumeStatus {
    /// The number that [`Expect::if_attachment`] names, or `None` if the volume is detached.
    #[must_use]
    pub fn current_attachment(&self) -> Option<u64> {
        self.attached.as_ref().map(|_| self.attachment)
    }
}
