//! Records that no quorum has space for (ADR 0070). Random faults lead to these situations only
//! once in hundreds of seeds, so these steps arrange them.

use super::{HISTORY, QUIESCENCE_ROUNDS, Replica, World};
use crate::{
    invariants::{Violation, liveness},
    scenario::disk_store::await_volume,
};
use holdfast_meta::{Command, FeatureLevel};
use holdfast_replica::{NewVolume, Tag};
use holdfast_types::{BlockRange, ReplicaId, SlotNo, StripeId};

const OTHER_VOLUME: StripeId = StripeId::from_u128(4);
/// The time after which the engine has seen enough refusals to regard a replica as full.
const FULL_MS: u64 = 3000;

impl World {
    /// Delivers a write to one replica. The others restart, which cancels the space credits that
    /// they had granted, and another volume reserves all their free space. The next engine must
    /// still bring all replicas in sync.
    pub(super) fn recover_on_full_disks(&mut self, members: usize) -> Result<(), Violation> {
        self.bootstrap(members)?;
        self.quiesce()?;
        self.write(0)?;
        self.deliver_all(0, 0)?;
        for member in 1..members {
            self.lose_power(member)?;
            self.replicas[member].reserve_all()?;
        }
        self.quiesce()
    }

    /// Delivers a write to one of three replicas. The second stops answering and the third is
    /// full, so the set shrinks to the first, which commits the write. The write must be
    /// acknowledged when the second replica is back, and not earlier (ADR 0086).
    pub(super) fn shrink_under_a_write(&mut self) -> Result<(), Violation> {
        self.bootstrap(3)?;
        // Two members leave in one change.
        self.accepted(&Command::RaiseFeatureLevel { level: FeatureLevel::V6 });
        self.quiesce()?;
        self.write(0)?;
        self.lose_power(2)?;
        self.replicas[2].reserve_all()?;
        let until_ms = self.now_ms + FULL_MS;
        self.run_with(&[0, 2], "time stands still", |world| world.now_ms >= until_ms)?;
        self.disconnect(0, 1)?;
        self.run_with(&[0, 2], "the write is not committed", |world| {
            let engine = &world.engines[0].core;
            engine.commit_lsn() == engine.last_lsn()
        })?;
        self.run_with(&[0, 1, 2], "the write is not acknowledged", |world| {
            world.counters.writes_acked > 0
        })
    }

    /// Runs the first engine with only these members, until it has `reached` a state.
    fn run_with(
        &mut self,
        members: &[usize],
        failure: &str,
        reached: impl Fn(&Self) -> bool,
    ) -> Result<(), Violation> {
        for _ in 0..QUIESCENCE_ROUNDS {
            self.run_round(0, members)?;
            if reached(self) {
                return Ok(());
            }
        }
        Err(liveness::overdue(failure))
    }
}

impl Replica {
    fn reserve_all(&mut self) -> Result<(), Violation> {
        let Self { disk_store, disk, .. } = self;
        let (tag, stripe, replica) = (Tag(u64::MAX - 1), OTHER_VOLUME, ReplicaId::from_u128(5));
        let new =
            NewVolume { stripe, replica, history: HISTORY, blocks: 1 << 20, encrypted: false };
        disk_store.create_volume(tag, &new);
        await_volume(disk_store, disk)?;
        for slot in 0..disk_store.credits().slots {
            disk_store.reserve(tag, stripe, BlockRange::new(SlotNo::new(slot).first_block(), 1));
        }
        Ok(())
    }
}
