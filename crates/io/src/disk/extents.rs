//! Shares the space of a raw device among the parts of a drive (ADR 0099).
//!
//! Each part sees a thinly provisioned device of its own ([`DevicePart`]), whose *extents* come from
//! one [`ExtentPool`]. A part can also return single *slots* of an extent, which the pool hands out
//! when it has no whole extent. A slot has at most one owner, even after a crash: a part uses it only
//! after its table lists it durably, and returns it only after its table has durably dropped it.

mod free;
mod list;
mod page;
mod part;
mod plan;
mod table;

pub use part::DevicePart;

use self::{
    free::FreeSpace,
    table::{ExtentTable, GROUP_EXTENTS, table_extent},
};
use crate::{Disk, OpenMode, signature::HeadAndTail};
use holdfast_types::DriveId;
use parking_lot::Mutex;
use std::io;

/// The usual unit in which parts take and return space. Their tables then need 256 KiB for each TiB.
pub const EXTENT_BYTES: u64 = 16 << 20;
const SLOT_BYTES: u64 = holdfast_types::SLOT_BYTES as u64;
const EXTENT_SLOTS: u32 = (EXTENT_BYTES / SLOT_BYTES) as u32;

/// The free extents of a device. Only allocations and discards take its lock.
pub struct ExtentPool {
    drive: DriveId,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    /// The number of extents on the device, including those of the tables.
    count: u32,
    free: FreeSpace,
    /// The tables of the parts that have not been opened.
    tables: Vec<Option<ExtentTable>>,
}

impl ExtentPool {
    /// Reads the tables of all parts of `drive`. A new drive has none yet. This call blocks.
    ///
    /// `reached_bytes` is the size to which each part is known to have grown. A zeroed page below that
    /// size is lost, although it looks like one that was never written. A lost page may list any extent
    /// that seems free, so the other parts then keep their extents and get no further ones.
    ///
    /// # Errors
    /// The tables contradict each other, or the device has shrunk.
    pub fn load(device: &mut dyn Disk, drive: DriveId, reached_bytes: &[u64]) -> io::Result<Self> {
        let file = device.open("extents", OpenMode::ReadOnly)?;
        let pool = Self { drive, state: Mutex::default() };
        pool.enlarge(device.len(file)?);
        let mut state = pool.state.lock();
        for table in table::load(device, file, drive, state.count, reached_bytes) {
            if let Err(extent) = table.claim(&mut state.free) {
                let message =
                    format!("extent {extent} is beyond the end of the device, or has two owners");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            state.tables.push(Some(table));
        }
        if state.tables.iter().flatten().any(|table| table.lost.is_some()) {
            state.free = FreeSpace::default();
        }
        drop(state);
        Ok(pool)
    }

    /// Adds the new extents of a device that now has `device_bytes`.
    pub fn enlarge(&self, device_bytes: u64) {
        // Other tools look for signatures at the end of a device, so no extent lies there.
        let count = (HeadAndTail::tail_at(device_bytes) / EXTENT_BYTES) as u32;
        let mut state = self.state.lock();
        let added = state.count..count;
        state
            .free
            .extents
            .extend(added.filter(|it| *it != table_extent(self.drive, it / GROUP_EXTENTS)));
        state.count = state.count.max(count);
    }

    /// The space that no part owns.
    pub fn free_bytes(&self) -> u64 {
        self.state.lock().free.usable_slots() * SLOT_BYTES
    }

    fn bytes(&self) -> u64 {
        u64::from(self.state.lock().count) * EXTENT_BYTES
    }
}
