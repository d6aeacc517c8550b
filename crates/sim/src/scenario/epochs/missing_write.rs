//! An acknowledged write that no reachable replica holds. The next engine must commit nothing.
//!
//! Recovery has several defences against this, which cover for each other under random faults. Each
//! situation here leaves only one of them. Two record no progress, like a cluster below level 8.

use super::World;
use crate::invariants::Violation;

/// The replicas in these situations.
pub(super) const MEMBERS: usize = 3;
/// Enough ticks for an absent member to be overdue and removed, and for an epoch to start after that.
const ROUNDS: u32 = 30;
/// A write may have to reserve space before it is appended.
const WRITE_ROUND_TRIPS: u32 = 2;

impl World {
    /// Runs the situation that `seed` selects.
    pub(super) fn miss_a_write(&mut self, seed: u64) -> Result<(), Violation> {
        self.bootstrap(MEMBERS)?;
        self.quiesce()?;
        match seed % 3 {
            0 => self.damage_a_holder(),
            1 => self.lose_both_holders(),
            _ => self.roll_back_all(),
        }
    }

    /// One holder is away, and the other has lost the write with the damaged end of its log.
    fn damage_a_holder(&mut self) -> Result<(), Violation> {
        let image = self.replicas[1].disk.power_cut(self.rng.bits());
        self.write_to(&[0, 1])?;
        self.crash_engine(0)?;
        self.restore_disk(1, image)?;
        self.damaged = Some(1);
        self.recover_with(&[1, 2])
    }

    /// The holders fail one after the other. The set must not shrink in between, because the
    /// lagging member alone would then intersect every quorum.
    fn lose_both_holders(&mut self) -> Result<(), Violation> {
        self.write_to(&[0, 1])?;
        self.disconnect(0, 1)?;
        for _ in 0..ROUNDS {
            // The lagging member stays connected, but receives nothing.
            self.run_round(0, &[0])?;
            if self.counters.set_shrunk > 0 {
                break;
            }
        }
        self.crash_engine(0)?;
        self.recover_with(&[2])
    }

    /// All voters answer and agree with each other, so only the recorded commit shows the loss.
    fn roll_back_all(&mut self) -> Result<(), Violation> {
        let images: [_; MEMBERS] =
            std::array::from_fn(|member| self.replicas[member].disk.power_cut(self.rng.bits()));
        self.write_to(&[0, 1, 2])?;
        self.record_progress(0);
        self.crash_engine(0)?;
        for (member, image) in images.into_iter().enumerate() {
            self.restore_disk(member, image)?;
        }
        self.recover_with(&[0, 1, 2])
    }

    fn write_to(&mut self, members: &[usize]) -> Result<(), Violation> {
        self.write(0)?;
        for _ in 0..WRITE_ROUND_TRIPS {
            members.iter().try_for_each(|member| self.deliver_all(0, *member))?;
        }
        Ok(())
    }

    /// Runs a second engine that hears only these members. Any commit of it violates I3.
    fn recover_with(&mut self, members: &[usize]) -> Result<(), Violation> {
        self.start_next_epoch()?;
        (0..ROUNDS).try_for_each(|_| self.run_round(1, members))
    }
}
