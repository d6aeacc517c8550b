//! Verifies and decrypts reads. A reply is accepted if its blocks have the versions that were
//! current either when the read was sent or now, and if they decrypt. A reply that may reflect a
//! moment in between is retried. Any other reply is a bad copy.

use super::{EncryptionState, Keyed, change, version_cache::HOLE};
use crate::core::{
    EngineCommand, MemberId, REQUEST_BYTES_MAX, ReadHandler,
    ops::{Fetch, InFlightKind, OpId, OpPart},
    read::{clip, fetch_of},
};
use holdfast_block::Reply;
use holdfast_io::{Buf, BufPool};
use holdfast_replica::{Extents, ReadError, ReadSegments};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, BlockRange, RECORD_BYTES_MAX,
    mutant::{Mutant, active},
};
use holdfast_wire::BlockAuth;

/// The number of inconclusive replies from one member before another is tried. A correct member
/// sends an inconclusive reply only if it applies a write to these blocks during the read and a
/// further write commits.
const INCONCLUSIVE_MAX: u8 = 16;
/// The number of forged copies that are reported individually. After that, only counts that are
/// powers of two are reported.
const REPORTED_MAX: u64 = 128;

/// A summary of the cached versions at the time the read was sent.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct ExpectedVersions {
    sum: u64,
    discards: u32,
    inconclusive: u8,
}

/// The reason for rejecting a reply.
enum RejectReason {
    /// The block at this index of the reply is not what was written.
    Forged(usize),
    /// The blocks changed during the read, so the reply may reflect an intermediate state.
    Inconclusive,
}

impl Keyed {
    fn check_versions(&self, fetch: &Fetch, auths: &[BlockAuth]) -> Result<(), RejectReason> {
        let (cache, range, then) = (&self.version_cache, fetch.blocks(), fetch.expected);
        if auths.len() as u64 != range.count {
            return Err(RejectReason::Forged(0));
        }
        let reported = || auths.iter().map(|block_auth| cache.hash_of(block_auth));
        if cache.sum(reported()) == Some(then.sum) || active(Mutant::VersionUnchecked) {
            return Ok(());
        }
        let Some(nth) =
            reported().zip(cache.hashes(range)).position(|(reported, now)| reported != now)
        else {
            return Ok(());
        };
        let may_have_returned =
            cache.discards != then.discards && cache.get(range.start.get() + nth as u64) == HOLE;
        let unchanged = cache.sum(cache.hashes(range)) == Some(then.sum) && !may_have_returned;
        Err(if unchanged { RejectReason::Forged(nth) } else { RejectReason::Inconclusive })
    }

    fn decrypt(
        &mut self,
        pool: &BufPool,
        range: BlockRange,
        read: &mut ReadSegments,
    ) -> Result<(), RejectReason> {
        let mut first = 0;
        for segment in &mut read.data {
            let auths = &read.auth[first..first + segment.len() / BLOCK_BYTES];
            // Ignore whatever data the member sent for a hole.
            if segment.len() <= RECORD_BYTES_MAX
                && auths.iter().all(|block_auth| *block_auth == BlockAuth::HOLE)
            {
                *segment = Buf::zeroes(segment.len());
            } else {
                change(pool, segment, |bytes| {
                    let blocks = bytes.chunks_exact_mut(BLOCK_BYTES).zip(auths);
                    for (nth, (data, block_auth)) in (first..).zip(blocks) {
                        let block = BlockNo::new(range.start.get() + nth as u64);
                        if *block_auth == BlockAuth::HOLE {
                            data.fill(0);
                        } else if !self.cipher.decrypt(block, block_auth, data) {
                            return Err(RejectReason::Forged(nth));
                        }
                    }
                    Ok(())
                })?;
            }
            first += auths.len();
        }
        Ok(())
    }
}

impl ReadHandler<'_> {
    /// Records the versions that the reply must have. Returns `false` if no member is to be asked
    /// now. Status requests are answered here from the cache, because a single member could falsely
    /// report data as a hole.
    pub(in crate::core) fn expect_versions(&mut self, id: OpId, part: OpPart) -> bool {
        let EncryptionState::Keyed(keyed) = &*self.encryption else { return true };
        let Some(op) = self.requests.ops.get_mut(id) else { return false };
        let status = if let InFlightKind::Status { one, .. } = op.kind { Some(one) } else { None };
        let Some(fetch) = fetch_of(&mut op.kind, part) else { return false };
        // A status reply may cover less than was requested.
        fetch.len = fetch.len.min(REQUEST_BYTES_MAX.into());
        let (cache, range) = (&keyed.version_cache, fetch.blocks());
        let Some(sum) = cache.sum(cache.hashes(range)) else {
            self.poll((id, part), range);
            return false;
        };
        (fetch.expected.sum, fetch.expected.discards) = (sum, cache.discards);
        let Some(one) = status else { return true };
        let mut runs = Extents::new();
        for allocated in cache.hashes(range).map(|hash| hash != HOLE) {
            match runs.last_mut() {
                Some((blocks, last)) if *last == allocated => *blocks += 1,
                _ => runs.push((1, allocated)),
            }
        }
        let extents = clip(&runs, fetch.offset - range.start.offset(), fetch.len, one);
        self.responder().finish(id, Ok(Reply::Status(extents)));
        false
    }

    /// Verifies and decrypts a reply of the correct length in place. Returns `false` if the request
    /// was retried, failed or otherwise handled instead.
    pub(in crate::core) fn verify_and_decrypt(
        &mut self,
        member: MemberId,
        (id, part): (OpId, OpPart),
        read: &mut ReadSegments,
    ) -> bool {
        let keyed = match &mut *self.encryption {
            EncryptionState::Plain => return true,
            EncryptionState::Keyed(keyed) => keyed,
            EncryptionState::Locked => {
                self.compare_copy(member, id, read);
                return false;
            }
        };
        let fetch = self.requests.ops.get_mut(id).and_then(|op| fetch_of(&mut op.kind, part));
        let Some(fetch) = fetch else { return false };
        let range = fetch.blocks();
        let versions = keyed.check_versions(fetch, &read.auth);
        let unclear = std::mem::take(&mut fetch.expected.inconclusive);
        match versions.and_then(|()| keyed.decrypt(&self.volume.pool, range, read)) {
            Ok(()) => return !self.requests.repair_hole(id, &read.auth),
            Err(RejectReason::Inconclusive) if unclear < INCONCLUSIVE_MAX => {
                fetch.expected.inconclusive = unclear + 1;
                self.fetch(id, part);
            }
            Err(RejectReason::Inconclusive) => self.try_another(member, id, part, None),
            Err(RejectReason::Forged(nth)) => {
                let block = range.start.get() + nth as u64;
                self.forged(Some(member), BlockNo::new(block));
                self.try_another(member, id, part, Some(&ReadError::Corrupt { block }));
            }
        }
        false
    }

    pub(super) fn forged(&mut self, member: Option<MemberId>, block: BlockNo) {
        let count = self.requests.stats.forged();
        if count <= REPORTED_MAX || count.is_power_of_two() {
            self.out.push(EngineCommand::Forged { member, block });
        }
    }
}
