//! Divides a request among the stripes that it touches, and combines their replies.

use crate::{BlockError, Extent, Op, Reply};
use holdfast_types::{
    STRIPE_UNIT_BYTES as UNIT, StripePlace,
    mutant::{Mutant, active},
};
use std::ops::Range;

/// The bytes that `op` covers, if it has a range.
pub(super) fn range(op: &Op) -> Option<Range<u64>> {
    let (offset, len) = match *op {
        Op::Flush | Op::Identify(_) => return None,
        Op::Read { offset, len } => (offset, len.into()),
        Op::Write { offset, ref data } | Op::CompareAndWrite { offset, ref data, .. } => {
            (offset, data.len as u64)
        }
        Op::Discard { offset, len }
        | Op::WriteZeroes { offset, len, .. }
        | Op::Status { offset, len, .. } => (offset, len),
    };
    Some(offset..offset.saturating_add(len))
}

/// A request that needs several stripes.
pub(super) struct Split {
    op: Op,
    /// The bytes that have no part yet.
    rest: Range<u64>,
    /// The replies to the last parts, in the order of those parts.
    replies: Vec<Option<Result<Reply, BlockError>>>,
}

impl Split {
    pub(super) fn new(op: Op) -> Self {
        Self { rest: range(&op).unwrap_or_default(), op, replies: Vec::new() }
    }

    /// Returns the next parts, each with the index of its stripe.
    pub(super) fn parts(&mut self, count: u8) -> Vec<(u8, Op)> {
        let mut bytes = self.rest.clone();
        // Allocated zeroes can cover the whole volume, so they are written one row at a time.
        if matches!(self.op, Op::WriteZeroes { keep_allocated: true, .. }) {
            bytes.end = bytes.end.min((bytes.start / UNIT + u64::from(count)) * UNIT);
        }
        self.rest.start = bytes.end;
        let units = (bytes.start / UNIT..bytes.end.div_ceil(UNIT)).map(|unit| {
            let offset = bytes.start.max(unit * UNIT);
            (
                StripePlace::at(offset, count).index,
                offset,
                bytes.end.min((unit + 1) * UNIT) - offset,
            )
        });
        // A span reaches from a stripe's first byte to its last. The other stripes' units in between
        // are holes on this one, so deallocating them changes nothing.
        let spans = (0..count).filter_map(|index| {
            let mut owned = StripePlace { index, count }.parts(bytes.clone());
            let first = owned.next()?;
            Some((
                index,
                first.start,
                owned.next_back().map_or(first.end, |last| last.end) - first.start,
            ))
        });
        let parts: Vec<_> = match self.op {
            Op::Read { .. } => {
                units.map(|(to, offset, len)| (to, Op::Read { offset, len: len as u32 })).collect()
            }
            Op::Write { ref mut data, .. } => units
                .map(|(to, offset, len)| {
                    (to, Op::Write { offset, data: data.split_to(len as usize) })
                })
                .collect(),
            Op::Discard { .. } => {
                spans.map(|(to, offset, len)| (to, Op::Discard { offset, len })).collect()
            }
            Op::WriteZeroes { keep_allocated, .. } => spans
                .map(|(to, offset, len)| (to, Op::WriteZeroes { offset, len, keep_allocated }))
                .collect(),
            Op::Status { offset, len, one } => {
                spans.map(|(to, ..)| (to, Op::Status { offset, len, one })).collect()
            }
            Op::Identify(identity) if active(Mutant::OneStripeFenced) => {
                vec![(0, Op::Identify(identity))]
            }
            Op::Identify(identity) => (0..count).map(|to| (to, Op::Identify(identity))).collect(),
            Op::Flush | Op::CompareAndWrite { .. } => unreachable!("this request is never split"),
        };
        self.replies = parts.iter().map(|_| None).collect();
        parts
    }

    /// Stores the reply to a part, and returns whether it was the last. Even a failure waits for the
    /// other parts, so that none of them takes effect after the client has its answer.
    pub(super) fn answered(&mut self, part: usize, result: Result<Reply, BlockError>) -> bool {
        self.replies[part] = Some(result);
        self.replies.iter().all(Option::is_some)
    }

    /// Combines the replies. Returns `None` if there are further parts.
    pub(super) fn finish(&mut self) -> Result<Option<Reply>, BlockError> {
        let replies = self.replies.drain(..).flatten().collect::<Result<Vec<_>, _>>()?;
        let combined = replies.into_iter().reduce(|sum, next| match (sum, next) {
            (Reply::Data(mut sum), Reply::Data(next)) => {
                sum.extend(next);
                Reply::Data(sum)
            }
            (Reply::Status(sum), Reply::Status(next)) => Reply::Status(overlay(sum, next)),
            (done, _) => done,
        });
        Ok(combined.filter(|_| self.rest.is_empty()))
    }
}

/// The extents that are allocated in either list, as far as both lists reach.
fn overlay(one: Vec<Extent>, other: Vec<Extent>) -> Vec<Extent> {
    let [mut one, mut other] = [one, other].map(|list| list.into_iter().peekable());
    let mut both: Vec<Extent> = Vec::new();
    while let (Some(a), Some(b)) = (one.peek_mut(), other.peek_mut()) {
        let (len, allocated) = (a.len.min(b.len), a.allocated || b.allocated);
        (a.len, b.len) = (a.len - len, b.len - len);
        match both.last_mut().filter(|last| last.allocated == allocated) {
            Some(last) => last.len += len,
            None => both.push(Extent { len, allocated }),
        }
        one.next_if(|it| it.len == 0);
        other.next_if(|it| it.len == 0);
    }
    both
}
