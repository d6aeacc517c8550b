//! Why volumes that are attached to this node are not being served.

use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Written by the attachment controller and read by admission and reports. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct AttachFailures {
    /// The last error of each volume that is attached here but not served.
    waiting: Arc<Mutex<BTreeMap<VolumeId, String>>>,
}

impl AttachFailures {
    fn reasons(&self) -> MutexGuard<'_, BTreeMap<VolumeId, String>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The volumes whose last attach attempt failed.
    pub(crate) fn waiting(&self) -> Vec<VolumeId> {
        self.reasons().keys().copied().collect()
    }

    /// The error of the volume's last attach attempt.
    pub(crate) fn failure_reason(&self, volume: VolumeId) -> Option<String> {
        self.reasons().get(&volume).cloned()
    }

    /// Sets or clears a volume's error, and returns whether it changed.
    pub(crate) fn set_waiting(&self, volume: VolumeId, reason: Option<String>) -> bool {
        match reason {
            Some(reason) => self.reasons().insert(volume, reason.clone()) != Some(reason),
            None => self.reasons().remove(&volume).is_some(),
        }
    }
}
