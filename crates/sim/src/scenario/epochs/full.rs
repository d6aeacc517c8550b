//! A recovery whose best log ends with a record that no quorum has space for (ADR 0070). Random
//! faults lead to this only once in hundreds of seeds, so these steps arrange it.

use super::{HISTORY, Replica, World};
use crate::{invariants::Violation, scenario::disk_store::await_volume};
use holdfast_replica::{NewVolume, Tag};
use holdfast_types::{BlockRange, ReplicaId, SlotNo, VolumeId};

const OTHER_VOLUME: VolumeId = VolumeId::from_u128(4);

impl World {
    /// Delivers a write to one replica. The others restart, which cancels the space credits that
    /// they had granted, and another volume reserves all their free space. The next engine must
    /// still bring all replicas in sync.
    pub(super) fn recover_on_full_disks(&mut self, members: usize) -> Result<(), Violation> {
        self.bootstrap(members)?;
        self.quiesce()?;
        self.write(0)?;
        while self.engines[0].members[0].has_messages() {
            self.deliver_to_replica(0, 0)?;
            self.deliver_to_engine(0, 0)?;
        }
        for member in 1..members {
            self.lose_power(member)?;
            self.replicas[member].reserve_all()?;
        }
        self.quiesce()
    }
}

impl Replica {
    fn reserve_all(&mut self) -> Result<(), Violation> {
        let Self { disk_store, disk, .. } = self;
        let (tag, volume, replica) = (Tag(u64::MAX - 1), OTHER_VOLUME, ReplicaId::from_u128(5));
        let new =
            NewVolume { volume, replica, history: HISTORY, blocks: 1 << 20, encrypted: false };
        disk_store.create_volume(tag, &new);
        await_volume(disk_store, disk)?;
        for slot in 0..disk_store.credits().slots {
            disk_store.reserve(tag, volume, BlockRange::new(SlotNo::new(slot).first_block(), 1));
        }
        Ok(())
    }
}
