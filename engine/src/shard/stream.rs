//! Tracks the requests outstanding on a stream to a remote member, and validates its replies.

use super::MemberSpec;
use crate::core::{EngineEvent, MemberId, OpTag};
use holdfast_io::{DiskError, DiskErrorKind};
use holdfast_replica::ReadError;
use holdfast_types::{BLOCK_BYTES, BlockRange, IdMap, StripeId};
use holdfast_wire::{Credits, FromReplica, ReadFailure, StreamTag};

/// The timeout for a reply to a fence, after which the stream is reconnected even if the node is
/// otherwise responsive. It is twice the stall limit of a stream, because a promise needs a write
/// to a disk that may be slow.
const FENCE_ANSWER_MAX_MS: u64 = 10_000;

/// A member's reply that violates the protocol.
#[derive(Debug, thiserror::Error)]
pub enum InvalidReply {
    /// A promise or an acknowledgement names another volume.
    #[error("the replica replied for a different volume")]
    OtherVolume,
    /// The data of a read has the wrong length.
    #[error("the replica returned {0} bytes for {1} blocks")]
    ReadLength(usize, u64),
    /// The extents of a block status are empty or exceed the request.
    #[error("the replica returned {0} blocks, expected {1}")]
    StatusLength(u64, u64),
    /// No request with this tag is outstanding.
    #[error("the reply does not match any request")]
    UnknownTag,
}

/// The state of an open stream to a remote member.
pub(super) struct MemberStream {
    opened_ms: u64,
    /// The outstanding reads and queries by tag, each with its block count.
    outstanding: IdMap<u64, u64>,
    /// The time at which the oldest unanswered fence was sent.
    fenced_ms: Option<u64>,
}

impl MemberStream {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { opened_ms: now_ms, outstanding: IdMap::default(), fenced_ms: None }
    }

    pub(super) fn opened_ms(&self) -> u64 {
        self.opened_ms
    }

    /// Records that a fence is being sent.
    pub(super) fn track_fence(&mut self, now_ms: u64) {
        self.fenced_ms.get_or_insert(now_ms);
    }

    /// Records that a read or query for `range` is being sent.
    pub(super) fn track_request(&mut self, tag: OpTag, range: BlockRange) -> StreamTag {
        self.outstanding.insert(tag.0, range.count);
        StreamTag(tag.0)
    }

    /// Returns a reason to close the stream if a fence has timed out. Time before `from_ms` does not
    /// count.
    pub(super) fn fence_timeout(&self, from_ms: u64, now_ms: u64) -> Option<String> {
        let since_ms = self.fenced_ms?.max(from_ms);
        let late = now_ms.saturating_sub(since_ms) > FENCE_ANSWER_MAX_MS;
        late.then(|| {
            format!("the replica did not answer a fence request within {FENCE_ANSWER_MAX_MS} ms")
        })
    }

    /// Validates a reply and converts it to an engine event. On error, the caller must close the
    /// stream.
    pub(super) fn take(
        &mut self,
        stripe: StripeId,
        (member, spec): (MemberId, &MemberSpec),
        message: FromReplica,
    ) -> Result<EngineEvent, InvalidReply> {
        Ok(match message {
            FromReplica::Promised(result) => {
                self.fenced_ms = None;
                if result.as_ref().is_ok_and(|promise| promise.stripe != stripe) {
                    return Err(InvalidReply::OtherVolume);
                }
                EngineEvent::Promised { member, result }
            }
            FromReplica::Truncated(result) => EngineEvent::Truncated { member, result },
            FromReplica::Ack(ack) if ack.stripe != stripe => return Err(InvalidReply::OtherVolume),
            FromReplica::Ack(ack) => EngineEvent::Ack { member, ack },
            FromReplica::Refused(session, refusal) => {
                EngineEvent::Refused { member, session, refusal }
            }
            FromReplica::ReadDone { tag, result } => {
                let blocks = self.answered(tag)?;
                if let Ok(segments) = &result
                    && !OpTag(tag.0).is_poll()
                {
                    let bytes: usize = segments.iter().map(|segment| segment.len()).sum();
                    if bytes as u64 != blocks * BLOCK_BYTES as u64 {
                        return Err(InvalidReply::ReadLength(bytes, blocks));
                    }
                }
                let result = result.map_err(|failure| read_error(spec, failure));
                EngineEvent::ReadDone { member, tag: OpTag(tag.0), result }
            }
            FromReplica::StatusDone { tag, result } => {
                let blocks = self.answered(tag)?;
                if let Ok(runs) = &result {
                    let covered: u64 = runs.iter().map(|(run, _)| run).sum();
                    if covered > blocks || runs.iter().any(|(run, _)| *run == 0) || runs.is_empty()
                    {
                        return Err(InvalidReply::StatusLength(covered, blocks));
                    }
                }
                let result = result.map_err(|failure| read_error(spec, failure));
                EngineEvent::StatusDone { member, tag: OpTag(tag.0), result }
            }
            FromReplica::Reserved { tag, granted } => {
                EngineEvent::Reserved { member, tag: OpTag(tag.0), granted }
            }
            FromReplica::Credits { as_of, slots, wal_bytes } => {
                EngineEvent::Credits { member, as_of, credits: Credits { slots, wal_bytes } }
            }
            FromReplica::Share(share) => EngineEvent::DiskShare { member, share },
            FromReplica::CaughtUp(session, result) => {
                EngineEvent::CaughtUp { member, session, result }
            }
        })
    }

    fn answered(&mut self, tag: StreamTag) -> Result<u64, InvalidReply> {
        self.outstanding.remove(&tag.0).ok_or(InvalidReply::UnknownTag)
    }
}

fn read_error(spec: &MemberSpec, failure: ReadFailure) -> ReadError {
    match failure {
        ReadFailure::Refused(refusal) => ReadError::Refused(refusal),
        ReadFailure::Corrupt { block } => ReadError::Corrupt { block },
        ReadFailure::Disk(message) => ReadError::Disk(DiskError {
            op: "read",
            file: format!("replica {} on node {}", spec.replica, spec.node),
            offset: 0,
            len: 0,
            kind: DiskErrorKind::Io,
            message,
        }),
    }
}
