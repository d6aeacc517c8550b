//! Receives a snapshot in chunks. It is validated before Raft sees it, because a peer's input must
//! not be able to stop this node.

use crate::raft::snapshot::{self, RAFT_SNAPSHOT_BYTES_MAX};
use crate::raft::{LogId, StoredMembership};

/// The chunks that have arrived of the current snapshot.
#[derive(Debug, Default)]
pub(crate) struct RaftSnapshotReceiver {
    id: String,
    bytes: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ChunkOutcome {
    /// The chunk was buffered, and more will follow.
    Kept,
    /// The chunk does not continue the buffered data.
    Misplaced,
    /// The snapshot is complete and valid. The fields are its bytes, last entry and membership.
    Complete(Vec<u8>, Option<LogId>, StoredMembership),
    /// The data is not a valid snapshot.
    Bad(String),
}

impl RaftSnapshotReceiver {
    pub(crate) async fn receive_chunk(
        &mut self,
        id: &str,
        offset: u64,
        data: &[u8],
        done: bool,
    ) -> ChunkOutcome {
        if offset == 0 {
            id.clone_into(&mut self.id);
            self.bytes.clear();
        }
        if self.id != id || self.bytes.len() as u64 != offset {
            return ChunkOutcome::Misplaced;
        }
        if self.bytes.len() + data.len() > RAFT_SNAPSHOT_BYTES_MAX {
            *self = Self::default();
            return ChunkOutcome::Bad(format!(
                "a snapshot must not exceed {RAFT_SNAPSHOT_BYTES_MAX} bytes"
            ));
        }
        self.bytes.extend_from_slice(data);
        if !done {
            return ChunkOutcome::Kept;
        }
        let bytes = std::mem::take(self).bytes;
        // Decoding a large snapshot takes seconds, for which the control plane must not stall.
        let checked = tokio::task::spawn_blocking(move || match snapshot::decode(&bytes) {
            Ok(state) => ChunkOutcome::Complete(bytes, state.last, state.membership),
            Err(error) => ChunkOutcome::Bad(error.to_string()),
        });
        checked.await.unwrap_or_else(|error| ChunkOutcome::Bad(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::ReplicatedState;

    #[tokio::test]
    async fn snapshot_chunks_must_arrive_in_order() {
        let bytes = snapshot::encode(&ReplicatedState::default());
        let whole = || ChunkOutcome::Complete(bytes.clone(), None, StoredMembership::default());
        let mut receiving = RaftSnapshotReceiver::default();
        assert_eq!(receiving.receive_chunk("a", 0, &bytes[..9], false).await, ChunkOutcome::Kept);
        assert_eq!(
            receiving.receive_chunk("b", 9, &bytes[9..], true).await,
            ChunkOutcome::Misplaced
        );
        assert_eq!(
            receiving.receive_chunk("a", 8, &bytes[8..], true).await,
            ChunkOutcome::Misplaced
        );
        assert_eq!(receiving.receive_chunk("a", 9, &bytes[9..], true).await, whole());
        assert_eq!(
            receiving.receive_chunk("a", 9, &bytes[9..], true).await,
            ChunkOutcome::Misplaced,
            "the last chunk must not be accepted twice"
        );
        assert_eq!(receiving.receive_chunk("b", 0, &bytes[..9], false).await, ChunkOutcome::Kept);
        assert_eq!(
            receiving.receive_chunk("c", 0, &bytes, true).await,
            whole(),
            "a chunk at offset 0 starts a new snapshot"
        );
        let mut bad = bytes.clone();
        *bad.last_mut().unwrap() ^= 1;
        assert!(matches!(receiving.receive_chunk("d", 0, &bad, true).await, ChunkOutcome::Bad(_)));
    }
}
