//! Why volumes that are attached to this node are not being served.

use holdfast_cluster::peer::Obstacle;
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// Written by the attachment controller and read by admission and reports. Cloned handles share the
/// same state.
#[derive(Clone, Default)]
pub struct AttachFailures {
    /// The last error of each volume that is attached here but not served.
    waiting: Arc<Mutex<BTreeMap<VolumeId, Obstacle>>>,
}

impl AttachFailures {
    /// The volumes whose last attach attempt failed.
    pub fn waiting(&self) -> Vec<VolumeId> {
        self.waiting.lock().keys().copied().collect()
    }

    /// The error of the volume's last attach attempt.
    pub fn failure_reason(&self, volume: VolumeId) -> Option<Obstacle> {
        self.waiting.lock().get(&volume).cloned()
    }

    /// Sets or clears a volume's error, and returns whether it changed.
    pub(crate) fn set_waiting(&self, volume: VolumeId, reason: Option<Obstacle>) -> bool {
        match reason {
            Some(reason) => self.waiting.lock().insert(volume, reason.clone()) != Some(reason),
            None => self.waiting.lock().remove(&volume).is_some(),
        }
    }
}
