//! The backups that were last cancelled through this node. Unlike a deleted backup, a cancelled one
//! leaves no name in its target, by which a repeated request could be recognised (ADR 0103).

use holdfast_meta::TargetName;
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc};

/// A retry follows its request closely, so few other cancellations come between them.
const KEPT_MAX: usize = 64;

/// Each backup's target, and its `VOLUME@NAME` as the request gave it.
#[derive(Clone, Default)]
pub(super) struct Cancellations(Arc<Mutex<VecDeque<(TargetName, String)>>>);

impl Cancellations {
    pub(super) fn note(&self, target: &TargetName, backup: &str) {
        let mut all = self.0.lock();
        all.push_front((target.clone(), backup.to_owned()));
        all.truncate(KEPT_MAX);
    }

    pub(super) fn includes(&self, target: &TargetName, backup: &str) -> bool {
        self.0.lock().iter().any(|it| it.0 == *target && it.1 == backup)
    }
}
