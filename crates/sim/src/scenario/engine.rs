//! The volume of the scenarios that drive an engine core without a shard.

use holdfast_engine::{
    Encryption,
    cipher::Salt,
    core::{Colocated, EngineConfig, MemberSet, ReplicaTarget},
};
use holdfast_io::BufPool;
use holdfast_types::{HistoryId, NodeId, StripeId};

pub(super) const VOLUME: StripeId = StripeId::from_u128(1);
pub(super) const HISTORY: HistoryId = HistoryId::from_u128(2);

/// Returns the settings of an unencrypted volume that keeps all of its replicas.
pub(super) fn config(node: NodeId, blocks: u64, pool: &BufPool) -> EngineConfig {
    let (leaving, colocated) = (MemberSet::EMPTY, Colocated::default());
    EngineConfig {
        stripe: VOLUME,
        history: HISTORY,
        node,
        blocks,
        logical_block_bytes: 4096,
        encryption: Encryption::Plain,
        salt: Salt([0; 12]),
        read_only: false,
        target: ReplicaTarget { replicas: 7, min_replicas: 1, leaving, colocated },
        shrink_after_ms: 1000,
        pool: pool.clone(),
    }
}
