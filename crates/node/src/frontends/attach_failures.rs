//! Why volumes that are attached to this node are not being served.

use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Written by the attachment controller and read by admission and reports. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct AttachFailures {
    /// Why a volume that is attached here is not served, for those that are not.
    waiting: Arc<Mutex<BTreeMap<VolumeId, String>>>,
}

impl AttachFailures {
    fn reasons(&self) -> MutexGuard<'_, BTreeMap<VolumeId, String>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Volumes attached here that an attempt has failed to serve.
    pub(crate) fn waiting(&self) -> Vec<VolumeId> {
        self.reasons().keys().copied().collect()
    }

    /// What the attempt to serve this one failed with.
    pub(crate) fn failure_reason(&self, volume: VolumeId) -> Option<String> {
        self.reasons().get(&volume).cloned()
    }

    /// Whether that is news.
    pub(crate) fn set_waiting(&self, volume: VolumeId, reason: Option<String>) -> bool {
        match reason {
            Some(reason) => self.reasons().insert(volume, reason.clone()) != Some(reason),
            None => self.reasons().remove(&volume).is_some(),
        }
    }
}
