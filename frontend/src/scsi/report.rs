//! Parameter data for the commands that report capacity, supported commands and ports.

use super::{
    cdb::ReportingOptions,
    opcodes::{self, OpcodeEntry},
    sense::Sense,
    unit::Path,
};
use holdfast_block::{Extent, Geometry};

/// The last block's address.
fn last_block(geometry: &Geometry) -> u64 {
    (geometry.size_bytes / u64::from(geometry.logical_block_bytes)).saturating_sub(1)
}

/// READ CAPACITY (10) (SBC-3, 5.16).
pub(super) fn capacity10(geometry: &Geometry) -> Vec<u8> {
    let last = u32::try_from(last_block(geometry)).unwrap_or(u32::MAX);
    [last.to_be_bytes(), geometry.logical_block_bytes.to_be_bytes()].concat()
}

/// READ CAPACITY (16) (SBC-3, 5.17).
pub(super) fn capacity16(geometry: &Geometry) -> Vec<u8> {
    let mut data = vec![0; 32];
    data[..8].copy_from_slice(&last_block(geometry).to_be_bytes());
    data[8..12].copy_from_slice(&geometry.logical_block_bytes.to_be_bytes());
    let per_physical = geometry.preferred_block_bytes / geometry.logical_block_bytes;
    data[13] = per_physical.max(1).ilog2() as u8;
    // Space is provisioned when it is written, and what is unmapped reads as zeroes (`LBPME`, `LBPRZ`).
    data[14] = 0xc0;
    data
}

/// REPORT LUNS (SPC-4, 6.33). The target has LUN 0 and no well-known logical units.
pub(super) fn luns(select: u8) -> Result<Vec<u8>, Sense> {
    let luns = match select {
        0x00 | 0x02 => 1,
        0x01 => 0,
        _ => return Err(Sense::cdb(2)),
    };
    let mut data = vec![0; 8 + 8 * luns];
    data[3] = 8 * luns as u8;
    Ok(data)
}

/// GET LBA STATUS (SBC-3, 5.10): extents from the block `lba` on.
pub(super) fn lba_status(mut lba: u64, extents: &[Extent], block_bytes: u64) -> Vec<u8> {
    let mut data = vec![0; 8];
    for extent in extents {
        // An extent that overflows the 32-bit count continues in another descriptor.
        let mut left = extent.len / block_bytes;
        while left > 0 {
            let count = u32::try_from(left).unwrap_or(u32::MAX);
            data.extend(lba.to_be_bytes());
            data.extend(count.to_be_bytes());
            data.extend([u8::from(!extent.allocated), 0, 0, 0]);
            (lba, left) = (lba + u64::from(count), left - u64::from(count));
        }
    }
    let length = data.len() as u32 - 4;
    data[..4].copy_from_slice(&length.to_be_bytes());
    data
}

/// READ DEFECT DATA (10 or 12) (SBC-3, 5.18): no block is defective.
pub(super) fn defects(long: bool) -> Vec<u8> {
    vec![0; if long { 8 } else { 4 }]
}

/// REPORT SUPPORTED TASK MANAGEMENT FUNCTIONS (SPC-4, 6.36).
pub(super) fn functions(extended: bool) -> Vec<u8> {
    // Abort task, abort task set, clear task set, logical unit reset, target reset.
    let mut data = vec![0xda, 0, 0, 0];
    if extended {
        data[3] = 0x0c;
        data.resize(16, 0);
    }
    data
}

/// REPORT TARGET PORT GROUPS (SPC-4, 6.37): a group for each node, with one port.
pub(super) fn port_groups(paths: &[Path], extended: bool) -> Vec<u8> {
    /// The supported access states: active/optimized and active/non-optimized.
    const STATES: u8 = 0x03;
    /// The status code for an implicit transition. States follow the location of the engine.
    const IMPLICITLY: u8 = 0x02;
    let mut data = vec![0; 4];
    if extended {
        data.extend([0x10, 0, 0, 0]);
    }
    for path in paths {
        let [high, low] = path.port.to_be_bytes();
        data.extend([u8::from(!path.optimized), STATES, high, low, 0, IMPLICITLY, 0, 1]);
        data.extend([0, 0, high, low]);
    }
    let length = data.len() as u32 - 4;
    data[..4].copy_from_slice(&length.to_be_bytes());
    data
}

/// A command timeouts descriptor that specifies no timeouts (SPC-4, 6.35.4).
const TIMEOUTS: [u8; 12] = [0, 0x0a, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// REPORT SUPPORTED OPERATION CODES (SPC-4, 6.35).
pub(super) fn opcodes(which: ReportingOptions, timeouts: bool) -> Result<Vec<u8>, Sense> {
    let (opcode, action) = match which {
        ReportingOptions::All => return Ok(all_opcodes(timeouts)),
        ReportingOptions::Opcode(opcode) => (opcode, 0),
        ReportingOptions::Action(opcode, action) | ReportingOptions::Either(opcode, action) => {
            (opcode, action)
        }
    };
    let mut rows = opcodes::ROWS.iter().filter(|row| row.usage[0] == opcode).peekable();
    let has_actions = rows.peek().is_some_and(|row| row.action.is_some());
    match which {
        ReportingOptions::Opcode(_) if has_actions => return Err(Sense::cdb(2)),
        ReportingOptions::Action(..) if rows.peek().is_some() && !has_actions => {
            return Err(Sense::cdb(2));
        }
        _ => {}
    }
    let known = rows.find(|row| row.action.is_none_or(|known| u16::from(known) == action));
    let Some(OpcodeEntry { usage, .. }) = known else {
        // Not supported.
        return Ok(vec![0, 0x01, 0, 0]);
    };
    let given = if timeouts { 0x80 } else { 0 };
    let mut data = vec![0, given | 0x03, 0, usage.len() as u8];
    data.extend(*usage);
    if timeouts {
        data.extend(TIMEOUTS);
    }
    Ok(data)
}

fn all_opcodes(timeouts: bool) -> Vec<u8> {
    let mut data = vec![0; 4];
    for OpcodeEntry { action, usage } in opcodes::ROWS {
        let given = if timeouts { 0x02 } else { 0 };
        let flags = given | u8::from(action.is_some());
        data.extend([usage[0], 0, 0, action.unwrap_or(0), 0, flags, 0, usage.len() as u8]);
        if timeouts {
            data.extend(TIMEOUTS);
        }
    }
    let length = data.len() as u32 - 4;
    data[..4].copy_from_slice(&length.to_be_bytes());
    data
}
