//! The replicated state machine: the catalogue, and the cached results that deduplicate retried
//! proposals.

use super::{Entry, LogId, Proposal, RequestId, StoredMembership};
use crate::{Catalogue, CommandResult};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use std::{collections::VecDeque, sync::Arc};

/// The number of entries for which a result stays cached. A proposal is applied only if its index
/// is at most this far above its `since`. All earlier copies lie in that range, so if one was
/// applied, its result is still cached. The value bounds the cache, and far exceeds what a cluster
/// commits in the seconds for which a proposer retries.
pub(crate) const ANSWERS_SPAN: u64 = 1024;

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ApplyResult {
    /// The entry held no command.
    Nothing,
    /// The command's result, which is the cached one for a retry.
    Done(CommandResult),
    /// The proposal is too old to be deduplicated, so this copy was not applied.
    Expired,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachedResponse {
    index: u64,
    request: RequestId,
    result: CommandResult,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicatedState {
    /// The last applied entry.
    pub(crate) last: Option<LogId>,
    /// The last applied membership.
    pub(crate) membership: StoredMembership,
    pub(crate) catalogue: Arc<Catalogue>,
    /// Answers of the last [`ANSWERS_SPAN`] entries, oldest first.
    pub(crate) answers: VecDeque<CachedResponse>,
}

impl ReplicatedState {
    /// Applies the next log entry.
    pub(crate) fn apply(&mut self, entry: Entry) -> ApplyResult {
        self.last = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => ApplyResult::Nothing,
            EntryPayload::Normal(proposal) => self.apply_proposal(entry.log_id.index, proposal),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                ApplyResult::Nothing
            }
        }
    }

    fn apply_proposal(&mut self, index: u64, proposal: Proposal) -> ApplyResult {
        // Cached results may come from a peer's snapshot, so their indexes can have any value.
        let too_old = |first: &CachedResponse| index.saturating_sub(first.index) > ANSWERS_SPAN;
        while self.answers.front().is_some_and(too_old) {
            self.answers.pop_front();
        }
        if let Some(first) = self.answers.iter().find(|a| a.request == proposal.request) {
            return ApplyResult::Done(first.result.clone());
        }
        if index > proposal.since.saturating_add(ANSWERS_SPAN) {
            return ApplyResult::Expired;
        }
        let result = Arc::make_mut(&mut self.catalogue).apply(&proposal.command);
        let answered = CachedResponse { index, request: proposal.request, result: result.clone() };
        self.answers.push_back(answered);
        ApplyResult::Done(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{LeaderId, RaftId, snapshot};
    use crate::{Command, CommandOutcome, Rejected};
    use holdfast_types::ClusterId;

    fn entry(index: u64, request: u128, since: u64, cluster: u128) -> Entry {
        let command = Command::InitCluster { cluster: ClusterId::from_u128(cluster) };
        let proposal = Proposal { request: RequestId(request), since, command };
        let leader_id = LeaderId { term: 1, node_id: RaftId::from(1) };
        Entry { log_id: LogId { leader_id, index }, payload: EntryPayload::Normal(proposal) }
    }

    fn done(cluster: u128) -> ApplyResult {
        ApplyResult::Done(Ok(CommandOutcome::Cluster(ClusterId::from_u128(cluster))))
    }

    #[test]
    fn a_retry_gets_the_cached_result_even_after_a_snapshot() {
        let mut state = ReplicatedState::default();
        let rejected = ApplyResult::Done(Err(Rejected::Cluster(ClusterId::from_u128(7))));
        assert_eq!(state.apply(entry(1, 1, 0, 7)), done(7));
        assert_eq!(state.apply(entry(2, 2, 0, 8)), rejected);
        let mut state = snapshot::decode(&snapshot::encode(&state)).unwrap();
        assert_eq!(state.apply(entry(3, 1, 0, 7)), done(7));
        // A known request id gets its cached result, and the same command under a new id is
        // applied.
        assert_eq!(state.apply(entry(4, 2, 0, 7)), rejected, "a retry must get the cached result");
        assert_eq!(state.apply(entry(5, 3, 0, 7)), done(7));
    }

    /// A corrupt peer could send an index that no log reaches.
    #[test]
    fn a_cached_result_with_the_maximum_index_is_harmless() {
        let answered = CachedResponse {
            index: u64::MAX,
            request: RequestId(9),
            result: Ok(CommandOutcome::Cluster(ClusterId::from_u128(1))),
        };
        let state =
            ReplicatedState { answers: VecDeque::from([answered]), ..ReplicatedState::default() };
        let mut state = snapshot::decode(&snapshot::encode(&state)).unwrap();
        assert_eq!(state.apply(entry(1, 1, 0, 7)), done(7));
        assert_eq!(state.answers.len(), 2);
    }

    #[test]
    fn a_proposal_older_than_the_result_cache_expires() {
        let mut state = ReplicatedState::default();
        assert_eq!(state.apply(entry(10, 1, 9, 7)), done(7));
        assert_eq!(
            state.apply(entry(9 + ANSWERS_SPAN, 1, 9, 7)),
            done(7),
            "the result is still cached"
        );
        assert_eq!(state.apply(entry(10 + ANSWERS_SPAN, 2, 9 + ANSWERS_SPAN, 7)), done(7));
        assert_eq!(state.apply(entry(11 + ANSWERS_SPAN, 1, 9, 7)), ApplyResult::Expired);
        assert_eq!(state.answers.len(), 1, "old results must be evicted: {:?}", state.answers);
    }
}
