//! Collects what the engines know about their logs, for the catalogue (ADR 0102).

use super::{Shard, attached::VolumeRuntime};
use crate::core::StopReason;
use holdfast_types::{Epoch, ProgressReport, ReplicaId, StripeId};
use std::collections::BTreeMap;

/// The latest findings of each volume's engines.
#[derive(Debug, Default)]
pub struct EngineFindings {
    /// How far the logs have come.
    pub progress: BTreeMap<StripeId, ProgressReport>,
    /// The epoch of an engine that has stopped because a replica has another history, and that replica.
    pub diverged: BTreeMap<StripeId, (Epoch, ReplicaId)>,
}

impl Shard {
    /// Returns the findings of all running engines, and of those that were removed since the last call.
    #[must_use]
    pub fn take_findings(&self) -> EngineFindings {
        for attached in self.inner.attached.borrow().values() {
            self.keep_findings(attached);
        }
        self.inner.findings.take()
    }

    pub(super) fn keep_findings(&self, attached: &VolumeRuntime) {
        let (core, mut findings) = (self.inner.core.borrow(), self.inner.findings.borrow_mut());
        let no = attached.attached_volume();
        findings.progress.extend(core.progress(no).map(|report| (report.stripe, report)));
        if let Some(StopReason::Diverged { member, .. }) = attached.stop_reason()
            && let Some(spec) = core.member(no, member)
        {
            findings.diverged.insert(attached.id(), (attached.epoch, spec.replica));
        }
    }
}
