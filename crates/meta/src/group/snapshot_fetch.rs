//! Repairs a store with a gap between its snapshot and its log, which an earlier release could
//! leave after a power cut. The missing entries are committed, so this node fetches a snapshot from
//! any member that has applied them before it starts Raft.

use super::handle::stopped;
use super::inner::GroupInner;
use super::message::{GroupRequest, GroupResponse};
use super::network::{CallError, NetworkContext};
use super::receive::{ChunkOutcome, RaftSnapshotReceiver};
use crate::raft::{LogId, Snapshot, SnapshotData, Vote, snapshot::RAFT_SNAPSHOT_BYTES_MAX};
use crate::store::{LogStore, StateMachine, as_snapshot};
use holdfast_types::{Backoff, NodeId};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftStateMachine as _};
use std::{collections::BTreeMap, io, time::Duration};
use tokio::time::Instant;

/// Bytes of a snapshot in one answer.
const PART_BYTES: usize = 1 << 20;
/// How long one member may take for a part.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The first delay before repeating the round over all members.
const RETRY_FIRST: Duration = Duration::from_millis(250);
/// The maximum delay, which is short because the node waits for the result.
const RETRY_MAX: Duration = Duration::from_millis(500);
/// How long the fetch is retried. A member may have to build a snapshot first.
const HEAL_MAX: Duration = Duration::from_secs(30);

/// The last index of the gap between the snapshot and the log, if there is one.
pub(super) async fn lacks_up_to(
    log: &mut LogStore,
    machine: &mut StateMachine,
) -> io::Result<Option<u64>> {
    let purged = log.get_log_state().await?.last_purged_log_id;
    let applied = machine.applied_state().await?.0;
    Ok(purged.filter(|_| purged > applied).map(|purged| purged.index))
}

/// Stores a vote for the leader of the fetched snapshot's last entry, as if that leader had sent
/// it. The vote then never trails the log, and this node gives up any earlier leadership.
pub(super) async fn follow_leader_of(at: Option<LogId>, log: &mut LogStore) -> io::Result<()> {
    let Some(LogId { leader_id, .. }) = at else { return Ok(()) };
    let vote = Vote::new_committed(leader_id.term, leader_id.node_id);
    match log.read_vote().await? {
        Some(held) if held >= vote => Ok(()),
        _ => log.save_vote(&vote).await,
    }
}

impl GroupInner {
    /// Returns a chunk of this node's snapshot if that covers `index`, and otherwise triggers a new
    /// snapshot.
    pub(crate) async fn part(&self, index: u64, id: &str, offset: u64) -> GroupResponse {
        let held = match self.raft.get_snapshot().await {
            Ok(held) => held,
            Err(error) => return stopped(error),
        };
        let reaches = |at: &Option<LogId>| at.is_some_and(|at| at.index >= index);
        let Some(held) = held.filter(|held| reaches(&held.meta.last_log_id)) else {
            return match self.raft.trigger().snapshot().await {
                Ok(()) => GroupResponse::Unsure("the snapshot is still being built".to_owned()),
                Err(error) => stopped(error),
            };
        };
        let SnapshotData { id: held_id, bytes } = held.snapshot;
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        if offset >= bytes.len() || (offset > 0 && held_id != id) {
            return GroupResponse::Misplaced;
        }
        let end = bytes.len().min(offset + PART_BYTES);
        let (data, done) = (bytes[offset..end].to_vec(), end == bytes.len());
        GroupResponse::Part { id: held_id, data, done }
    }
}

impl NetworkContext {
    /// Fetches a snapshot that covers `index` from a member. Returns its id, bytes and last entry.
    ///
    /// # Errors
    /// No member provided one in time.
    pub(crate) async fn fetch_snapshot(
        &self,
        members: &BTreeMap<NodeId, String>,
        index: u64,
    ) -> Result<(String, Vec<u8>, Option<LogId>), CallError> {
        let known = members.iter().filter(|(id, _)| **id != self.config.node);
        let known = known.map(|(id, at)| (Some(*id), at.clone()));
        let named = self.config.seeds.iter().map(|at| (None, at.clone()));
        let mut whom: Vec<(Option<NodeId>, String)> = known.chain(named).collect();
        whom.retain(|(_, at)| *at != self.config.advertise);
        let until = Instant::now() + HEAL_MAX;
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            let mut causes = Vec::new();
            for (to, at) in &whom {
                match self.fetch_from(*to, at, index).await {
                    Ok(Snapshot { meta, snapshot }) => {
                        return Ok((snapshot.id, snapshot.bytes, meta.last_log_id));
                    }
                    Err(cause) => causes.push(cause.to_string()),
                }
            }
            if Instant::now() > until || whom.is_empty() {
                return Err(CallError(causes.join("; "), None));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    pub(super) async fn fetch_from(
        &self,
        to: Option<NodeId>,
        at: &str,
        index: u64,
    ) -> Result<Snapshot, CallError> {
        let failed = |cause: &str| CallError(format!("{at}: {cause}"), None);
        let (mut receiving, mut id, mut offset) =
            (RaftSnapshotReceiver::default(), String::new(), 0);
        while offset <= RAFT_SNAPSHOT_BYTES_MAX as u64 {
            let request = GroupRequest::Fetch { index, id: id.clone(), offset };
            let answer = self.ask(to, at, request, FETCH_TIMEOUT).await?;
            let GroupResponse::Part { id: named, data, done } = answer else {
                return Err(failed(&format!("{answer:?}")));
            };
            match receiving.receive_chunk(&named, offset, &data, done).await {
                ChunkOutcome::Kept if !data.is_empty() => {}
                ChunkOutcome::Complete(bytes, Some(last), membership) if last.index >= index => {
                    return Ok(as_snapshot(named, bytes, (Some(last), membership)));
                }
                ChunkOutcome::Bad(cause) => return Err(failed(&cause)),
                _ => return Err(failed("its snapshot is unusable")),
            }
            (id, offset) = (named, offset + data.len() as u64);
        }
        Err(failed("its snapshot transfer did not complete"))
    }
}
