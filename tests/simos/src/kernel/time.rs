//! Sleeps, futexes and timer files.

use super::descriptors::Object;
use super::{Alarm, Channel, Halt, Kernel, Outcome, has};
use crate::host::{clock, memory};
use crate::units::{MICROSECOND, MILLISECOND, Nanos, SECOND};
use libc::c_int;
use rustix::io::{Errno, Result};

/// A thread that yields is polling, so it sleeps instead, which lets the clock jump.
pub(crate) const YIELD_TIME: Nanos = 50 * MICROSECOND;

/// Reads an optional `timespec`.
pub(crate) fn timespec(address: u64) -> Result<Option<Nanos>> {
    let fields = (address != 0).then(|| memory::words(address)).transpose()?;
    Ok(fields.map(|[seconds, ns]| seconds.saturating_mul(SECOND).saturating_add(ns)))
}

/// Converts the timeout of poll(2).
pub(crate) fn milliseconds(timeout: u64) -> Option<Nanos> {
    u64::try_from(timeout as c_int).ok().map(|ms| ms * MILLISECOND)
}

/// The time until a `timespec`, which is a duration unless it belongs to a clock.
pub(crate) fn time_until(address: u64, clock: Option<c_int>) -> Result<Option<Nanos>> {
    Ok(timespec(address)?.map(|it| it.saturating_sub(clock.map_or(0, clock::read))))
}

impl Kernel {
    pub(super) fn sleep(&mut self, time: Option<Nanos>) -> Outcome {
        if self.has_timed_out(time) { Ok(0) } else { self.wait(&[]) }
    }

    pub(super) fn futex(
        &mut self,
        address: u64,
        operation: u64,
        value: u32,
        timeout: u64,
    ) -> Outcome {
        let is_wall = has(operation, libc::FUTEX_CLOCK_REALTIME);
        let clock = match operation as c_int & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => {
                return Ok(self.wake_some(Channel::Futex(address), value.into()));
            }
            libc::FUTEX_WAIT => None,
            libc::FUTEX_WAIT_BITSET if is_wall => Some(libc::CLOCK_REALTIME),
            libc::FUTEX_WAIT_BITSET => Some(libc::CLOCK_MONOTONIC),
            _ => return Err(Halt::Unsupported),
        };
        let has_changed = memory::int(address)? != value;
        if self.has_timed_out(time_until(timeout, clock)?) && !has_changed {
            Err(Errno::TIMEDOUT.into())
        } else if self.progress().has_waited {
            Ok(0)
        } else if has_changed {
            Err(Errno::AGAIN.into())
        } else {
            self.wait(&[Channel::Futex(address)])
        }
    }

    /// Implements timerfd_settime(2) for monotonic timers that fire once.
    pub(super) fn set_timer(&mut self, fd: u64, flags: u64, new: u64, old: u64) -> Outcome {
        let file = self.file(fd)?;
        let (Object::Timer(expiry), Some(0)) = (&mut self.files[file].object, timespec(new)?)
        else {
            return Err(Halt::Unsupported);
        };
        let [seconds, ns] =
            clock::timespec(expiry.map_or(0, |it| it.due.saturating_sub(clock::now())));
        memory::put_words(old, &[0, 0, seconds, ns])?;
        self.alarms.cancel(expiry.take());
        if timespec(new + 16)? != Some(0) {
            let left = time_until(
                new + 16,
                has(flags, libc::TFD_TIMER_ABSTIME).then_some(libc::CLOCK_MONOTONIC),
            )?;
            *expiry = left
                .map(|it| self.alarms.add(clock::now().saturating_add(it), Alarm::TimerFile(file)));
        }
        Ok(0)
    }
}
