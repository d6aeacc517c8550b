//! The read path. A read is served at the current commit LSN by the nearest member that was sent
//! every committed record, preferring members that are neither late (`hedge`) nor busy (`overflow`). If
//! that member fails, the read is retried on the next. Client reads wait for a quorum's leases.

use super::ops::{Fetch, InFlightKind, OpId, OpPart, Write};
use super::{
    CommandBuffer, EngineCommand, LinkState, Log, MemberId, MemberSet, Members, OpTag, ReplicaSet,
    Requests, Responder,
};
use super::{EncryptionState, StopReason, Time, VolumeSettings, member::MemberProgress};
use holdfast_block::{BlockError, Extent, Reply, Segments};
use holdfast_replica::{Extents, ReadError, ReadSegments};
use holdfast_types::mutant::{Mutant, active};
use holdfast_types::{BLOCK_BYTES, BlockNo};
use holdfast_wire::Refusal;

/// The maximum range of one status request, which bounds the time that a shard spends on it. The
/// reply covers less if the range has very many extents.
pub const STATUS_BYTES_MAX: u64 = 128 << 20;

/// Issues reads for read and status requests, and for writes that depend on existing data.
pub(super) struct ReadHandler<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) time: &'a Time,
    pub(super) log: &'a Log,
    pub(super) members: &'a Members,
    pub(super) set: &'a ReplicaSet,
    pub(super) encryption: &'a mut EncryptionState,
    pub(super) requests: &'a mut Requests,
    pub(super) out: &'a mut CommandBuffer,
}

impl ReadHandler<'_> {
    /// Sends a request's read to the best member not yet tried. Without a lease or a suitable
    /// member the read is queued, and it fails once no candidate is left.
    pub(super) fn fetch(&mut self, id: OpId, part: OpPart) {
        if self.lacks_lease(part) {
            if self.requests.ops.get(id).is_some() {
                self.requests.queues.stalled.push_back((id, part));
            }
        } else if self.expect_versions(id, part) && self.ask_next(id, part).is_none() {
            self.wait_or_fail(id, part);
        }
    }

    /// A read-modify-write needs no lease for its reads: if another engine has taken over, the
    /// write cannot commit.
    #[inline]
    pub(super) fn lacks_lease(&self, part: OpPart) -> bool {
        part == OpPart::Whole && !self.members.is_leased(self.set.quorums(), self.time.boot_ms)
    }

    /// Sends a fetch to the best member that has neither failed it nor owes an answer to it.
    #[inline]
    pub(super) fn ask_next(&mut self, id: OpId, part: OpPart) -> Option<MemberId> {
        let (at, epoch) = (self.log.commit(), self.volume.epoch);
        let op = self.requests.ops.get_mut(id)?;
        let is_status = matches!(op.kind, InFlightKind::Status { .. });
        let fetch = fetch_of(&mut op.kind, part)?;
        let (used, hedges) = (fetch.tried.union(fetch.unanswered), &self.requests.hedges);
        let able = self.members.iter().filter(|member| {
            let lags = member.is(LinkState::Behind) && active(Mutant::LaggingRead);
            let will_hold = || !fetch.needs_complete && member.was_sent(at);
            (member.is_complete(at) || will_hold() || lags) && used.and(member.alone).is_empty()
        });
        let prompt = match able.clone().find(|member| hedges.is_prompt(member)) {
            Some(first) if hedges.overflow.has_choice(first, self.time) && !is_status => {
                hedges.choose(able.clone(), fetch, self.time)
            }
            first => first.map(|first| (first, false)),
        };
        let (best, overflows) = prompt.or_else(|| hedges.last_resort(able, fetch, self.time))?;
        if overflows {
            self.requests.stats.overflowed();
        }
        fetch.on = fetch.on.union(best.alone);
        fetch.unanswered = fetch.unanswered.union(best.alone);
        fetch.asked_ms = self.time.awake_ms;
        let (member, tag, range) = (best.id, id.tag(part), fetch.blocks());
        self.out.push(if is_status {
            EngineCommand::Status { member, tag, epoch, at, range }
        } else {
            self.requests.hedges.overflow.asked(member, fetch, self.time);
            EngineCommand::Read { member, tag, epoch, at, range }
        });
        Some(member)
    }

    /// Queues a fetch while an untried member may still catch up, reconnect or become free for it.
    /// A client that cannot wait sets a timeout.
    #[cold]
    fn wait_or_fail(&mut self, id: OpId, part: OpPart) {
        let Some(fetch) = self.requests.ops.get(id).and_then(|op| peek(&op.kind, part)) else {
            return;
        };
        let (tried, voters) = (fetch.tried, self.set.quorums().voters());
        let may_answer = |member: &MemberProgress| {
            let waits = member.is(LinkState::Streaming) || voters.contains(member.id);
            waits && !member.is(LinkState::Lost) && !tried.contains(member.id)
        };
        if self.members.iter().any(may_answer) {
            self.requests.queues.stalled.push_back((id, part));
        } else if self.encryption.is_locked() {
            self.write_copy(id);
        } else {
            self.responder().finish(id, Err(BlockError::Io));
        }
    }

    /// Retries the reads that were waiting for a lease or an up-to-date member.
    pub(super) fn retry_stalled(&mut self) {
        for _ in 0..self.requests.queues.stalled.len() {
            let Some((id, part)) = self.requests.queues.stalled.pop_front() else { return };
            self.fetch(id, part);
        }
    }

    pub(super) fn read_done(
        &mut self,
        member: MemberId,
        tag: OpTag,
        mut result: Result<ReadSegments, ReadError>,
    ) -> Result<(), StopReason> {
        let (id, part) = (tag.id(), tag.part());
        let Some(fetch) = self.answered(member, id, part) else { return Ok(()) };
        let (offset, len, range, bad) = (fetch.offset, fetch.len, fetch.blocks(), fetch.bad);
        if let Ok(read) = &mut result
            && bytes(read) == range.bytes()
            && !self.verify_and_decrypt(member, (id, part), read)
        {
            return Ok(());
        }
        match result {
            Ok(segments) if bytes(&segments) == range.bytes() => match part {
                OpPart::Whole if self.requests.ops.write(id).is_some() => {
                    if let Err(error) = self.requests.compare(id, &segments) {
                        self.responder().finish(id, Err(error));
                    }
                }
                OpPart::Whole => {
                    let lead = (offset - range.start.offset()) as usize;
                    let data = match len == range.bytes() {
                        true => segments.data,
                        false => trim(segments.data, lead, len as usize),
                    };
                    self.responder().finish(id, Ok(Reply::Data(data)));
                    // A good copy exists, so repair the corrupt one. A read-modify-write needs no
                    // repair, because it rewrites the block.
                    bad.into_iter().for_each(|block| self.queue_repair(block));
                }
                OpPart::Head | OpPart::Tail => {
                    match segments.iter().find(|segment| segment.len() == BLOCK_BYTES) {
                        Some(block) => self.requests.fill_edge(id, part, block, &self.volume.pool),
                        None => self.try_another(member, id, part, None),
                    }
                }
            },
            Ok(_) => self.try_another(member, id, part, None),
            Err(error) => self.failed(member, id, part, &error)?,
        }
        Ok(())
    }

    pub(super) fn status_done(
        &mut self,
        member: MemberId,
        tag: OpTag,
        result: Result<Extents, ReadError>,
    ) -> Result<(), StopReason> {
        let id = tag.id();
        let Some(fetch) = self.answered(member, id, OpPart::Whole) else { return Ok(()) };
        let (offset, len) = (fetch.offset, fetch.len);
        let skip = offset - fetch.blocks().start.offset();
        let Some(InFlightKind::Status { one, .. }) = self.requests.ops.get(id).map(|op| &op.kind)
        else {
            return Ok(());
        };
        let one = *one;
        match result {
            Ok(extents) => {
                let extents = clip(&extents, skip, len, one);
                if extents.is_empty() {
                    self.try_another(member, id, OpPart::Whole, None);
                } else {
                    self.responder().finish(id, Ok(Reply::Status(extents)));
                }
            }
            Err(error) => self.failed(member, id, OpPart::Whole, &error)?,
        }
        Ok(())
    }

    /// Matches a reply to its pending read. Returns `None` if the read is no longer waiting for
    /// `member`.
    fn answered(&mut self, member: MemberId, id: OpId, part: OpPart) -> Option<&Fetch> {
        self.requests.hedges.settle(member, self.time);
        let kind = &mut self.requests.ops.get_mut(id)?.kind;
        let is_status = matches!(kind, InFlightKind::Status { .. });
        let fetch = fetch_of(kind, part)?;
        if !is_status {
            self.requests.hedges.overflow.answered(member, fetch, self.time);
        }
        fetch.unanswered.remove(member);
        if !fetch.on.contains(member) {
            return None;
        }
        fetch.on = MemberSet::EMPTY;
        if fetch.hedge == Some(member) {
            self.requests.hedges.won(fetch, self.time);
        }
        self.requests.timeout_timer.note_progress(self.time.now);
        Some(fetch)
    }

    /// Retries a failed read on another member, or stops the engine if a newer epoch has fenced it.
    fn failed(
        &mut self,
        member: MemberId,
        id: OpId,
        part: OpPart,
        error: &ReadError,
    ) -> Result<(), StopReason> {
        if let ReadError::Refused(Refusal::Fenced { promised }) = *error
            && promised > self.volume.epoch
        {
            return Err(StopReason::Fenced { promised });
        }
        self.try_another(member, id, part, Some(error));
        Ok(())
    }

    pub(super) fn try_another(
        &mut self,
        member: MemberId,
        id: OpId,
        part: OpPart,
        error: Option<&ReadError>,
    ) {
        let Some(fetch) = self.requests.ops.get_mut(id).and_then(|op| fetch_of(&mut op.kind, part))
        else {
            return;
        };
        // The member may have refused an append that it was sent, and can still catch up.
        let is_behind = matches!(error, Some(ReadError::Refused(Refusal::Behind { .. })));
        if !is_behind || std::mem::replace(&mut fetch.needs_complete, true) {
            fetch.tried.insert(member);
        }
        if let Some(ReadError::Corrupt { block }) = error {
            fetch.bad = Some(BlockNo::new(*block));
        }
        if matches!(error, Some(ReadError::Corrupt { .. } | ReadError::Disk(_))) {
            self.requests.stats.read_failed();
        }
        self.fetch(id, part);
    }

    /// Reissues the reads that were pending on a member that has become unavailable.
    pub(super) fn reissue_fetches_of(&mut self, member: MemberId) {
        self.requests.hedges.settle(member, self.time);
        let mut left = Vec::new();
        for (id, op) in self.requests.ops.iter() {
            for part in OpPart::ALL {
                if peek(&op.kind, part).is_some_and(|fetch| fetch.unanswered.contains(member)) {
                    left.push((id, part));
                }
            }
        }
        for (id, part) in left {
            let Some(op) = self.requests.ops.get_mut(id) else { continue };
            let Some(fetch) = fetch_of(&mut op.kind, part) else { continue };
            let was_awaited = fetch.on.contains(member);
            fetch.on.remove(member);
            fetch.unanswered.remove(member);
            if was_awaited && fetch.on.is_empty() {
                self.fetch(id, part);
            }
        }
    }

    pub(super) fn queue_repair(&mut self, block: BlockNo) {
        self.requests.repairs.add(block, self.log.size().committed());
    }

    pub(super) fn responder(&mut self) -> Responder<'_> {
        let Self { time, log, requests, out, .. } = self;
        Responder { time, log, requests, out }
    }
}

pub(super) fn peek(kind: &InFlightKind, part: OpPart) -> Option<&Fetch> {
    match (kind, part) {
        (InFlightKind::Read(fetch) | InFlightKind::Status { fetch, .. }, OpPart::Whole) => {
            Some(fetch)
        }
        (InFlightKind::Write(Write { compare: Some(compare), .. }), OpPart::Whole) => {
            Some(&compare.fetch)
        }
        (InFlightKind::Write(Write { head, .. }), OpPart::Head) => head.as_ref(),
        (InFlightKind::Write(Write { tail, .. }), OpPart::Tail) => tail.as_ref(),
        _ => None,
    }
}

pub(super) fn fetch_of(kind: &mut InFlightKind, part: OpPart) -> Option<&mut Fetch> {
    match (kind, part) {
        (InFlightKind::Read(fetch) | InFlightKind::Status { fetch, .. }, OpPart::Whole) => {
            Some(fetch)
        }
        (InFlightKind::Write(Write { compare: Some(compare), .. }), OpPart::Whole) => {
            Some(&mut compare.fetch)
        }
        (InFlightKind::Write(Write { head, .. }), OpPart::Head) => head.as_mut(),
        (InFlightKind::Write(Write { tail, .. }), OpPart::Tail) => tail.as_mut(),
        _ => None,
    }
}

fn bytes(segments: &ReadSegments) -> u64 {
    segments.iter().map(|segment| segment.len() as u64).sum()
}

/// Narrows `segments` to the `len` bytes that start at offset `skip`.
fn trim(mut segments: Segments, mut skip: usize, mut len: usize) -> Segments {
    segments.retain_mut(|segment| {
        let start = skip.min(segment.len());
        let take = len.min(segment.len() - start);
        skip -= start;
        len -= take;
        if take < segment.len() && take > 0 {
            *segment = segment.slice(start..start + take);
        }
        take > 0
    });
    segments
}

/// Converts block extents to byte extents for the `len` bytes at offset `skip`, merging neighbours
/// with the same state. With `one`, it returns only the first extent.
pub(super) fn clip(blocks: &Extents, mut skip: u64, mut len: u64, one: bool) -> Vec<Extent> {
    let mut out: Vec<Extent> = Vec::new();
    for (count, allocated) in blocks.iter().copied() {
        let run = count.saturating_mul(BLOCK_BYTES as u64);
        let start = skip.min(run);
        let take = len.min(run - start);
        skip -= start;
        len -= take;
        if take == 0 {
            continue;
        }
        match out.last_mut() {
            Some(last) if last.allocated == allocated => last.len += take,
            Some(_) if one => break,
            _ => out.push(Extent { len: take, allocated }),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_io::BufPool;

    #[test]
    fn segments_are_trimmed_to_the_bytes_asked_for() {
        let pool = BufPool::new(0);
        let mut segments = Segments::new();
        for fill in 1..=3 {
            let mut buf = pool.alloc(BLOCK_BYTES);
            buf.fill(fill);
            segments.push(buf.freeze());
        }
        let data = trim(segments.clone(), 512, 4096);
        assert_eq!(data.iter().map(|s| (s[0], s.len())).collect::<Vec<_>>(), [(1, 3584), (2, 512)]);
        let data = trim(segments.clone(), 0, 3 * 4096);
        assert_eq!(data.iter().map(|s| s.len()).sum::<usize>(), 3 * 4096);
        let data = trim(segments, 4096 + 1024, 512);
        assert_eq!(data.iter().map(|s| (s[0], s.len())).collect::<Vec<_>>(), [(2, 512)]);
    }

    #[test]
    fn extents_are_clipped_and_merged() {
        let blocks = vec![(1, true), (1, true), (2, false), (4, true)];
        let e = |len, allocated| Extent { len, allocated };
        assert_eq!(
            clip(&blocks, 512, 4 * 4096, false),
            [e(7680, true), e(8192, false), e(512, true)]
        );
        assert_eq!(clip(&blocks, 512, 4 * 4096, true), [e(7680, true)]);
        assert_eq!(clip(&blocks, 0, 100, true), [e(100, true)]);
        assert_eq!(clip(&blocks, 0, 0, false), []);
    }
}
