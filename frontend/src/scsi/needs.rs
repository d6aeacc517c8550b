//! The preconditions of a command: access rights, a loaded medium, a valid range and write data.

use super::{
    ExpectedTransfer, UnitIdentity,
    cdb::{Blocks, ByteCheck, Cdb},
    inquiry::{ATOMIC_WRITE_BYTES, compare_blocks_max},
    multi_step::{CHUNK_BYTES, SAME_BYTES_MAX},
    nexus::TRANSFER_BYTES_MAX,
    sense::Sense,
};
use holdfast_block::Geometry;

/// The access that a command needs under another nexus's reservation (SPC-4, table 67; SBC-3, table
/// 13).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    /// The command is allowed under any persistent reservation.
    None,
    /// The command reads data, or information that only readers need.
    Read,
    /// The command writes data, or changes state that affects other initiators.
    Write,
}

impl Cdb {
    /// Returns the access that persistent reservations must grant.
    pub(super) fn right(&self) -> RequiredAccess {
        match self {
            Self::TestUnitReady
            | Self::RequestSense { .. }
            | Self::Inquiry { .. }
            | Self::ReportLuns { .. }
            | Self::Reserve
            | Self::Release
            | Self::StartStop { load: None | Some(true) }
            | Self::PreventRemoval(false)
            | Self::ReadCapacity10
            | Self::ReadCapacity16 { .. }
            | Self::TargetPortGroups { .. }
            | Self::ReserveIn { .. }
            | Self::ReserveOut { .. } => RequiredAccess::None,
            Self::ModeSense { .. }
            | Self::LbaStatus { .. }
            | Self::ReadDefects { .. }
            | Self::Read(_)
            | Self::Verify(..)
            | Self::PreFetch(_)
            | Self::SupportedOpcodes { .. }
            | Self::SupportedFunctions { .. } => RequiredAccess::Read,
            Self::ModeSelect { .. }
            | Self::StartStop { load: Some(false) }
            | Self::PreventRemoval(true)
            | Self::Write(_)
            | Self::WriteAtomic(_)
            | Self::WriteAndVerify(..)
            | Self::OrWrite(_)
            | Self::CompareAndWrite(_)
            | Self::WriteSame(..)
            | Self::Unmap { .. }
            | Self::SynchronizeCache(_) => RequiredAccess::Write,
        }
    }

    /// Returns whether the command needs a loaded medium.
    pub(super) fn needs_medium(&self) -> bool {
        !matches!(
            self,
            Self::RequestSense { .. }
                | Self::Inquiry { .. }
                | Self::ReportLuns { .. }
                | Self::ModeSense { .. }
                | Self::ModeSelect { .. }
                | Self::Reserve
                | Self::Release
                | Self::StartStop { .. }
                | Self::PreventRemoval(_)
                | Self::TargetPortGroups { .. }
                | Self::ReserveIn { .. }
                | Self::ReserveOut { .. }
                | Self::SupportedOpcodes { .. }
                | Self::SupportedFunctions { .. }
        )
    }

    /// Returns whether the command may modify the volume's data.
    pub(super) fn writes(&self) -> bool {
        matches!(
            self,
            Self::Write(_)
                | Self::WriteAtomic(_)
                | Self::WriteAndVerify(..)
                | Self::OrWrite(_)
                | Self::CompareAndWrite(_)
                | Self::WriteSame(..)
                | Self::Unmap { .. }
        )
    }

    /// Returns the block range that the command addresses.
    fn blocks(&self) -> Option<Blocks> {
        match self {
            Self::Read(blocks)
            | Self::Write(blocks)
            | Self::WriteAtomic(blocks)
            | Self::WriteAndVerify(blocks, _)
            | Self::Verify(blocks, _)
            | Self::OrWrite(blocks)
            | Self::CompareAndWrite(blocks)
            | Self::WriteSame(blocks, _)
            | Self::PreFetch(blocks)
            | Self::SynchronizeCache(blocks) => Some(*blocks),
            Self::LbaStatus { lba, .. } => Some(Blocks { lba: *lba, count: 1 }),
            _ => None,
        }
    }
}

/// The transfer and memory requirements of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommandNeeds {
    /// The command, truncated to the blocks for which the initiator has data.
    pub(super) cdb: Cdb,
    /// The untruncated transfer length in bytes, if it is known before the command runs.
    pub(super) full: u32,
    /// The number of bytes to receive from the initiator.
    pub(super) wants: u32,
    /// The volume offset of the first byte.
    pub(super) offset: u64,
    /// The bytes of memory that the command holds, including the received data.
    pub(super) holds: usize,
}

/// A command that cannot run, with its transfer length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RejectedCommand {
    pub(super) sense: Sense,
    pub(super) full: u32,
}

impl From<Sense> for RejectedCommand {
    fn from(sense: Sense) -> Self {
        Self { sense, full: 0 }
    }
}

/// Validates a command against the volume's geometry and the initiator's expected transfer.
pub(super) fn demand(
    identity: &UnitIdentity,
    cdb: Cdb,
    expected: ExpectedTransfer,
    geometry: &Geometry,
) -> Result<CommandNeeds, RejectedCommand> {
    let block = u64::from(geometry.logical_block_bytes);
    let offered = expected.out_bytes();
    let mut demand = CommandNeeds { cdb, full: 0, wants: 0, offset: 0, holds: 0 };
    let length_field = |cdb: &Cdb| match cdb {
        Cdb::CompareAndWrite(_) => Sense::cdb(13),
        _ => Sense::cdb(7),
    };
    if let Some(Blocks { lba, count }) = cdb.blocks() {
        let all = geometry.size_bytes / block;
        if lba.checked_add(count).is_none_or(|end| end > all) {
            return Err(Sense::LBA_OUT_OF_RANGE.into());
        }
        demand.offset = lba * block;
        let most = match cdb {
            Cdb::CompareAndWrite(_) => u64::from(compare_blocks_max(identity)) * block,
            // A count of zero extends to the end of the volume (SBC-3, 6.6.3: `WSNZ`).
            Cdb::WriteSame(_, same) => {
                let count = if count == 0 { all - lba } else { count };
                demand.cdb = Cdb::WriteSame(Blocks { lba, count }, same);
                if count * block > u64::from(SAME_BYTES_MAX) {
                    return Err(length_field(&cdb).into());
                }
                u64::MAX
            }
            Cdb::PreFetch(_) | Cdb::SynchronizeCache(_) => u64::MAX,
            _ => u64::from(TRANSFER_BYTES_MAX.min(geometry.max_request_bytes)),
        };
        if count * block > most {
            return Err(length_field(&cdb).into());
        }
    }
    match cdb {
        Cdb::Read(blocks) => {
            demand.full = (blocks.count * block) as u32;
            demand.holds = demand.full as usize;
        }
        Cdb::Write(blocks)
        | Cdb::WriteAndVerify(blocks, _)
        | Cdb::Verify(blocks, ByteCheck::All)
        | Cdb::OrWrite(blocks) => {
            demand.full = (blocks.count * block) as u32;
            demand.wants = demand.full.min(offered);
            if !u64::from(demand.wants).is_multiple_of(block) {
                return Err(RejectedCommand { sense: Sense::INFORMATION_UNIT, full: demand.full });
            }
            let fewer = Blocks { count: u64::from(demand.wants) / block, ..blocks };
            demand.cdb = match cdb {
                Cdb::Write(_) => Cdb::Write(fewer),
                Cdb::WriteAndVerify(_, check) => Cdb::WriteAndVerify(fewer, check),
                Cdb::Verify(_, check) => Cdb::Verify(fewer, check),
                _ => Cdb::OrWrite(fewer),
            };
        }
        Cdb::WriteAtomic(blocks) => {
            let (page, bytes) = (u64::from(ATOMIC_WRITE_BYTES), blocks.count * block);
            if bytes != 0 && bytes != page {
                return Err(Sense::cdb(12).into());
            }
            if !demand.offset.is_multiple_of(page) {
                return Err(Sense::cdb(2).into());
            }
            // Unlike a WRITE, it is never truncated to the data that the initiator offers.
            demand.takes_exactly(bytes, offered.min(bytes as u32))?;
            demand.cdb = Cdb::Write(blocks);
        }
        Cdb::CompareAndWrite(blocks) => demand
            .takes_exactly(2 * blocks.count * block, offered)
            // Report the CDB field as invalid, since a block count above 255 shows up as a length
            // mismatch.
            .map_err(|rejected| RejectedCommand { sense: length_field(&cdb), ..rejected })?,
        Cdb::WriteSame(_, same) if same.no_data => {}
        Cdb::WriteSame(..) => demand.takes_exactly(block, offered)?,
        Cdb::Verify(blocks, ByteCheck::One) if blocks.count > 0 => {
            demand.takes_exactly(block, offered)?
        }
        // This length has 32 bits, so it is refused before any memory is reserved for it.
        Cdb::ReserveOut { list, .. } if list as usize > super::reserve::LIST_BYTES => {
            return Err(RejectedCommand { sense: Sense::LIST_LENGTH, full: list });
        }
        Cdb::Unmap { list } | Cdb::ModeSelect { list, .. } | Cdb::ReserveOut { list, .. } => {
            demand.full = list;
            demand.wants = list;
            if list > offered {
                return Err(RejectedCommand { sense: Sense::INFORMATION_UNIT, full: list });
            }
        }
        _ => {}
    }
    let scratch_bytes = match cdb {
        Cdb::Verify(..) | Cdb::WriteSame(..) => CHUNK_BYTES as usize,
        // A copy of the data, and one chunk that is read back.
        Cdb::WriteAndVerify(..) => demand.wants as usize + CHUNK_BYTES as usize,
        Cdb::OrWrite(_) => 2 * demand.wants as usize,
        Cdb::CompareAndWrite(_) => demand.wants as usize,
        _ => 0,
    };
    demand.holds += demand.wants as usize + scratch_bytes;
    Ok(demand)
}

impl CommandNeeds {
    /// Requires the initiator to send exactly `bytes` bytes.
    fn takes_exactly(&mut self, bytes: u64, offered: u32) -> Result<(), RejectedCommand> {
        self.full = bytes as u32;
        if self.full != offered {
            return Err(RejectedCommand { sense: Sense::INFORMATION_UNIT, full: self.full });
        }
        self.wants = self.full;
        Ok(())
    }
}
