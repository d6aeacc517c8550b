//! A volume's limits on requests and bytes, which the engines of its stripes share (ADR 0098).
//!
//! If they all waited for the same debt to end, the one that wakes first would take every token. An
//! engine that must wait therefore pays for its next request in advance, which moves the others
//! behind it. It holds one such reservation at a time, so the stripes are served round-robin, and
//! none waits for the thread of another.

use super::{THROTTLE_WAIT_MAX, bucket::TokenBucket};
use holdfast_block::Request;
use holdfast_types::Qos;
use parking_lot::Mutex;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The token buckets of a volume's limits on requests and on bytes. All its stripes draw on them, so
/// that a load on one stripe gets the whole allowance. A volume without limits never takes the lock.
#[derive(Clone, Debug, Default)]
pub struct SharedLimits(Arc<Mutex<[TokenBucket; 2]>>);

/// The right to start one request.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    due: Instant,
    /// The tokens that were taken from each bucket.
    paid: [u64; 2],
}

/// One engine's use of its volume's limits.
#[derive(Debug, Default)]
pub(super) struct Limits {
    buckets: SharedLimits,
    is_shared: bool,
    /// The rate of each bucket, or 0 for no limit.
    rates: [u64; 2],
    reservation: Option<Reservation>,
}

impl Limits {
    pub(super) fn share(&mut self, buckets: SharedLimits) {
        (self.buckets, self.is_shared) = (buckets, true);
    }

    pub(super) fn configure(&mut self, qos: Qos) {
        let rates = [qos.max_iops, qos.max_bytes_per_s];
        if std::mem::replace(&mut self.rates, rates) != rates {
            self.reservation = None;
        }
        for (bucket, rate) in self.buckets.0.lock().iter_mut().zip(rates) {
            bucket.configure(rate, Duration::from_secs(qos.burst_seconds.into()));
        }
    }

    #[inline]
    pub(super) fn are_set(&self) -> bool {
        self.rates != [0; 2]
    }

    /// Returns the time until which `request` must wait, if it must.
    pub(super) fn delay(&mut self, request: &Request, now: Instant) -> Option<Instant> {
        if self.reservation.is_none() {
            let mut buckets = self.buckets.0.lock();
            let due = buckets.iter().filter_map(|it| it.in_debt_until(now)).max()?;
            if !self.is_shared {
                return Some(due);
            }
            let paid = tokens(request);
            buckets.iter_mut().zip(paid).for_each(|(bucket, count)| bucket.reserve(count, now));
            self.reservation = Some(Reservation { due, paid });
        }
        let due = self.reservation?.due.min(request.context.arrived + THROTTLE_WAIT_MAX);
        (due > now).then_some(due)
    }

    /// Charges a request that starts, less what the reservation has paid.
    pub(super) fn charge(&mut self, request: &Request, now: Instant) {
        let (reservation, tokens) = (self.reservation.take(), tokens(request));
        for (index, bucket) in self.buckets.0.lock().iter_mut().enumerate() {
            let rest = tokens[index].saturating_sub(reservation.map_or(0, |it| it.paid[index]));
            // A request that starts before its time caps the debt, which could otherwise grow forever.
            match reservation {
                Some(it) if it.due <= now => bucket.reserve(rest, now),
                _ => bucket.take(rest, now),
            }
        }
    }
}

fn tokens(request: &Request) -> [u64; 2] {
    [u64::from(!request.context.is_continuation), request.charge_bytes() as u64]
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_block::{Context, Op};

    /// Keeps eight stripes busy for 80 s, and always wakes them in the same order. Returns the
    /// requests that each has started.
    fn compete(qos: Qos, len: u32) -> [u64; 8] {
        let (shared, start) = (SharedLimits::default(), Instant::now());
        let mut stripes = [0; 8].map(|started: u64| {
            let mut limits = Limits::default();
            limits.share(shared.clone());
            limits.configure(qos);
            (limits, started)
        });
        for now in (0..80_000).map(|ms| start + Duration::from_millis(ms)) {
            let (context, op) = (Context::new(now, None), Op::Read { offset: 0, len });
            let request = Request { tag: 0, context, op };
            for (limits, started) in &mut stripes {
                while limits.delay(&request, now).is_none() {
                    limits.charge(&request, now);
                    *started += 1;
                }
            }
        }
        stripes.map(|(_, started)| started)
    }

    #[test]
    fn busy_stripes_get_equal_parts_of_either_limit() {
        let started = compete(Qos { max_iops: 200, ..Qos::default() }, 4096);
        assert!(started.iter().all(|it| it.abs_diff(2000) <= 15), "{started:?}");
        // These reservations add up to more than the debt that one request may leave.
        let started = compete(Qos { max_bytes_per_s: 1 << 20, ..Qos::default() }, 1 << 20);
        assert!(started.iter().all(|it| it.abs_diff(10) <= 1), "{started:?}");
    }
}
