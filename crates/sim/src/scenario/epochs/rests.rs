//! A volume without any fault that is idle most of the time. Its replica set must never change.

use super::World;
use crate::invariants::{Violation, i20_nothing_without_a_cause::unexplained};
use std::ops::Range;

const WRITES: u32 = 12;
/// The time until a write reaches the replicas. If it is long, no commit notice is left for a tick.
const DELIVERY_MS: Range<u64> = 0..100;
/// The ticks of a rest, which is often longer than a replica may be late.
const REST_TICKS: Range<u64> = 0..30;

impl World {
    pub(super) fn rest_between_writes(&mut self, members: usize) -> Result<(), Violation> {
        self.bootstrap(members)?;
        self.quiesce()?;
        for _ in 0..WRITES {
            self.write(0)?;
            self.now_ms += self.rng.within(DELIVERY_MS);
            (0..members).try_for_each(|member| self.deliver_all(0, member))?;
            (0..self.rng.within(REST_TICKS)).try_for_each(|_| self.time_passes())?;
            if self.engines[0].proposed.is_some() {
                return Err(unexplained("a replica is demoted"));
            }
        }
        Ok(())
    }
}
