//! Divides the slots of a volume among the sources of a pass.

use super::SourceConnId;
use holdfast_types::SlotNo;
use holdfast_wire::catchup::SlotCopy;

/// A pass uses extra sources only after this many replies. For a shorter pass, they would have to
/// apply their whole logs to send very little.
pub(super) const SINGLE_SOURCE_REPLIES: u32 = 4;

/// A pass over a volume's slots. Each slot that is still to be fetched is in exactly one range.
#[derive(Debug, Default)]
pub(super) struct SlotScan {
    ranges: Vec<ScanRange>,
    /// The volume's size in slots. Any slots beyond it belong to the last range.
    of: u64,
    /// The largest number of slots that one reply has covered.
    stride: u64,
    answers: u32,
}

/// A range of slots that one source sends in order.
#[derive(Debug)]
struct ScanRange {
    /// The assigned source, or `None` if the range is waiting for one.
    by: Option<SourceConnId>,
    next: SlotNo,
    end: SlotNo,
}

impl ScanRange {
    fn left(&self, of: u64) -> u64 {
        self.end.get().min(of).saturating_sub(self.next.get())
    }
}

impl SlotScan {
    pub(super) fn new(of: u64) -> Self {
        let all = ScanRange { by: None, next: SlotNo::new(0), end: SlotNo::new(u64::MAX) };
        Self { ranges: vec![all], of, stride: 1, answers: 0 }
    }

    /// Returns the next slot to request from a source. A source without a range takes an unassigned
    /// one, or else the upper half of the longest.
    pub(super) fn next(&mut self, conn: SourceConnId) -> Option<SlotNo> {
        let of = |by| move |range: &&mut ScanRange| range.by == by;
        if let Some(own) = self.ranges.iter_mut().find(of(Some(conn))) {
            return Some(own.next);
        }
        if let Some(left) = self.ranges.iter_mut().find(of(None)) {
            left.by = Some(conn);
            return Some(left.next);
        }
        let longest = self.ranges.iter_mut().max_by_key(|range| range.left(self.of))?;
        let left = longest.left(self.of);
        // Do not split a short range. Its upper half might overlap the outstanding request, and be
        // fetched twice.
        if left < 2 * self.stride {
            return None;
        }
        let middle = SlotNo::new(longest.next.get() + left / 2);
        let end = std::mem::replace(&mut longest.end, middle);
        self.ranges.push(ScanRange { by: Some(conn), next: middle, end });
        Some(middle)
    }

    /// Advances a source's range to `next` after a reply, and removes the `slots` that now belong
    /// to another range.
    pub(super) fn record_reply(
        &mut self,
        conn: SourceConnId,
        slots: &mut Vec<SlotCopy>,
        next: Option<SlotNo>,
    ) {
        self.answers += 1;
        let Some(at) = self.ranges.iter().position(|range| range.by == Some(conn)) else {
            unreachable!("only a source with an assigned range gets requests")
        };
        let own = &mut self.ranges[at];
        slots.truncate(slots.partition_point(|slot| slot.slot < own.end));
        match next.filter(|next| *next < own.end) {
            Some(next) => {
                self.stride = self.stride.max(next.get() - own.next.get());
                own.next = next;
            }
            None => drop(self.ranges.swap_remove(at)),
        }
    }

    /// Unassigns the range of a source that has failed.
    pub(super) fn lost(&mut self, conn: SourceConnId) {
        let own = self.ranges.iter_mut().filter(|range| range.by == Some(conn));
        own.for_each(|range| range.by = None);
    }

    pub(super) fn is_done(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns whether enough slots remain to benefit from several sources.
    pub(super) fn is_long(&self) -> bool {
        self.answers >= SINGLE_SOURCE_REPLIES && self.left() >= 2 * self.stride
    }

    /// Returns the number of slots scanned so far, including those that needed no transfer.
    pub(super) fn passed(&self) -> u64 {
        self.of - self.left()
    }

    fn left(&self) -> u64 {
        self.ranges.iter().map(|range| range.left(self.of)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::Lsn;
    use holdfast_wire::BlockCrcs;
    use std::collections::BTreeSet;

    fn copy(slot: u64) -> SlotCopy {
        let (mask, crcs, data) = (0, BlockCrcs::new(), smallvec::SmallVec::new());
        SlotCopy { slot: SlotNo::new(slot), lsn: Lsn::new(1), mask, kept: 0, crcs, data }
    }

    /// Sources join, reply at different speeds and fail. Every slot is still fetched exactly once.
    #[test]
    fn every_slot_is_fetched_once_as_sources_join_and_fail() {
        for seed in 0..500_u64 {
            let mut state = seed;
            let mut below = |most: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % most
            };
            let of = 1 + below(300);
            let has: Vec<u64> = (0..of + 3).filter(|_| below(3) > 0).collect();
            let mut scan = SlotScan::new(of);
            let mut asked: Vec<(SourceConnId, SlotNo)> = Vec::new();
            let (mut fetched, mut conns_issued) = (BTreeSet::new(), 0);
            while !scan.is_done() {
                if asked.is_empty() || asked.len() < 4 && below(5) == 0 {
                    conns_issued += 1;
                    let conn = SourceConnId(conns_issued);
                    asked.extend(scan.next(conn).map(|from| (conn, from)));
                    continue;
                }
                let (conn, from) = asked.swap_remove(below(asked.len() as u64) as usize);
                if below(10) == 0 {
                    scan.lost(conn);
                    continue;
                }
                let left = has.iter().copied().filter(|slot| *slot >= from.get());
                let next = left.clone().nth(1 + below(6) as usize).map(SlotNo::new);
                let until = next.map_or(u64::MAX, SlotNo::get);
                let mut slots: Vec<SlotCopy> =
                    left.take_while(|slot| *slot < until).map(copy).collect();
                scan.record_reply(conn, &mut slots, next);
                for slot in slots {
                    assert!(fetched.insert(slot.slot.get()), "seed {seed}: {:?} twice", slot.slot);
                }
                asked.extend(scan.next(conn).map(|from| (conn, from)));
            }
            assert!(fetched.into_iter().eq(has), "seed {seed}");
        }
    }
}
