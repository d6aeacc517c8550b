//! The memory that all engines of a node share (ADR 0099).

use super::EngineCore;
use holdfast_replica::MemoryShare;

/// The engines' shares of a node's memory budget. Clones count together, and the default has no limit.
#[derive(Clone, Debug, Default)]
pub struct EngineMemory {
    /// The committed records that wait for lagging replicas.
    pub windows: MemoryShare,
    /// The records that wait for a quorum.
    pub uncommitted: MemoryShare,
    /// The version caches of encrypted volumes.
    pub version_caches: MemoryShare,
    /// The commits of protected volumes that their shippers have not taken yet.
    pub taps: MemoryShare,
    /// The replies of this node's disks to remote engines and catch-ups, until they are sent.
    pub replies: MemoryShare,
}

impl EngineCore {
    /// Counts this engine against its node's budget. Call it before the first request.
    pub(crate) fn share_memory(&mut self, memory: &EngineMemory) {
        self.log.share_memory(memory.windows.claim(), memory.uncommitted.claim());
        self.encryption.share_memory(memory.version_caches.claim());
        self.tap.memory = memory.taps.clone();
    }
}
