//! INQUIRY data and vital product data pages (SPC-4, 6.6 and 7.8; SBC-3, 6.6).

use super::{multi_step::SAME_BYTES_MAX, nexus::TRANSFER_BYTES_MAX, unit::UnitIdentity};
use holdfast_block::Geometry;
use holdfast_types::ATOMIC_UNIT_BYTES;

const VENDOR: &[u8; 8] = b"HOLDFAST";
const PRODUCT: &[u8; 16] = b"VOLUME          ";
/// Peripheral qualifier and type where there is no logical unit.
const NO_UNIT: u8 = 0x7f;
/// Version descriptors (SPC-4, table 148): SAM-5, SPC-4, SBC-3, iSCSI.
const VERSIONS: [u16; 4] = [0x00a0, 0x0460, 0x04c0, 0x0960];
/// Pages of vital product data, in ascending order.
const PAGES: [u8; 7] = [0x00, 0x80, 0x83, 0x86, 0xb0, 0xb1, 0xb2];
/// The length of a fixed-size page, without its four-byte header.
const LONG_PAGE_BYTES: usize = 60;

/// The maximum number of descriptors in an UNMAP, which fill 4 KiB.
pub(super) const UNMAP_RANGES_MAX: u32 = 256;

/// The length and alignment of a WRITE ATOMIC. SBC-4 cannot describe a boundary that writes must not
/// cross, so only one size can be offered. This is the page size of InnoDB (ADR 0137).
pub(super) const ATOMIC_WRITE_BYTES: u32 = 16 << 10;
const _: () = assert!(ATOMIC_UNIT_BYTES.is_multiple_of(ATOMIC_WRITE_BYTES as usize));

/// Standard INQUIRY data (SPC-4, 6.6.2).
pub(super) fn standard(identity: &UnitIdentity, is_unit: bool) -> Vec<u8> {
    let mut data = vec![0; 96];
    data[0] = if is_unit { 0 } else { NO_UNIT };
    data[1] = if identity.removable { 0x80 } else { 0 };
    // SPC-4.
    data[2] = 0x06;
    // Hierarchical addressing, response data format 2.
    data[3] = 0x12;
    data[4] = data.len() as u8 - 5;
    // Implicit asymmetric logical unit access (`TPGS`).
    data[5] = 0x10;
    // Commands are queued.
    data[7] = 0x02;
    data[8..16].copy_from_slice(VENDOR);
    data[16..32].copy_from_slice(PRODUCT);
    let version = env!("CARGO_PKG_VERSION").bytes().chain(std::iter::repeat(b' '));
    data[32..36].iter_mut().zip(version).for_each(|(byte, digit)| *byte = digit);
    for (at, version) in VERSIONS.iter().enumerate() {
        data[58 + 2 * at..60 + 2 * at].copy_from_slice(&version.to_be_bytes());
    }
    data
}

/// A page of vital product data (SPC-4, 7.8); `None` if there is no such page.
pub(super) fn page(page: u8, identity: &UnitIdentity, geometry: &Geometry) -> Option<Vec<u8>> {
    let body = match page {
        0x00 => PAGES.to_vec(),
        0x80 => identity.volume.to_string().into_bytes(),
        0x83 => designators(identity),
        0x86 => extended(),
        0xb0 => limits(identity, geometry),
        0xb1 => characteristics(),
        // Thin provisioning: UNMAP and both WRITE SAME commands deallocate, and unmapped blocks
        // read as zeroes.
        0xb2 => vec![0, 0xe4, 0x02, 0],
        _ => return None,
    };
    let mut data = vec![0, page];
    data.extend((body.len() as u16).to_be_bytes());
    data.extend(body);
    Some(data)
}

/// The Extended INQUIRY Data page: tasks may be simple, ordered, or head of queue (SPC-4, 7.8.7).
fn extended() -> Vec<u8> {
    let mut body = vec![0; LONG_PAGE_BYTES];
    body[1] = 0x07;
    body
}

/// The Block Device Characteristics page: the medium does not rotate (SBC-3, 6.6.2).
fn characteristics() -> Vec<u8> {
    let mut body = vec![0; LONG_PAGE_BYTES];
    body[1] = 0x01;
    body
}

/// The Block Limits page (SBC-3, 6.6.3), with the atomic fields of SBC-4.
fn limits(identity: &UnitIdentity, geometry: &Geometry) -> Vec<u8> {
    let blocks = |bytes: u32| (bytes / geometry.logical_block_bytes).to_be_bytes();
    let preferred = blocks(geometry.preferred_block_bytes);
    let mut body = vec![0; LONG_PAGE_BYTES];
    body[1] = compare_blocks_max(identity);
    body[2..4].copy_from_slice(&preferred[2..]);
    body[4..8].copy_from_slice(&blocks(TRANSFER_BYTES_MAX));
    // The number of blocks in an UNMAP is unlimited.
    body[16..20].fill(0xff);
    body[20..24].copy_from_slice(&UNMAP_RANGES_MAX.to_be_bytes());
    body[24..28].copy_from_slice(&preferred);
    // The alignment is valid, and zero.
    body[28] = 0x80;
    body[36..40].copy_from_slice(&blocks(SAME_BYTES_MAX));
    // The maximum length, the alignment and the length granularity of a WRITE ATOMIC.
    for at in [40, 44, 48] {
        body[at..at + 4].copy_from_slice(&blocks(ATOMIC_WRITE_BYTES));
    }
    body
}

/// What a designator names (SPC-4, table 590).
#[derive(Clone, Copy)]
#[repr(u8)]
enum Association {
    Unit = 0x00,
    Port = 0x10,
    Target = 0x20,
}

/// The designators of the logical unit, the addressed port and the target (SPC-4, 7.8.6).
fn designators(identity: &UnitIdentity) -> Vec<u8> {
    const BINARY: u8 = 1;
    const ASCII: u8 = 2;
    const UTF_8: u8 = 3;
    let mut body = Vec::new();
    let mut add = |set: u8, of: Association, kind: u8, name: &[u8]| {
        // Port and target designators carry the iSCSI protocol identifier (`PIV`).
        let (protocol, valid) = if let Association::Unit = of { (0, 0) } else { (0x50, 0x80) };
        body.extend([protocol | set, valid | of as u8 | kind, 0, name.len() as u8]);
        body.extend(name);
    };
    add(BINARY, Association::Unit, 3, &naa(identity).to_be_bytes());
    let vendor = [VENDOR.as_slice(), identity.volume.to_string().as_bytes()].concat();
    add(ASCII, Association::Unit, 1, &vendor);
    let [high, low] = identity.port.to_be_bytes();
    add(BINARY, Association::Port, 4, &[0, 0, high, low]);
    add(BINARY, Association::Port, 5, &[0, 0, high, low]);
    let port = format!("{},t,0x{:04x}", identity.target, identity.port);
    add(UTF_8, Association::Port, 8, &terminated(&port));
    add(UTF_8, Association::Target, 8, &terminated(&identity.target));
    body
}

/// Encodes a SCSI name string, which is NUL-terminated and padded to a multiple of four bytes
/// (SPC-4, 7.8.6.11). A name that is too long for the length field is truncated.
fn terminated(name: &str) -> Vec<u8> {
    const LONGEST: usize = 252;
    let mut name = name.as_bytes()[..name.len().min(LONGEST - 1)].to_vec();
    name.resize((name.len() + 1).next_multiple_of(4), 0);
    name
}

/// A locally assigned identifier (SPC-4, 7.8.6.6.3): sixty bits of the volume's random id.
fn naa(identity: &UnitIdentity) -> u64 {
    const LOCALLY_ASSIGNED: u64 = 3 << 60;
    let id = u128::from_be_bytes(identity.volume.to_bytes());
    LOCALLY_ASSIGNED | (((id >> 64) as u64 ^ id as u64) & (u64::MAX >> 4))
}

/// The maximum block count of a COMPARE AND WRITE. Two blocks could lie in different stripes.
pub(super) fn compare_blocks_max(identity: &UnitIdentity) -> u8 {
    if identity.volume.is_striped() { 1 } else { u8::MAX }
}
