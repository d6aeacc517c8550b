//! The stream to a member on another node, while it is open: what is under way on it, and
//! whether what comes back can be the answer.

use super::MemberSpec;
use crate::core::{Event, MemberId, OpTag};
use holdfast_io::{DiskError, DiskErrorKind};
use holdfast_replica::ReadError;
use holdfast_types::{BLOCK_BYTES, BlockRange, IdMap, VolumeId};
use holdfast_wire::{Credits, FromReplica, ReadFailure, StreamTag};

/// A peer that answers no fence for so long is connected anew, though its node answers for others:
/// twice what a stream may stall, since a promise is a write to a disk that may be slow.
const FENCE_ANSWER_MAX_MS: u64 = 10_000;

/// See the module.
pub(super) struct MemberStream {
    opened_ms: u64,
    /// Questions that it has yet to answer, and how many blocks they are about.
    questions: IdMap<u64, u64>,
    /// A fence has no answer since then.
    fenced_ms: Option<u64>,
}

impl MemberStream {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { opened_ms: now_ms, questions: IdMap::default(), fenced_ms: None }
    }

    pub(super) fn opened_ms(&self) -> u64 {
        self.opened_ms
    }

    /// A fence goes out.
    pub(super) fn fences(&mut self, now_ms: u64) {
        self.fenced_ms.get_or_insert(now_ms);
    }

    /// A question about these blocks goes out.
    pub(super) fn asks(&mut self, tag: OpTag, range: BlockRange) -> StreamTag {
        self.questions.insert(tag.0, range.count);
        StreamTag(tag.0)
    }

    /// Why the stream is no use, if it is none although its node is there.
    pub(super) fn defect(&self, now_ms: u64) -> Option<String> {
        let since_ms = self.fenced_ms?;
        let late = now_ms.saturating_sub(since_ms) > FENCE_ANSWER_MAX_MS;
        late.then(|| format!("it answered no fence for {FENCE_ANSWER_MAX_MS} ms"))
    }

    /// What came, for the engine. An error ends the stream.
    pub(super) fn take(
        &mut self,
        volume: VolumeId,
        (member, spec): (MemberId, &MemberSpec),
        message: FromReplica,
    ) -> Result<Event, String> {
        let another = || "it answered for another volume".to_owned();
        Ok(match message {
            FromReplica::Promised(result) => {
                self.fenced_ms = None;
                if result.as_ref().is_ok_and(|promise| promise.volume != volume) {
                    return Err(another());
                }
                Event::Promised { member, result }
            }
            FromReplica::Truncated(result) => Event::Truncated { member, result },
            FromReplica::Ack(ack) if ack.volume != volume => return Err(another()),
            FromReplica::Ack(ack) => Event::Ack { member, ack },
            FromReplica::Refused(session, refusal) => Event::Refused { member, session, refusal },
            FromReplica::ReadDone { tag, result } => {
                let blocks = self.answered(tag)?;
                if let Ok(segments) = &result
                    && !OpTag(tag.0).is_poll()
                {
                    let bytes: usize = segments.iter().map(|segment| segment.len()).sum();
                    if bytes as u64 != blocks * BLOCK_BYTES as u64 {
                        return Err(format!("it answered {bytes} bytes for {blocks} blocks"));
                    }
                }
                let result = result.map_err(|failure| read_error(spec, failure));
                Event::ReadDone { member, tag: OpTag(tag.0), result }
            }
            FromReplica::StatusDone { tag, result } => {
                let blocks = self.answered(tag)?;
                if let Ok(runs) = &result {
                    let covered: u64 = runs.iter().map(|(run, _)| run).sum();
                    if covered > blocks || runs.iter().any(|(run, _)| *run == 0) || runs.is_empty()
                    {
                        return Err(format!("it answered {covered} blocks for {blocks}"));
                    }
                }
                let result = result.map_err(|failure| read_error(spec, failure));
                Event::StatusDone { member, tag: OpTag(tag.0), result }
            }
            FromReplica::Reserved { tag, granted } => {
                Event::Reserved { member, tag: OpTag(tag.0), granted }
            }
            FromReplica::Credits { as_of, slots, wal_bytes } => {
                Event::Credits { member, as_of, credits: Credits { slots, wal_bytes } }
            }
            FromReplica::CaughtUp(session, result) => Event::CaughtUp { member, session, result },
        })
    }

    fn answered(&mut self, tag: StreamTag) -> Result<u64, String> {
        self.questions.remove(&tag.0).ok_or_else(|| "it answered what was not asked".to_owned())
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
