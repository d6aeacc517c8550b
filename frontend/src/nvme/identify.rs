//! The data structures that describe a controller and its namespace.

use super::{
    CAPSULE_DATA_BYTES_MAX, DISCOVERY_NQN, FUSED_BYTES_MAX, NAMESPACE_ID, QUEUE_ENTRIES_MAX,
    Subsystem, TRANSFER_BYTES_MAX,
    admin::{ANA_NOTICES, NAMESPACE_NOTICES},
    command::Fields as _,
};
use holdfast_block::Geometry;
use holdfast_types::ATOMIC_UNIT_BYTES;

pub(super) const IDENTIFY_BYTES: usize = 4096;
/// Revision 1.4.0 of the base specification.
pub(super) const VERSION: u32 = 0x0001_0400;
const FIRMWARE: &str = env!("CARGO_PKG_VERSION");

/// A volume as one controller presents it.
pub(super) struct Namespace {
    pub(super) subsystem: Subsystem,
    pub(super) geometry: Geometry,
    /// The volume's engine is on this node.
    pub(super) is_optimized: bool,
    pub(super) ana_changes: u64,
    /// The namespace has grown since the host last read the list of changed namespaces.
    pub(super) has_changed: bool,
}

/// Encodes Identify Controller. Without a subsystem, it describes a discovery controller.
pub(super) fn controller(id: u16, subsystem: Option<&Subsystem>) -> Vec<u8> {
    let mut data = vec![0; IDENTIFY_BYTES];
    let serial = subsystem.map(|it| hex::encode(it.volume.to_bytes())).unwrap_or_default();
    data.put_ascii(4, 20, &serial); // SN
    data.put_ascii(24, 40, "Holdfast"); // MN
    data.put_ascii(64, 8, FIRMWARE); // FR
    data[77] = (TRANSFER_BYTES_MAX / 4096).ilog2() as u8; // MDTS
    data.put_u16(78, id);
    data.put_u32(80, VERSION);
    data[111] = if subsystem.is_some() { 1 } else { 2 }; // CNTRLTYPE
    data[259] = 0; // AERL: one event request, on which the confirmation of a claim relies
    data[261] = 1 << 2; // LPA: log page offsets
    data.put_u16(320, 10); // KAS: one second
    data.put_u16(514, QUEUE_ENTRIES_MAX as u16); // MAXCMD
    data.put_u32(536, 1 | 1 << 20 | 1 << 21); // SGLS: offsets and transport descriptors
    data.put(768, subsystem.map_or(DISCOVERY_NQN, |it| &it.nqn).as_bytes());
    if subsystem.is_none() {
        return data;
    }
    data[76] = 0b1011; // CMIC: several ports, several controllers, ANA
    data.put_u32(92, NAMESPACE_NOTICES | ANA_NOTICES); // OAES
    data.put_u32(96, 1); // CTRATT: 128-bit host identifiers
    data[260] = 0b11; // FRMW: one read-only slot
    data[342] = 10; // ANATT, in seconds
    data[343] = 0b0100_0011; // ANACAP: optimized, non-optimized, fixed group
    data.put_u32(344, NAMESPACE_ID); // ANAGRPMAX
    data.put_u32(348, 1); // NANAGRPID
    data.put(512, &[0x66, 0x44]); // SQES, CQES
    data.put_u32(516, NAMESPACE_ID); // NN
    data.put_u16(520, 0b10_1101); // ONCS: Compare, Dataset Management, Write Zeroes, reservations
    data.put_u16(522, 1); // FUSES: Compare and Write
    data[525] = 0b110; // VWC: no volatile cache, and Flush accepts the broadcast id
    data.put_u32(540, 1); // MNAN
    data.put_u32(1792, (64 + CAPSULE_DATA_BYTES_MAX as u32) / 16); // IOCCSZ
    data.put_u32(1796, 1); // IORCSZ
    data[1803] = 1; // MSDBD
    data
}

/// Encodes the firmware slot log.
pub(super) fn firmware_log() -> Vec<u8> {
    let mut log = vec![0; 512];
    log[0] = 1;
    log.put_ascii(8, 8, FIRMWARE);
    log
}

/// Encodes the health log. A volume does not wear, and its counters are in the node's metrics.
pub(super) fn health_log() -> Vec<u8> {
    let mut log = vec![0; 512];
    log[3] = 100; // Available Spare, in percent
    log
}

impl Namespace {
    /// Encodes Identify Controller, which counts one field in this namespace's logical blocks.
    pub(super) fn controller(&self, id: u16) -> Vec<u8> {
        let mut data = controller(id, Some(&self.subsystem));
        // A longer fused operation could span two stripes.
        let blocks = match self.subsystem.volume.is_striped() {
            true => 1,
            false => FUSED_BYTES_MAX as u32 / self.geometry.logical_block_bytes,
        };
        data.put_u16(532, (blocks - 1) as u16); // ACWU
        data
    }

    /// Encodes Identify Namespace.
    pub(super) fn identify(&self) -> Vec<u8> {
        let (mut data, geometry) = (vec![0; IDENTIFY_BYTES], &self.geometry);
        let block_bytes = geometry.logical_block_bytes;
        // NSZE, NCAP, NUSE
        for at in [0, 8, 16] {
            data.put_u64(at, geometry.size_bytes / u64::from(block_bytes));
        }
        data[24] = 1 << 1 | 1 << 4; // NSFEAT: the atomic and the preferred sizes are valid
        data[30] = 1; // NMIC: shared between controllers
        data[31] = 0xff; // RESCAP: persistence, all six types, and IEKEY as of revision 1.3
        data[33] = 0b1001; // DLFEAT: deallocated blocks are zero, and Write Zeroes can deallocate
        // NAWUN, NAWUPF, NABSN, NABSPF. The boundaries start at block 0 (NABO). The controller's AWUN
        // and AWUPF stay at one block, because they would also hold across a boundary.
        for at in [34, 36, 40, 44] {
            data.put_u16(at, (ATOMIC_UNIT_BYTES as u32 / block_bytes - 1) as u16);
        }
        // NPWG, NPWA, NPDG, NPDA, NOWS
        for at in [64, 66, 68, 70, 72] {
            data.put_u16(at, (geometry.preferred_block_bytes / block_bytes - 1) as u16);
        }
        data.put_u32(92, NAMESPACE_ID); // ANAGRPID
        data[99] = geometry.read_only.into(); // NSATTR
        data.put(104, &self.subsystem.namespace_id()); // NGUID
        data[130] = block_bytes.ilog2() as u8; // LBADS of format 0
        data
    }

    /// Encodes the identification descriptors: the NGUID and the UUID.
    pub(super) fn descriptors(&self) -> Vec<u8> {
        let id = self.subsystem.namespace_id();
        [&[2, 16, 0, 0], &id[..], &[3, 16, 0, 0], &id[..]].concat()
    }

    /// Encodes the Asymmetric Namespace Access (ANA) log, which has one group.
    pub(super) fn ana_log(&self, groups_only: bool) -> Vec<u8> {
        let mut log = vec![0; 52];
        log.put_u64(0, self.ana_changes);
        log.put_u16(8, 1);
        log.put_u32(16, NAMESPACE_ID);
        log.put_u64(24, self.ana_changes + 1);
        log[32] = if self.is_optimized { 1 } else { 2 };
        if !groups_only {
            log.put_u32(20, 1);
            log.put_u32(48, NAMESPACE_ID);
        }
        log
    }
}
