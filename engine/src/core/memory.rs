//! The memory that all engines of a node share (ADR 0099).

use super::EngineCore;
use holdfast_replica::MemoryShare;

/// The engines' shares of a node's memory budget. Clones count together, and the default has no limit.
#[derive(Clone, Debug, Default)]
pub struct EngineMemory {
    /// The committed records that wait for lagging replicas.
    pub windows: MemoryShare,
    /// The version caches of encrypted volumes.
    pub version_caches: MemoryShare,
    /// The commits of protected volumes that their shippers have not taken yet.
    pub taps: MemoryShare,
    /// The reads that this node's disks carry out for remote engines.
    pub remote_reads: MemoryShare,
}

impl EngineCore {
    /// Counts this engine against its node's budget. Call it before the first request.
    pub(crate) fn share_memory(&mut self, memory: &EngineMemory) {
        self.log.share_memory(memory.windows.claim());
        self.encryption.share_memory(memory.version_caches.claim());
        self.tap.memory = memory.taps.clone();
    }
}
