//! Reads overflow from a busy member to the one that will answer soonest (ADR 0114).
//!
//! A member's expected delay is the work that it owes, times the time that it has recently needed
//! for a unit of work. The engine measures both only while reads wait, so fast disks cost nothing.
//! That measurement includes waits for a CPU, so reads leave the node only if its drive reports a queue.

use super::ops::{Fetch, InFlightKind, OpPart, OpTable};
use super::{
    EngineCore, LinkState, MEMBERS_MAX, MemberId, MemberSet, Members, Time, drive::ReadQueue,
    member::MemberProgress, read::peek,
};
use holdfast_wire::BYTES_PER_REQUEST;
use std::time::Instant;

/// A read overflows only if that saves this much, because a remote read costs CPU on two nodes.
pub const OVERFLOW_GAIN_MS: u64 = 2;
/// A member that needs this long for a unit of work is limited by its disk, and not by a CPU.
const CAPPED_UNIT_US: u64 = 200;
/// Reads overflow from such a member as soon as this much work is queued.
const CAPPED_DEPTH: u64 = 4;
/// A member keeps this many reads however slow it is, so a light load stays on it, unless it
/// queues behind other volumes.
pub const LIGHT_READ_DEPTH: u64 = 2;
/// The further saving that each unit of work needs, which is its time on a link of 2 Gbit/s.
const TRANSFER_US: u64 = 128;
/// The measurement ends when no read has waited for this long.
const MEASURE_MS: u64 = 1000;
/// Each review forgets one part in this many of the past. The memory then spans several refills of
/// a capped disk's allowance, and a member that was slow is eventually tried again.
const DECAY: u64 = 8;
/// The fixed-point scale of [`Backlog::done`].
const SCALE: u64 = 256;
/// A longer time without any event is a pause of the engine, or makes the member late.
const STEP_US_MAX: u128 = 200_000;
/// A member that has answered no fetch for this long has stalled.
const STALL_MS: u64 = 200;
/// A queue of this length is relieved even by a member that has been late.
const RELIEF_MS: u64 = 4;
/// A drive whose reads wait for less than this is not the reason why the engine's reads do.
const DRIVE_DELAY_US_MIN: u64 = OVERFLOW_GAIN_MS * 1000 / 2;

/// What a member owes, and how fast it has been.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    fetches: u64,
    /// The work of those fetches.
    owed: u64,
    /// The recent time in which the member owed anything.
    busy_us: u64,
    /// The work that it finished in that time.
    done: u64,
}

impl Backlog {
    fn add(&mut self, work: u64) {
        self.fetches += 1;
        self.owed += work;
    }

    fn delay_us(&self, work: u64) -> u64 {
        (self.owed + work) * self.unit_us()
    }

    fn unit_us(&self) -> u64 {
        1 + self.busy_us * SCALE / (self.done + SCALE)
    }

    /// The delay that a read accepts in order to stay on this member.
    fn head_start_us(&self) -> u64 {
        match self.unit_us() {
            ..CAPPED_UNIT_US => OVERFLOW_GAIN_MS * 1000,
            unit_us => (CAPPED_DEPTH * unit_us).min(OVERFLOW_GAIN_MS * 1000),
        }
    }
}

/// The backlogs of a volume's members, and the zones that its reads may use.
#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// The members in other zones than the engine's.
    far: MemberSet,
    /// Whether reads may overflow to those. Nothing overflows until the zones are known.
    may_cross: Option<bool>,
    /// The boot clock time until which the backlogs are measured.
    until_ms: u64,
    /// The time up to which the backlogs have been measured, while they are.
    measured: Option<Instant>,
    backlogs: [Backlog; MEMBERS_MAX as usize],
    /// When each member last answered a fetch that had waited, on the awake clock.
    answered_ms: [u64; MEMBERS_MAX as usize],
}

impl EngineCore {
    /// Names the members in other zones, and whether reads may overflow to them.
    pub(crate) fn set_read_zones(&mut self, far: MemberSet, may_cross: bool) {
        let overflow = &mut self.requests.hedges.overflow;
        (overflow.far, overflow.may_cross) = (far, Some(may_cross));
    }
}

impl Overflow {
    /// Returns whether [`Self::choose`] could prefer another member to `first`.
    #[inline]
    pub(super) fn has_choice(&self, first: &MemberProgress, time: &Time) -> bool {
        self.measured.is_some()
            || !self.far.and(first.alone).is_empty()
            || first.lag_tracker.trails(time)
    }

    pub(super) fn is_measuring(&self) -> bool {
        self.measured.is_some()
    }

    /// Chooses the member for a fetch among the `prompt` ones, which come nearest first. Returns it,
    /// and whether the fetch overflows to it.
    pub(super) fn choose<'a>(
        &self,
        prompt: impl Iterator<Item = &'a MemberProgress> + Clone,
        fetch: &Fetch,
        time: &Time,
    ) -> Option<(&'a MemberProgress, bool)> {
        let is_far = |member: &MemberProgress| self.far.contains(member.id);
        // Without a member in this zone, the read crosses a zone in any case.
        let may_cross = self.may_cross == Some(true) || prompt.clone().all(is_far);
        let allowed = prompt.filter(|it| may_cross || !is_far(it));
        let nearest = allowed.clone().min_by_key(|it| (it.lag_tracker.trails(time), is_far(it)))?;
        let is_light = self.backlog(nearest.id).fetches < LIGHT_READ_DEPTH;
        if is_light && !is_crowded(nearest, time) || waits_for_cpu(nearest, time) {
            return Some((nearest, false));
        }
        let work = work(fetch);
        let detour_us = self.backlog(nearest.id).head_start_us() + work * TRANSFER_US;
        let best = allowed.min_by_key(|it| {
            self.backlog(it.id).delay_us(work) + if it.id == nearest.id { 0 } else { detour_us }
        })?;
        Some((best, best.id != nearest.id))
    }

    /// Returns whether the queue of `busy` is long, and `spare` has room. That
    /// member may be sick, so it gets only a light load.
    pub(super) fn may_relieve(&self, spare: MemberId, busy: MemberId) -> bool {
        let may_cross = self.may_cross == Some(true) || self.far.contains(busy);
        (may_cross || !self.far.contains(spare))
            && self.backlog(spare).fetches < LIGHT_READ_DEPTH
            && self.backlog(busy).fetches > LIGHT_READ_DEPTH
            && self.backlog(busy).delay_us(0) >= RELIEF_MS * 1000
    }

    #[inline]
    pub(super) fn asked(&mut self, member: MemberId, fetch: &Fetch, time: &Time) {
        if self.measured.is_some() {
            self.advance(time);
            self.backlogs[usize::from(member.0)].add(work(fetch));
        }
    }

    #[inline]
    pub(super) fn answered(&mut self, member: MemberId, fetch: &Fetch, time: &Time) {
        if time.awake_ms >= fetch.asked_ms + OVERFLOW_GAIN_MS {
            self.until_ms = time.boot_ms + MEASURE_MS;
            self.answered_ms[usize::from(member.0)] = time.awake_ms;
        }
        if self.measured.is_some() {
            self.advance(time);
            let backlog = &mut self.backlogs[usize::from(member.0)];
            backlog.fetches = backlog.fetches.saturating_sub(1);
            backlog.owed = backlog.owed.saturating_sub(work(fetch));
            backlog.done += work(fetch) * SCALE;
        }
    }

    /// Describes a member's queue by the engine's own measurement. That includes the network, and is
    /// all there is without a report.
    pub(super) fn measured_queue(&self, member: MemberId, time: &Time) -> ReadQueue {
        let (backlog, answered_ms) =
            (self.backlog(member), self.answered_ms[usize::from(member.0)]);
        let has_stalled = backlog.fetches > 0 && time.awake_ms >= answered_ms + STALL_MS;
        let service_us = if has_stalled { u32::MAX.into() } else { backlog.unit_us() };
        let delay_us = backlog.delay_us(0);
        ReadQueue { delay_us, longest_ms: delay_us / 1000, service_us }
    }

    /// Starts or ends the measurement, and ages it. The backlogs are counted anew, because a fetch
    /// can end without an answer.
    pub(super) fn review(&mut self, ops: &OpTable, time: &Time) {
        if self.may_cross.is_none() || time.boot_ms >= self.until_ms {
            if self.measured.take().is_some() {
                self.backlogs.fill(Backlog::default());
            }
            return;
        }
        self.advance(time);
        for backlog in &mut self.backlogs {
            let [busy_us, done] = [backlog.busy_us, backlog.done].map(|it| it - it.div_ceil(DECAY));
            *backlog = Backlog { busy_us, done, ..Backlog::default() };
        }
        for (_, op) in ops.iter() {
            if matches!(op.kind, InFlightKind::Status { .. }) {
                continue;
            }
            for fetch in OpPart::ALL.into_iter().filter_map(|part| peek(&op.kind, part)) {
                for member in fetch.unanswered.iter() {
                    self.backlogs[usize::from(member.0)].add(work(fetch));
                }
                // Large reads in a long queue are answered less often than the measurement lasts.
                if !fetch.on.is_empty() && time.awake_ms >= fetch.asked_ms + OVERFLOW_GAIN_MS {
                    self.until_ms = time.boot_ms + MEASURE_MS;
                }
            }
        }
    }

    /// Returns the members whose disks the volume's reads use at present.
    pub(super) fn readers(&self, members: &Members) -> MemberSet {
        let streaming = members.iter().filter(|it| it.is(LinkState::Streaming));
        let nearest = streaming.map(|it| it.id).min_by_key(|id| self.far.contains(*id));
        members.which(|it| Some(it.id) == nearest || self.backlog(it.id).done >= SCALE)
    }

    fn backlog(&self, member: MemberId) -> &Backlog {
        &self.backlogs[usize::from(member.0)]
    }

    fn advance(&mut self, time: &Time) {
        let before = std::mem::replace(&mut self.measured, time.now);
        if let Some((before, now)) = before.zip(time.now).filter(|(before, now)| before < now) {
            let step_us = (now - before).as_micros().min(STEP_US_MAX) as u64;
            for backlog in self.backlogs.iter_mut().filter(|it| it.fetches > 0) {
                backlog.busy_us += step_us;
            }
        }
    }
}

/// Returns whether a member on this node has a drive that is neither capped nor behind.
fn waits_for_cpu(member: &MemberProgress, time: &Time) -> bool {
    member.is_local()
        && member.drive.fresh(time).is_some_and(|drive| {
            u64::from(drive.read_delay_us) < DRIVE_DELAY_US_MIN
                && u64::from(drive.service_us) < CAPPED_UNIT_US
        })
}

/// Returns whether the reads of several volumes make up a long queue at a member's drive.
fn is_crowded(member: &MemberProgress, time: &Time) -> bool {
    let drive = member.drive.fresh(time);
    drive.is_some_and(|it| it.volumes > 1 && u64::from(it.read_delay_us) >= RELIEF_MS * 1000)
}

/// The cost of a fetch, in small requests.
fn work(fetch: &Fetch) -> u64 {
    1 + fetch.len / BYTES_PER_REQUEST as u64
}
