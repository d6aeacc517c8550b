//! Hedged reads: a late fetch goes to another member too, and the first answer counts (ADR 0106).
//!
//! Later fetches avoid the late member. Nothing else follows from lateness, so a wrong suspicion
//! costs only a network hop. A member whose queue explains the wait is busy, and is left to `overflow`.

use super::ops::{Fetch, OpId, OpPart};
use super::overflow::Overflow;
use super::read::{fetch_of, peek};
use super::{
    LinkState, MEMBERS_MAX, MemberId, MemberSet, Members, ReadHandler, Time, drive::ReadQueue,
    member::MemberProgress,
};
use holdfast_wire::SERVICE_US_MAX;

/// The age at which a fetch is late. A client then waits for at most one more tick and the second
/// read, which stays below half a second.
const LATE_MS: u64 = 200;
/// A large fetch has this much longer for each MiB, which a cloud disk needs at its cap.
const LATE_MS_PER_MIB: u64 = 8;
/// The shortest interval between searches for late fetches, each of which visits all requests.
const SEARCH_EVERY_MS: u64 = 50;
/// How long fetches still avoid a late member after it has answered. A disk that stays slow thus
/// delays a client for a few percent of the time.
const AVOID_MS: u64 = 5000;
/// The time in which the budget recovers from one small hedge that did not help. This bounds what a
/// volume adds to an overload of all its replicas.
const COST_MS: u64 = 1000;
/// A hedge costs as much again for each multiple of this length.
const COST_BYTES: u64 = 1 << 20;
/// The budget covers a usual queue depth at once.
const BUDGET_MS: u64 = 128 * COST_MS;
/// The shared budget delays a volume's next hedge by at most this long.
const DEBT_MS_MAX: u64 = 10_000;
/// A queue that moves excuses a longer wait only if no other member is much better.
const QUEUED_MS_MAX: u64 = 2000;
/// A queue explains a wait of up to this multiple of its delay, and is much better than another at
/// the same factor.
const QUEUE_FACTOR: u64 = 2;
/// A drive with this delay has no capacity to spare.
const SPARE_DELAY_US: u64 = 50_000;

/// A volume's budget for hedges, and the members that have been late.
#[derive(Debug, Default)]
pub(super) struct Hedges {
    /// The time of the next search, on the awake clock.
    search_ms: u64,
    /// The boot clock time at which the budget is full again.
    repaid_ms: u64,
    /// The same for a second budget, which applies only while no other drive has capacity to spare.
    /// The volumes of a drive share it, so each pays for all of them.
    shared_repaid_ms: u64,
    /// The members that fetches use only as a last resort.
    avoided: MemberSet,
    /// The avoided members that have answered nothing since they were late.
    silent: MemberSet,
    /// The boot clock time at which each member ceased to be silent.
    settled_ms: [u64; MEMBERS_MAX as usize],
    /// The choice among the members that are not late.
    pub(super) overflow: Overflow,
}

impl Hedges {
    pub(super) fn is_due(&self, time: &Time) -> bool {
        time.awake_ms >= self.search_ms
    }

    /// Returns whether neither the member's reads nor its acknowledgements have been late.
    pub(super) fn is_prompt(&self, member: &MemberProgress) -> bool {
        self.avoided.and(member.alone).is_empty() && !member.lag_tracker.is_slow()
    }

    /// Chooses the member for a fetch among the `able` ones, if any is prompt. A fetch that would
    /// queue there may use an avoided member that answers again. Also returns whether it overflows.
    #[inline(never)]
    pub(super) fn choose<'a>(
        &self,
        mut able: impl Iterator<Item = &'a MemberProgress> + Clone,
        fetch: &Fetch,
        time: &Time,
    ) -> Option<(&'a MemberProgress, bool)> {
        let best =
            self.overflow.choose(able.clone().filter(|it| self.is_prompt(it)), fetch, time)?;
        let answering = self.avoided.without(self.silent);
        if answering.is_empty() || !fetch.on.is_empty() {
            return Some(best);
        }
        able.find(|it| {
            answering.contains(it.id)
                && !it.lag_tracker.is_slow()
                && self.overflow.may_relieve(it.id, best.0.id)
        })
        .map(|spare| (spare, true))
        .or(Some(best))
    }

    /// Chooses the member for a fetch if none of the `able` ones is prompt.
    #[cold]
    pub(super) fn last_resort<'a>(
        &self,
        able: impl Iterator<Item = &'a MemberProgress> + Clone,
        fetch: &Fetch,
        time: &Time,
    ) -> Option<(&'a MemberProgress, bool)> {
        let best = able.clone().map(|it| self.rank(it)).min()?;
        self.overflow.choose(able.filter(|it| self.rank(it) == best), fetch, time)
    }

    /// Orders members as sources of data. The lowest rank is the best.
    pub(super) fn rank(&self, member: &MemberProgress) -> (bool, bool) {
        (self.silent.contains(member.id), !self.is_prompt(member))
    }

    /// Records that a member has answered a fetch, or owes no answer because its stream has ended.
    #[inline]
    pub(super) fn settle(&mut self, member: MemberId, time: &Time) {
        if self.silent.contains(member) {
            self.silent.remove(member);
            self.settled_ms[usize::from(member.0)] = time.boot_ms;
        }
    }

    /// Refunds a hedge that was answered first and in time, because its member had spare capacity.
    #[cold]
    pub(super) fn won(&mut self, fetch: &mut Fetch, time: &Time) {
        fetch.hedge = None;
        if !is_late(fetch, time) {
            self.repaid_ms = self.repaid_ms.saturating_sub(cost_ms(fetch));
        }
    }

    /// Returns whether a fetch only waits for its turn at a member, where a hedge would add load and
    /// gain nothing.
    fn is_queued(&self, fetch: &Fetch, members: &Members, time: &Time) -> bool {
        let waited_ms = time.awake_ms - fetch.asked_ms;
        let measured = |member: &MemberProgress| self.overflow.measured_queue(member.id, time);
        let others =
            members.iter().filter(|it| it.is(LinkState::Streaming) && !fetch.on.contains(it.id));
        let reported = |member: &MemberProgress| member.drive.reported_queue(time);
        let explains = |queue: ReadQueue, is_measured: bool| {
            // A measurement includes waits that no drive reports, so it is also compared with its like.
            let is_better = |other: &MemberProgress| {
                is_much_better(reported(other).unwrap_or_else(|| measured(other)), queue)
                    && (!is_measured || is_much_better(measured(other), queue))
            };
            let moves = queue.service_us <= SERVICE_US_MAX && waited_ms < QUEUED_MS_MAX;
            waited_ms < LATE_MS + QUEUE_FACTOR * queue.longest_ms
                && (moves || !others.clone().any(is_better))
        };
        members.iter().filter(|it| fetch.on.contains(it.id)).any(|asked| {
            reported(asked).is_some_and(|queue| explains(queue, false))
                || explains(measured(asked), true)
        })
    }

    fn begin_search(&mut self, time: &Time) {
        self.search_ms = time.awake_ms + SEARCH_EVERY_MS;
        self.repaid_ms = self.repaid_ms.max(time.boot_ms);
        self.shared_repaid_ms = self.shared_repaid_ms.max(time.boot_ms);
        for member in self.avoided.without(self.silent).iter() {
            if time.boot_ms >= self.settled_ms[usize::from(member.0)] + AVOID_MS {
                self.avoided.remove(member);
            }
        }
    }
}

/// Returns whether a hedge would gain much at `other`, and not only queue at an equal drive.
fn is_much_better(other: ReadQueue, queue: ReadQueue) -> bool {
    other.delay_us * QUEUE_FACTOR < queue.delay_us
        && (other.delay_us < SPARE_DELAY_US || other.service_us * QUEUE_FACTOR < queue.service_us)
}

/// Returns the fewest volumes on a drive that could take a hedge, if all those drives are busy.
fn sharers(fetch: &Fetch, members: &Members, time: &Time) -> Option<u64> {
    let others =
        members.iter().filter(|it| it.is(LinkState::Streaming) && !fetch.on.contains(it.id));
    let busy = others.map(|member| {
        let drive = member.drive.fresh(time)?;
        (u64::from(drive.read_delay_us) >= SPARE_DELAY_US).then(|| u64::from(drive.volumes).max(1))
    });
    busy.min().flatten()
}

fn is_late(fetch: &Fetch, time: &Time) -> bool {
    time.awake_ms >= fetch.asked_ms + LATE_MS + (fetch.len >> 20) * LATE_MS_PER_MIB
}

fn cost_ms(fetch: &Fetch) -> u64 {
    COST_MS * (1 + fetch.len / COST_BYTES)
}

impl ReadHandler<'_> {
    /// Sends the late fetches to one more member each, the oldest first, while the budget lasts.
    ///
    /// A hedge of an encrypted read keeps the versions that the first attempt expects. Both answers
    /// reflect a moment between then and now, which is all that their verification assumes.
    #[cold]
    pub(super) fn hedge_late_fetches(&mut self) {
        self.requests.hedges.begin_search(self.time);
        self.requests.hedges.overflow.review(&self.requests.ops, self.time);
        // A repair without the key needs the copy of every member.
        if self.encryption.is_locked() {
            return;
        }
        let spent_ms = self.time.boot_ms + BUDGET_MS;
        for (_, id, part) in self.find_late_fetches() {
            if self.requests.hedges.repaid_ms >= spent_ms {
                return;
            }
            let fetch = self.requests.ops.get(id).and_then(|op| peek(&op.kind, part));
            let sharers = fetch.and_then(|fetch| sharers(fetch, self.members, self.time));
            if (sharers.is_none() || self.requests.hedges.shared_repaid_ms < spent_ms)
                && !self.lacks_lease(part)
                && let Some(member) = self.ask_next(id, part)
                && let Some(op) = self.requests.ops.get_mut(id)
                && let Some(fetch) = fetch_of(&mut op.kind, part)
            {
                fetch.hedge = Some(member);
                let hedges = &mut self.requests.hedges;
                hedges.repaid_ms += cost_ms(fetch);
                let shared_ms = hedges.shared_repaid_ms + cost_ms(fetch) * sharers.unwrap_or(0);
                hedges.shared_repaid_ms = shared_ms.min(spent_ms + DEBT_MS_MAX);
                self.requests.stats.hedged();
            }
        }
    }

    /// Lists the late fetches by the time at which they were sent, and avoids their members.
    fn find_late_fetches(&mut self) -> Vec<(u64, OpId, OpPart)> {
        let (mut late, hedges) = (Vec::new(), &mut self.requests.hedges);
        for (id, op) in self.requests.ops.iter() {
            for part in OpPart::ALL {
                if let Some(fetch) = peek(&op.kind, part)
                    && !fetch.on.is_empty()
                    && is_late(fetch, self.time)
                    && !hedges.is_queued(fetch, self.members, self.time)
                {
                    hedges.silent = hedges.silent.union(fetch.on);
                    hedges.avoided = hedges.avoided.union(fetch.on);
                    late.push((fetch.asked_ms, id, part));
                }
            }
        }
        late.sort_by_key(|(asked_ms, ..)| *asked_ms);
        late
    }
}
