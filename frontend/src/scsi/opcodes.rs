//! The commands that are supported: one table for the decoder and for REPORT SUPPORTED OPERATION CODES.

use super::sense::Sense;

pub(super) const TEST_UNIT_READY: u8 = 0x00;
pub(super) const REQUEST_SENSE: u8 = 0x03;
pub(super) const READ_6: u8 = 0x08;
pub(super) const WRITE_6: u8 = 0x0a;
pub(super) const INQUIRY: u8 = 0x12;
pub(super) const MODE_SELECT_6: u8 = 0x15;
pub(super) const RESERVE_6: u8 = 0x16;
pub(super) const RELEASE_6: u8 = 0x17;
pub(super) const MODE_SENSE_6: u8 = 0x1a;
pub(super) const START_STOP_UNIT: u8 = 0x1b;
pub(super) const PREVENT_ALLOW: u8 = 0x1e;
pub(super) const READ_CAPACITY_10: u8 = 0x25;
pub(super) const READ_10: u8 = 0x28;
pub(super) const WRITE_10: u8 = 0x2a;
pub(super) const WRITE_AND_VERIFY_10: u8 = 0x2e;
pub(super) const VERIFY_10: u8 = 0x2f;
pub(super) const PRE_FETCH_10: u8 = 0x34;
pub(super) const SYNCHRONIZE_CACHE_10: u8 = 0x35;
pub(super) const READ_DEFECT_DATA_10: u8 = 0x37;
pub(super) const WRITE_SAME_10: u8 = 0x41;
pub(super) const UNMAP: u8 = 0x42;
pub(super) const MODE_SELECT_10: u8 = 0x55;
pub(super) const MODE_SENSE_10: u8 = 0x5a;
pub(super) const PERSISTENT_RESERVE_IN: u8 = 0x5e;
pub(super) const PERSISTENT_RESERVE_OUT: u8 = 0x5f;
pub(super) const READ_16: u8 = 0x88;
pub(super) const COMPARE_AND_WRITE: u8 = 0x89;
pub(super) const WRITE_16: u8 = 0x8a;
pub(super) const ORWRITE_16: u8 = 0x8b;
pub(super) const WRITE_AND_VERIFY_16: u8 = 0x8e;
pub(super) const VERIFY_16: u8 = 0x8f;
pub(super) const PRE_FETCH_16: u8 = 0x90;
pub(super) const SYNCHRONIZE_CACHE_16: u8 = 0x91;
pub(super) const WRITE_SAME_16: u8 = 0x93;
pub(super) const WRITE_ATOMIC_16: u8 = 0x9c;
pub(super) const SERVICE_ACTION_IN_16: u8 = 0x9e;
pub(super) const REPORT_LUNS: u8 = 0xa0;
pub(super) const MAINTENANCE_IN: u8 = 0xa3;
pub(super) const READ_12: u8 = 0xa8;
pub(super) const WRITE_12: u8 = 0xaa;
pub(super) const WRITE_AND_VERIFY_12: u8 = 0xae;
pub(super) const VERIFY_12: u8 = 0xaf;
pub(super) const READ_DEFECT_DATA_12: u8 = 0xb7;

/// Service actions of SERVICE ACTION IN (16).
pub(super) const READ_CAPACITY_16: u8 = 0x10;
pub(super) const GET_LBA_STATUS: u8 = 0x12;
/// Service actions of MAINTENANCE IN.
pub(super) const REPORT_TARGET_PORT_GROUPS: u8 = 0x0a;
pub(super) const REPORT_SUPPORTED_OPCODES: u8 = 0x0c;
pub(super) const REPORT_SUPPORTED_FUNCTIONS: u8 = 0x0d;

/// The table entry of a supported command.
#[derive(Debug)]
pub(super) struct OpcodeEntry {
    /// The service action (the low five bits of CDB byte 1), if the opcode has any.
    pub(super) action: Option<u8>,
    /// CDB usage data (SPC-4, 6.35.3): the opcode, followed by a mask of the bits that this server
    /// evaluates. It has the same length as the CDB.
    pub(super) usage: &'static [u8],
}

const fn row(usage: &'static [u8]) -> OpcodeEntry {
    OpcodeEntry { action: None, usage }
}

const fn action(action: u8, usage: &'static [u8]) -> OpcodeEntry {
    OpcodeEntry { action: Some(action), usage }
}

const FF: u8 = 0xff;

/// Builds the entry of a 10-, 12- or 16-byte block command from its supported flags in byte 1.
macro_rules! blocks {
    (10, $opcode:expr, $flags:expr) => {
        row(&[$opcode, $flags, FF, FF, FF, FF, 0x3f, FF, FF, 0x04])
    };
    (12, $opcode:expr, $flags:expr) => {
        row(&[$opcode, $flags, FF, FF, FF, FF, FF, FF, FF, FF, 0x3f, 0x04])
    };
    (16, $opcode:expr, $flags:expr) => {
        row(&[$opcode, $flags, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, 0x3f, 0x04])
    };
}

/// `DPO` and `FUA`.
const CACHE: u8 = 0x18;
/// `DPO` and `BYTCHK`.
const CHECK: u8 = 0x16;

/// The usage data that all service actions of PERSISTENT RESERVE IN, or OUT, share.
const RESERVE_IN: &[u8] = &[PERSISTENT_RESERVE_IN, 0x1f, 0, 0, 0, 0, 0, FF, FF, 0x04];
const RESERVE_OUT: &[u8] = &[PERSISTENT_RESERVE_OUT, 0x1f, FF, 0, 0, FF, FF, FF, FF, 0x04];

/// The supported commands, sorted by opcode and service action.
pub(super) static ROWS: &[OpcodeEntry] = &[
    row(&[TEST_UNIT_READY, 0, 0, 0, 0, 0x04]),
    row(&[REQUEST_SENSE, 0x01, 0, 0, FF, 0x04]),
    row(&[READ_6, 0x1f, FF, FF, FF, 0x04]),
    row(&[WRITE_6, 0x1f, FF, FF, FF, 0x04]),
    row(&[INQUIRY, 0x01, FF, FF, FF, 0x04]),
    row(&[MODE_SELECT_6, 0x11, 0, 0, FF, 0x04]),
    row(&[RESERVE_6, 0, 0, 0, 0, 0x04]),
    row(&[RELEASE_6, 0, 0, 0, 0, 0x04]),
    row(&[MODE_SENSE_6, 0x08, FF, FF, FF, 0x04]),
    row(&[START_STOP_UNIT, 0x01, 0, 0x0f, 0xf7, 0x04]),
    row(&[PREVENT_ALLOW, 0, 0, 0, 0x03, 0x04]),
    row(&[READ_CAPACITY_10, 0, 0, 0, 0, 0, 0, 0, 0, 0x04]),
    blocks!(10, READ_10, CACHE),
    blocks!(10, WRITE_10, CACHE),
    blocks!(10, WRITE_AND_VERIFY_10, CHECK),
    blocks!(10, VERIFY_10, CHECK),
    blocks!(10, PRE_FETCH_10, 0x02),
    blocks!(10, SYNCHRONIZE_CACHE_10, 0x02),
    row(&[READ_DEFECT_DATA_10, 0, 0x1f, 0, 0, 0, 0, FF, FF, 0x04]),
    blocks!(10, WRITE_SAME_10, 0x08),
    row(&[UNMAP, 0, 0, 0, 0, 0, 0x3f, FF, FF, 0x04]),
    row(&[MODE_SELECT_10, 0x11, 0, 0, 0, 0, 0, FF, FF, 0x04]),
    row(&[MODE_SENSE_10, 0x08, FF, FF, 0, 0, 0, FF, FF, 0x04]),
    action(0, RESERVE_IN),
    action(1, RESERVE_IN),
    action(2, RESERVE_IN),
    action(3, RESERVE_IN),
    action(0, RESERVE_OUT),
    action(1, RESERVE_OUT),
    action(2, RESERVE_OUT),
    action(3, RESERVE_OUT),
    action(4, RESERVE_OUT),
    action(5, RESERVE_OUT),
    action(6, RESERVE_OUT),
    blocks!(16, READ_16, CACHE),
    row(&[COMPARE_AND_WRITE, CACHE, FF, FF, FF, FF, FF, FF, FF, FF, 0, 0, 0, FF, 0x3f, 0x04]),
    blocks!(16, WRITE_16, CACHE),
    blocks!(16, ORWRITE_16, CACHE),
    blocks!(16, WRITE_AND_VERIFY_16, CHECK),
    blocks!(16, VERIFY_16, CHECK),
    blocks!(16, PRE_FETCH_16, 0x02),
    blocks!(16, SYNCHRONIZE_CACHE_16, 0x02),
    blocks!(16, WRITE_SAME_16, 0x09),
    blocks!(16, WRITE_ATOMIC_16, CACHE),
    action(
        READ_CAPACITY_16,
        &[SERVICE_ACTION_IN_16, 0x1f, 0, 0, 0, 0, 0, 0, 0, 0, FF, FF, FF, FF, 0, 0x04],
    ),
    action(
        GET_LBA_STATUS,
        &[SERVICE_ACTION_IN_16, 0x1f, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, FF, 0, 0x04],
    ),
    row(&[REPORT_LUNS, 0, FF, 0, 0, 0, FF, FF, FF, FF, 0, 0x04]),
    action(REPORT_TARGET_PORT_GROUPS, &[MAINTENANCE_IN, FF, 0, 0, 0, 0, FF, FF, FF, FF, 0, 0x04]),
    action(
        REPORT_SUPPORTED_OPCODES,
        &[MAINTENANCE_IN, 0x1f, 0x87, FF, FF, FF, FF, FF, FF, FF, 0, 0x04],
    ),
    action(
        REPORT_SUPPORTED_FUNCTIONS,
        &[MAINTENANCE_IN, 0x1f, 0x80, 0, 0, 0, FF, FF, FF, FF, 0, 0x04],
    ),
    blocks!(12, READ_12, CACHE),
    blocks!(12, WRITE_12, CACHE),
    blocks!(12, WRITE_AND_VERIFY_12, CHECK),
    blocks!(12, VERIFY_12, CHECK),
    row(&[READ_DEFECT_DATA_12, 0x1f, 0, 0, 0, 0, FF, FF, FF, FF, 0, 0x04]),
];

/// Looks up the table entry for a CDB.
pub(super) fn find(cdb: &[u8]) -> Result<&'static OpcodeEntry, Sense> {
    let Some(opcode) = cdb.first() else { return Err(Sense::INVALID_OPCODE) };
    let mut unknown = Sense::INVALID_OPCODE;
    for row in ROWS.iter().filter(|row| row.usage[0] == *opcode) {
        match (row.action, cdb.get(1)) {
            (None, _) => return Ok(row),
            (Some(action), Some(byte)) if byte & 0x1f == action => return Ok(row),
            // The operation code is supported, the service action is not.
            _ => unknown = Sense::cdb(1),
        }
    }
    Err(unknown)
}
