//! The decoder for command descriptor blocks (CDBs), which yields a valid command or sense data.

use super::{opcodes as op, sense::Sense};

/// The block count that a transfer length of zero denotes in READ (6) and WRITE (6) (SBC-3, 5.11).
const SIX_BYTE_BLOCKS: u64 = 256;
/// `NACA` in the last byte (SAM-5, 5.2): it is not supported, and may not be ignored.
const NACA: u8 = 0x04;

/// A range of logical blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blocks {
    pub(super) lba: u64,
    pub(super) count: u64,
}

/// What a verification compares with the medium (SBC-3, 5.32: `BYTCHK`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ByteCheck {
    /// No data is compared. The blocks only have to be readable.
    Medium,
    /// The initiator sends the data for all blocks.
    All,
    /// The initiator sends one block, which is compared with every block in the range.
    One,
}

/// The options of a WRITE SAME (SBC-3, 5.45).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteSameFlags {
    /// Blocks of zeroes may be deallocated.
    pub(super) unmap: bool,
    /// The initiator sends no data, and the blocks are zeroed (`NDOB`).
    pub(super) no_data: bool,
}

/// The mode page values that are requested (SPC-4, table 158: `PC`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageControl {
    Current,
    Changeable,
    Default,
}

/// The commands that a report covers (SPC-4, 6.35: `REPORTING OPTIONS`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReportingOptions {
    All,
    /// One command that has no service actions.
    Opcode(u8),
    /// One command, identified by opcode and service action.
    Action(u8, u16),
    /// One command, which may or may not have service actions.
    Either(u8, u16),
}

/// A decoded command. `alloc` is the allocation length and `list` the parameter list length, both
/// in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cdb {
    TestUnitReady,
    RequestSense {
        alloc: u32,
    },
    Inquiry {
        page: Option<u8>,
        alloc: u32,
    },
    ReportLuns {
        select: u8,
        alloc: u32,
    },
    ModeSense {
        long: bool,
        descriptor: bool,
        values: PageControl,
        page: u8,
        subpage: u8,
        alloc: u32,
    },
    ModeSelect {
        long: bool,
        list: u32,
    },
    Reserve,
    Release,
    /// START STOP UNIT. `load` is `None` if the command neither loads nor ejects the medium.
    StartStop {
        load: Option<bool>,
    },
    PreventRemoval(bool),
    /// PERSISTENT RESERVE IN.
    ReserveIn {
        action: u8,
        alloc: u32,
    },
    /// PERSISTENT RESERVE OUT, with its scope and type.
    ReserveOut {
        action: u8,
        kind: u8,
        list: u32,
    },
    ReadCapacity10,
    ReadCapacity16 {
        alloc: u32,
    },
    LbaStatus {
        lba: u64,
        alloc: u32,
    },
    ReadDefects {
        long: bool,
        alloc: u32,
    },
    Read(Blocks),
    Write(Blocks),
    /// WRITE ATOMIC (16) of SBC-4. Once its range is checked, it runs as a `Write`.
    WriteAtomic(Blocks),
    WriteAndVerify(Blocks, ByteCheck),
    Verify(Blocks, ByteCheck),
    OrWrite(Blocks),
    CompareAndWrite(Blocks),
    WriteSame(Blocks, WriteSameFlags),
    Unmap {
        list: u32,
    },
    PreFetch(Blocks),
    SynchronizeCache(Blocks),
    TargetPortGroups {
        extended: bool,
        alloc: u32,
    },
    SupportedOpcodes {
        which: ReportingOptions,
        timeouts: bool,
        alloc: u32,
    },
    SupportedFunctions {
        extended: bool,
        alloc: u32,
    },
}

/// A field of a descriptor block or a parameter list.
pub(super) fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn u16_at(bytes: &[u8], at: usize) -> u32 {
    u32::from(u16::from_be_bytes(field(bytes, at)))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(field(bytes, at))
}

/// Extracts the block range from a CDB of 6, 10, 12 or 16 bytes.
fn blocks(cdb: &[u8]) -> Blocks {
    let (lba, count) = match cdb.len() {
        6 => {
            let count = if cdb[4] == 0 { SIX_BYTE_BLOCKS } else { u64::from(cdb[4]) };
            return Blocks { lba: u64::from(u32_at(cdb, 0) & 0x001f_ffff), count };
        }
        10 => (u64::from(u32_at(cdb, 2)), u16_at(cdb, 7)),
        12 => (u64::from(u32_at(cdb, 2)), u32_at(cdb, 6)),
        _ => (u64::from_be_bytes(field(cdb, 2)), u32_at(cdb, 10)),
    };
    Blocks { lba, count: u64::from(count) }
}

/// No protection information is kept: `RDPROTECT`, `WRPROTECT` and `VRPROTECT` have to be zero.
fn unprotected(cdb: &[u8]) -> Result<Blocks, Sense> {
    if cdb.len() > 6 && cdb[1] & 0xe0 != 0 { Err(Sense::cdb(1)) } else { Ok(blocks(cdb)) }
}

fn check(cdb: &[u8]) -> Result<ByteCheck, Sense> {
    match cdb[1] & 0x06 {
        0x00 => Ok(ByteCheck::Medium),
        0x02 => Ok(ByteCheck::All),
        0x06 => Ok(ByteCheck::One),
        _ => Err(Sense::cdb(1)),
    }
}

/// Decodes a CDB. It never panics, whatever the input.
pub(super) fn decode(cdb: &[u8]) -> Result<Cdb, Sense> {
    let row = op::find(cdb)?;
    let Some(cdb) = cdb.get(..row.usage.len()) else { return Err(Sense::cdb(cdb.len() as u16)) };
    let last = cdb.len() - 1;
    if cdb[last] & NACA != 0 {
        return Err(Sense::cdb(last as u16));
    }
    match cdb[0] {
        op::READ_6 | op::READ_10 | op::READ_12 | op::READ_16 => unprotected(cdb).map(Cdb::Read),
        op::WRITE_6 | op::WRITE_10 | op::WRITE_12 | op::WRITE_16 => {
            unprotected(cdb).map(Cdb::Write)
        }
        // An `ATOMIC BOUNDARY` is not supported, so the block count has the usual position.
        op::WRITE_ATOMIC_16 if u16_at(cdb, 10) != 0 => Err(Sense::cdb(10)),
        op::WRITE_ATOMIC_16 => unprotected(cdb).map(Cdb::WriteAtomic),
        op::WRITE_AND_VERIFY_10 | op::WRITE_AND_VERIFY_12 | op::WRITE_AND_VERIFY_16 => {
            match check(cdb)? {
                ByteCheck::One => Err(Sense::cdb(1)),
                check => unprotected(cdb).map(|blocks| Cdb::WriteAndVerify(blocks, check)),
            }
        }
        op::VERIFY_10 | op::VERIFY_12 | op::VERIFY_16 => {
            let check = check(cdb)?;
            unprotected(cdb).map(|blocks| Cdb::Verify(blocks, check))
        }
        op::ORWRITE_16 => unprotected(cdb).map(Cdb::OrWrite),
        op::COMPARE_AND_WRITE => unprotected(cdb).map(|Blocks { lba, .. }| {
            Cdb::CompareAndWrite(Blocks { lba, count: u64::from(cdb[13]) })
        }),
        op::WRITE_SAME_10 | op::WRITE_SAME_16 => same(cdb),
        op::PRE_FETCH_10 | op::PRE_FETCH_16 => Ok(Cdb::PreFetch(blocks(cdb))),
        op::SYNCHRONIZE_CACHE_10 | op::SYNCHRONIZE_CACHE_16 => {
            Ok(Cdb::SynchronizeCache(blocks(cdb)))
        }
        op::UNMAP if cdb[1] & 0x01 != 0 => Err(Sense::cdb(1)),
        op::UNMAP => Ok(Cdb::Unmap { list: u16_at(cdb, 7) }),
        _ => control(cdb),
    }
}

fn same(cdb: &[u8]) -> Result<Cdb, Sense> {
    let blocks = unprotected(cdb)?;
    let unmap = cdb[1] & 0x08 != 0;
    let no_data = cdb.len() == 16 && cdb[1] & 0x01 != 0;
    // `ANCHOR`, `PBDATA` and `LBDATA` are not supported.
    if cdb[1] & 0x16 != 0 {
        return Err(Sense::cdb(1));
    }
    Ok(Cdb::WriteSame(blocks, WriteSameFlags { unmap, no_data }))
}

/// Decodes the commands that transfer no volume data.
fn control(cdb: &[u8]) -> Result<Cdb, Sense> {
    Ok(match cdb[0] {
        op::TEST_UNIT_READY => Cdb::TestUnitReady,
        // Reject a request for descriptor format (`DESC`). Only fixed format is supported.
        op::REQUEST_SENSE if cdb[1] & 0x01 != 0 => return Err(Sense::cdb(1)),
        op::REQUEST_SENSE => Cdb::RequestSense { alloc: u32::from(cdb[4]) },
        op::INQUIRY => {
            let page = (cdb[1] & 0x01 != 0).then_some(cdb[2]);
            if page.is_none() && cdb[2] != 0 {
                return Err(Sense::cdb(2));
            }
            Cdb::Inquiry { page, alloc: u16_at(cdb, 3) }
        }
        op::REPORT_LUNS => Cdb::ReportLuns { select: cdb[2], alloc: u32_at(cdb, 6) },
        op::MODE_SENSE_6 | op::MODE_SENSE_10 => {
            let long = cdb[0] == op::MODE_SENSE_10;
            let values = match cdb[2] >> 6 {
                0 => PageControl::Current,
                1 => PageControl::Changeable,
                2 => PageControl::Default,
                // Saved values are not supported.
                _ => return Err(Sense::cdb(2)),
            };
            let alloc = if long { u16_at(cdb, 7) } else { u32::from(cdb[4]) };
            let descriptor = cdb[1] & 0x08 == 0;
            Cdb::ModeSense { long, descriptor, values, page: cdb[2] & 0x3f, subpage: cdb[3], alloc }
        }
        // The page format (`PF`) is required, and saving pages (`SP`) is not supported.
        op::MODE_SELECT_6 | op::MODE_SELECT_10 if cdb[1] & 0x11 != 0x10 => {
            return Err(Sense::cdb(1));
        }
        op::MODE_SELECT_6 => Cdb::ModeSelect { long: false, list: u32::from(cdb[4]) },
        op::MODE_SELECT_10 => Cdb::ModeSelect { long: true, list: u16_at(cdb, 7) },
        op::RESERVE_6 => Cdb::Reserve,
        op::RELEASE_6 => Cdb::Release,
        op::START_STOP_UNIT => {
            // A power condition overrules `START` and `LOEJ`.
            let ejects = cdb[4] & 0xf0 == 0 && cdb[4] & 0x02 != 0;
            Cdb::StartStop { load: ejects.then_some(cdb[4] & 0x01 != 0) }
        }
        op::PREVENT_ALLOW => Cdb::PreventRemoval(cdb[4] & 0x03 != 0),
        op::READ_CAPACITY_10 if cdb[8] & 0x01 == 0 && u32_at(cdb, 2) != 0 => {
            return Err(Sense::cdb(2));
        }
        op::READ_CAPACITY_10 => Cdb::ReadCapacity10,
        op::SERVICE_ACTION_IN_16 if cdb[1] & 0x1f == op::READ_CAPACITY_16 => {
            Cdb::ReadCapacity16 { alloc: u32_at(cdb, 10) }
        }
        op::SERVICE_ACTION_IN_16 => {
            Cdb::LbaStatus { lba: u64::from_be_bytes(field(cdb, 2)), alloc: u32_at(cdb, 10) }
        }
        op::PERSISTENT_RESERVE_IN => {
            Cdb::ReserveIn { action: cdb[1] & 0x1f, alloc: u16_at(cdb, 7) }
        }
        op::PERSISTENT_RESERVE_OUT => {
            Cdb::ReserveOut { action: cdb[1] & 0x1f, kind: cdb[2], list: u32_at(cdb, 5) }
        }
        op::READ_DEFECT_DATA_10 => Cdb::ReadDefects { long: false, alloc: u16_at(cdb, 7) },
        op::READ_DEFECT_DATA_12 => Cdb::ReadDefects { long: true, alloc: u32_at(cdb, 6) },
        op::MAINTENANCE_IN => return maintenance(cdb),
        _ => return Err(Sense::INVALID_OPCODE),
    })
}

fn maintenance(cdb: &[u8]) -> Result<Cdb, Sense> {
    let alloc = u32_at(cdb, 6);
    match cdb[1] & 0x1f {
        op::REPORT_TARGET_PORT_GROUPS => match cdb[1] >> 5 {
            format @ 0..2 => Ok(Cdb::TargetPortGroups { extended: format == 1, alloc }),
            _ => Err(Sense::cdb(1)),
        },
        op::REPORT_SUPPORTED_OPCODES => {
            let (opcode, action) = (cdb[3], u16_at(cdb, 4) as u16);
            let which = match cdb[2] & 0x07 {
                0 => ReportingOptions::All,
                1 => ReportingOptions::Opcode(opcode),
                2 => ReportingOptions::Action(opcode, action),
                3 => ReportingOptions::Either(opcode, action),
                _ => return Err(Sense::cdb(2)),
            };
            Ok(Cdb::SupportedOpcodes { which, timeouts: cdb[2] & 0x80 != 0, alloc })
        }
        _ => Ok(Cdb::SupportedFunctions { extended: cdb[2] & 0x80 != 0, alloc }),
    }
}
