//! Counts the control plane's work in volumes, which shows whether it grows with the cluster.

use std::sync::atomic::{AtomicU64, Ordering};

/// A reason to examine a volume.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// The reconciler examined a volume that had changed or was unfinished.
    Reconcile,
    /// The attachment controller examined a volume that had changed, or woke the volume's task.
    Attach,
    /// The repair controller examined a volume that had changed or was unsettled.
    Repair,
    /// A controller examined a volume in a full pass.
    Resync,
    /// A report that this node requested listed a replica or an engine.
    Report,
}

/// The number of volumes examined since the node started, for each kind of [`Work`].
#[derive(Debug, Default)]
pub struct WorkCounters([AtomicU64; NAMES.len()]);

/// The metric's label values, in the order of [`Work`].
const NAMES: [&str; 5] = ["reconcile", "attach", "repair", "resync", "report"];

impl WorkCounters {
    pub fn add(&self, work: Work, volumes: usize) {
        self.0[work as usize].fetch_add(volumes as u64, Ordering::Relaxed);
    }

    pub fn totals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}
