//! The state of catch-up and comparison work. The public calls are in `calls`.

use crate::disk_store::{
    rebuild::copy::Copies, rebuild::fill::Fills, rebuild::jump::Jumps, rebuild::pass::Passes,
    rebuild::waiters::ApplyWaiters, state::replica::ReplicaNo,
};

/// All catch-up and comparison work in progress on one disk.
#[derive(Debug)]
pub(crate) struct PeerTasks {
    /// Reads for other replicas and for comparisons.
    pub(crate) copies: Copies,
    /// Writes of slots that were fetched from another replica.
    pub(crate) fills: Fills,
    pub(crate) jumps: Jumps,
    pub(crate) passes: Passes,
    pub(crate) awaited: ApplyWaiters,
}

impl PeerTasks {
    pub(crate) fn new(slots_bytes_max: usize) -> Self {
        Self {
            copies: Copies::new(slots_bytes_max),
            fills: Fills::default(),
            jumps: Jumps::default(),
            passes: Passes::default(),
            awaited: ApplyWaiters::default(),
        }
    }

    /// Whether a replica must reject records, because its log is about to jump or applying them
    /// would race with a patch.
    pub(crate) fn excludes_records(&self, replica_no: ReplicaNo) -> bool {
        self.jumps.is_jumping(replica_no) || self.fills.is_patching(replica_no)
    }

    /// Whether a local replica is storing fetched slots.
    pub(crate) fn is_fetching(&self) -> bool {
        !self.fills.is_empty() || !self.jumps.is_empty() || !self.passes.is_empty()
    }

    /// Whether a local replica is serving a catch-up or a digest.
    pub(crate) fn is_serving_peers(&self) -> bool {
        !self.copies.is_empty() || self.awaited.has_sources()
    }
}
