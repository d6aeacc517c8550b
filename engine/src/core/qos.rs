//! Quality of service: decides whether a request may start yet (ADR 0062).
//!
//! A request waits in its session's queue for the volume's limits (`limits`), or for the volume's
//! share of its disks. The replicas derive the shares from the load that each engine measures
//! (`meter`) and reports. Throttling only delays requests, and never those that have started.

mod bucket;
mod limits;
mod meter;

pub use limits::SharedLimits;

use super::{
    CommandBuffer, EngineCommand, EngineCore, LinkState, MEMBERS_MAX, MemberId, MemberSet, Members,
    stats::VolumeStats, trailing::Writers,
};
use bucket::TokenBucket;
use holdfast_block::{Op, Request, SessionId};
use holdfast_types::Qos;
use holdfast_wire::{BYTES_PER_REQUEST, ClientLoad, DiskShare, REQUEST_DEPTH};
use limits::Limits;
use meter::{Direction, LoadMeter};
use std::time::{Duration, Instant};

/// A request that has waited this long starts regardless of limits and shares. Together with a
/// token bucket's longest delay (`DEBT_MAX`), this stays below the 30 s after which SCSI initiators
/// and guests give up.
pub const THROTTLE_WAIT_MAX: Duration = Duration::from_secs(20);
/// Each multiple of this size in a discard adds the cost of one small request. A volume that trims would otherwise count as light, and throttle the others.
const DISCARDED_BYTES_PER_REQUEST: u64 = 16 << 20;
/// A longer discard adds no depth, because only a part of it is at the disks at a time.
const DISCARDED_BYTES_MAX: u64 = 2 << 30;
/// A share is dropped unless its replica confirms it within this time.
const DISK_SHARE_LIFETIME: Duration = Duration::from_millis(500);

/// The bit that marks the id of a session whose requests use only the disk capacity that clients
/// leave idle, such as the reads of a backup. They are exempt from the volume's limits.
pub const BACKGROUND_SESSION: u64 = 1 << 62;

/// An engine's quality of service configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QosConfig {
    /// The volume's settings.
    pub qos: Qos,
    /// Whether every node accepts load reports. Until then, only local replicas receive them.
    pub reports_to_peers: bool,
    /// Whether every node can report on its drives. Until then, only local replicas do.
    pub peers_report_drives: bool,
}

/// The reason why requests are waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ThrottleCause {
    Limit,
    DiskShare,
}

/// What a started request adds to the volume's load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadCharge(Option<(Direction, u32)>);

impl EngineCore {
    pub(crate) fn share_limits(&mut self, limits: SharedLimits) {
        self.requests.throttle.limits.share(limits);
    }
}

/// The limits, shares and measured load of one volume.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The settings. The engine reports no load until it has received them.
    config: Option<QosConfig>,
    limits: Limits,
    background_bytes: TokenBucket,
    /// The limit on writes that lets a member catch up (`trailing`).
    writes: TokenBucket,
    /// The cost of all client writes, in small writes.
    written: u64,
    /// Each member's latest share, and when it arrived.
    shares: [Option<(DiskShare, Instant)>; MEMBERS_MAX as usize],
    /// The lowest depth limit in `shares`.
    depth_max: Option<u32>,
    /// The time until which throttling is suspended.
    lifted_until: Option<Instant>,
    /// Why the last attempt to start the queued client requests stopped.
    cause: Option<ThrottleCause>,
    /// The direction and the depth of the request at which it stopped.
    held: Option<(Direction, u32)>,
    /// The last turn until which client requests had waited for the volume's limits.
    limited_at: Option<Instant>,
    /// The time at which to retry the queued requests, unless a reply triggers the retry earlier.
    retry_at: Option<Instant>,
    /// Whether a background request has started since the last report.
    has_background: bool,
    meter: LoadMeter,
}

impl Throttle {
    pub(super) fn configure(&mut self, config: QosConfig) {
        self.limits.configure(config.qos);
        self.config = Some(config);
    }

    /// Describes the clients, who have `requests` in flight or waiting.
    pub(super) fn writers(&self, requests: usize) -> Writers {
        let share = self.depth_max.map(|depth| depth / REQUEST_DEPTH);
        Writers { written: self.written, requests: requests as u64, share }
    }

    pub(super) fn limit_writes(&mut self, rate: Option<u64>) {
        if rate.is_some() || self.writes.is_limited() {
            self.writes.configure(rate.unwrap_or(0), Duration::ZERO);
        }
    }

    pub(super) fn lift(&mut self, until: Instant) {
        self.lifted_until = Some(until);
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns whether client requests are waiting, which a new one must not overtake.
    pub(super) fn is_holding(&self) -> bool {
        self.cause.is_some()
    }

    /// Returns the part of a wait until `now` that the volume's own limits cannot explain.
    pub(super) fn unexplained(&self, waited: Duration, now: Instant) -> Duration {
        let unlimited = match (self.cause, self.limited_at) {
            (Some(ThrottleCause::Limit), _) => Duration::ZERO,
            (_, Some(at)) => now.saturating_duration_since(at),
            (_, None) => waited,
        };
        unlimited.clamp(waited.saturating_sub(THROTTLE_WAIT_MAX + bucket::DEBT_MAX), waited)
    }

    /// Begins a new attempt to start the queued requests.
    pub(super) fn retry(&mut self) {
        (self.cause, self.retry_at) = (None, None);
    }

    /// Returns whether a request may start now. If not, it notes the cause and the time to retry.
    #[inline]
    pub(super) fn allows(&mut self, session: SessionId, request: &Request) -> bool {
        let is_limited = self.limits.are_set() || self.writes.is_limited();
        if !is_limited && self.depth_max.is_none() && !is_background(session) {
            return true;
        }
        self.check_limits(session, request)
    }

    fn check_limits(&mut self, session: SessionId, request: &Request) -> bool {
        let (Some(now), Some((direction, depth))) = (self.meter.now(), cost(request)) else {
            return true;
        };
        if self.lifted_until > Some(now) || now >= request.context.arrived + THROTTLE_WAIT_MAX {
            return true;
        }
        let in_debt_until = match is_background(session) {
            true => self.background_bytes.in_debt_until(now),
            false if !self.limits.are_set() => None,
            false => self.limits.delay(request, now),
        };
        self.retry_at = self.retry_at.into_iter().chain(in_debt_until).min();
        if is_background(session) {
            return in_debt_until.is_none();
        }
        let yields_until =
            self.writes.in_debt_until(now).filter(|_| matches!(direction, Direction::Write));
        self.retry_at = self.retry_at.into_iter().chain(yields_until).min();
        let in_flight = self.meter.depth();
        let cause = match self.depth_max {
            _ if in_debt_until.is_some() => ThrottleCause::Limit,
            _ if yields_until.is_some() => ThrottleCause::DiskShare,
            Some(most) if in_flight > 0 && in_flight + depth > most => ThrottleCause::DiskShare,
            _ => return true,
        };
        (self.cause, self.held) = (Some(cause), Some((direction, depth)));
        false
    }

    /// Charges a request to the limits. Pass the result to [`Self::started`] if it goes to a disk.
    #[inline]
    pub(super) fn charge(&mut self, session: SessionId, request: &Request) -> LoadCharge {
        let (Some(now), Some(cost)) = (self.meter.now(), cost(request)) else {
            return LoadCharge(None);
        };
        if is_background(session) {
            self.has_background = true;
            self.background_bytes.take(request.charge_bytes() as u64, now);
            return LoadCharge(None);
        }
        if self.limits.are_set() {
            self.limits.charge(request, now);
        }
        if let (Direction::Write, _) = cost {
            let writes = (1 + request.charge_bytes() / BYTES_PER_REQUEST) as u64;
            self.written += writes;
            self.writes.take(writes, now);
        }
        LoadCharge(Some(cost))
    }

    pub(super) fn started(&mut self, charge: LoadCharge) {
        if let Some((direction, depth)) = charge.0 {
            self.meter.started(direction, depth);
        }
    }

    pub(super) fn ended(&mut self, charge: LoadCharge) {
        if let Some((direction, depth)) = charge.0 {
            self.meter.ended(direction, depth);
        }
    }

    /// Accounts for the time since the last turn, in which `waiting` requests were queued. Returns
    /// whether [`Self::report`] is due.
    #[inline]
    pub(super) fn tick(&mut self, now: Instant, waiting: usize, stats: &mut VolumeStats) -> bool {
        // Requests that wait for the volume's own limits do not count as demand on the disks.
        let held = self.held.filter(|_| self.cause == Some(ThrottleCause::DiskShare));
        let demand = held.map(|(direction, depth)| (direction, u64::from(depth) * waiting as u64));
        let elapsed_ns = self.meter.advance(now, demand);
        if let Some(cause) = self.cause {
            stats.throttled(cause, elapsed_ns);
            if cause == ThrottleCause::Limit {
                self.limited_at = Some(now);
            }
        }
        self.meter.is_due()
    }

    /// Reports the load to every member that has promised, and drops the shares that have expired.
    pub(super) fn report(
        &mut self,
        members: &Members,
        (readers, reads_wait): (MemberSet, bool),
        now: Instant,
        out: &mut CommandBuffer,
    ) {
        let Some(config) = self.config else { return };
        self.apply_shares(now);
        let has_background = std::mem::take(&mut self.has_background);
        let Some(sample) = self.meter.take_sample(has_background) else { return };
        for member in members.iter() {
            let has_promised = member.is(LinkState::Streaming) || member.is(LinkState::Behind);
            if !has_promised || !(member.is_local() || config.reports_to_peers) {
                continue;
            }
            // Writes go to every member, and any read may go to any of the readers.
            let reads = readers.contains(member.id);
            let load = ClientLoad {
                weight: config.qos.weight,
                depth: if reads { sample.depth } else { sample.write_depth },
                slowdown_percent: sample.slowdown_percent,
                has_background: has_background && reads,
                wants_report: member.is_local() || config.peers_report_drives,
            };
            // A read that waits needs to know whether another drive would be faster.
            if load.depth > 0 || load.has_background || reads_wait && load.wants_report {
                out.push(EngineCommand::Load { member: member.id, load });
            }
        }
    }

    /// Records a member's reply to a load report.
    pub(super) fn set_disk_share(&mut self, member: MemberId, share: DiskShare) {
        if let (Some(now), Some(held)) =
            (self.meter.now(), self.shares.get_mut(usize::from(member.0)))
        {
            *held = Some((share, now));
            self.apply_shares(now);
        }
    }

    fn apply_shares(&mut self, now: Instant) {
        let current =
            self.shares.iter().flatten().filter(|(_, at)| now < *at + DISK_SHARE_LIFETIME);
        self.depth_max = current.clone().filter_map(|(share, _)| share.depth).min();
        let rate = current.filter_map(|(share, _)| share.background_bytes_per_s).min();
        self.background_bytes.set_smooth_rate(rate.unwrap_or(0));
    }
}

pub(super) fn is_background(session: SessionId) -> bool {
    session.0 & BACKGROUND_SESSION != 0
}

/// Returns the direction and the depth of a request, or `None` if it is free.
#[inline]
fn cost(request: &Request) -> Option<(Direction, u32)> {
    let direction = match request.op {
        Op::Flush | Op::Identify(_) | Op::Status { .. } => return None,
        Op::Read { .. } => Direction::Read,
        Op::Write { .. } | Op::CompareAndWrite { .. } => Direction::Write,
        Op::Discard { len, .. } | Op::WriteZeroes { len, .. } => {
            let requests = 1 + len.min(DISCARDED_BYTES_MAX) / DISCARDED_BYTES_PER_REQUEST;
            return Some((Direction::Write, requests as u32 * REQUEST_DEPTH));
        }
    };
    Some((direction, (1 + request.charge_bytes() / BYTES_PER_REQUEST) as u32 * REQUEST_DEPTH))
}
