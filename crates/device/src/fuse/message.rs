//! The FUSE messages that are needed to serve one file (`<linux/fuse.h>`, version 7.28 and later).
//! Integers are in native byte order.

/// The bytes that precede a write's payload: `fuse_in_header` and `fuse_write_in`, 40 each. All
/// fields that are parsed from other requests also lie within this length.
pub(super) const HEAD_BYTES: usize = 80;
/// The largest payload of a read or write: the kernel's limit of 256 pages, at 4 KiB each.
pub(super) const DATA_BYTES_MAX: usize = 1 << 20;
/// The node id of the file. The root directory has id 1.
const FILE: u64 = 2;

const MAJOR: u32 = 7;
/// The first version that sends more than 32 pages at once.
const MINOR_MIN: u32 = 28;

/// The most requests in flight: the queue depth of a loop device, plus a margin for other users.
const REQUESTS_MAX: u16 = 256;

/// A request from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FuseOp {
    /// The first message, which negotiates the version and capabilities.
    Init {
        major: u32,
        minor: u32,
        read_ahead: u32,
        abilities: u32,
    },
    Read {
        offset: u64,
        len: u32,
    },
    /// A write, whose payload follows the header.
    Write {
        offset: u64,
        len: u32,
    },
    Fsync,
    Fallocate {
        offset: u64,
        len: u64,
        mode: u32,
    },
    /// A lookup. Every name resolves to the one file.
    Lookup,
    Attributes {
        node: u64,
    },
    Statfs,
    Open,
    /// A request that has no effect here, but needs a successful reply.
    Nothing,
    /// A request that gets no reply.
    Forget,
    /// An unsupported request.
    Other,
}

/// The `FUSE_FALLOCATE` mode that deallocates a range.
pub(super) const PUNCH_HOLE: u32 = 0x02;
/// The `FUSE_FALLOCATE` mode that zeroes a range and keeps it allocated.
pub(super) const ZERO_RANGE: u32 = 0x10;

/// Parses a request into its unique id and its operation. Returns `None` if it is truncated.
pub(super) fn parse(head: &[u8]) -> Option<(u64, FuseOp)> {
    let (opcode, unique) = (u32_at(head, 4)?, u64_at(head, 8)?);
    // These offsets are relative to the end of `fuse_in_header`.
    let (u32_in, u64_in) = (|at: usize| u32_at(head, 40 + at), |at: usize| u64_at(head, 40 + at));
    let ask = match opcode {
        26 => FuseOp::Init {
            major: u32_in(0)?,
            minor: u32_in(4)?,
            read_ahead: u32_in(8)?,
            abilities: u32_in(12)?,
        },
        15 => FuseOp::Read { offset: u64_in(8)?, len: u32_in(16)? },
        16 => FuseOp::Write { offset: u64_in(8)?, len: u32_in(16)? },
        20 => FuseOp::Fsync,
        43 => FuseOp::Fallocate { offset: u64_in(8)?, len: u64_in(16)?, mode: u32_in(24)? },
        // SETATTR carries timestamps, which are not stored, so it is answered like GETATTR.
        3 | 4 => FuseOp::Attributes { node: u64_at(head, 16)? },
        1 => FuseOp::Lookup,
        17 => FuseOp::Statfs,
        14 => FuseOp::Open,
        // RELEASE, ACCESS, DESTROY.
        18 | 34 | 38 => FuseOp::Nothing,
        2 | 42 => FuseOp::Forget,
        _ => FuseOp::Other,
    };
    Some((unique, ask))
}

/// Encodes the `fuse_out_header` of a reply whose body has `body_bytes` bytes.
pub(super) fn header(unique: u64, errno: i32, body_bytes: usize) -> [u8; 16] {
    let mut header = [0; 16];
    header[..4].copy_from_slice(&(16 + body_bytes as u32).to_ne_bytes());
    header[4..8].copy_from_slice(&(-errno).to_ne_bytes());
    header[8..].copy_from_slice(&unique.to_ne_bytes());
    header
}

/// Encodes the `fuse_init_out` reply, or returns `None` if the kernel is too old.
pub(super) fn init(ask: (u32, u32, u32, u32)) -> Option<Vec<u8>> {
    // FUSE_ASYNC_READ, FUSE_BIG_WRITES, FUSE_ASYNC_DIO and FUSE_MAX_PAGES.
    const ABILITIES: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;
    let (major, minor, read_ahead, abilities) = ask;
    if major != MAJOR || minor < MINOR_MIN {
        return None;
    }
    let mut out = Vec::with_capacity(64);
    for word in [MAJOR, MINOR_MIN, read_ahead, abilities & ABILITIES] {
        out.extend(word.to_ne_bytes());
    }
    // The fields max_background, congestion_threshold and max_write.
    out.extend(REQUESTS_MAX.to_ne_bytes());
    out.extend(REQUESTS_MAX.to_ne_bytes());
    out.extend((DATA_BYTES_MAX as u32).to_ne_bytes());
    // The timestamp granularity is 1 ns.
    out.extend(1_u32.to_ne_bytes());
    // The field max_pages. With larger pages, max_write and max_read still limit each request.
    out.extend(((DATA_BYTES_MAX / 4096) as u16).to_ne_bytes());
    out.resize(64, 0);
    Some(out)
}

/// Encodes the `fuse_attr_out` reply. The kernel may not cache the attributes, so it notices when
/// the volume has grown.
pub(super) fn attributes(node: u64, size: u64) -> Vec<u8> {
    with_attributes(vec![0; 16], node, size)
}

/// Encodes the file's `fuse_entry_out` reply, which the kernel may not cache.
pub(super) fn entry(size: u64) -> Vec<u8> {
    let mut out = FILE.to_ne_bytes().to_vec();
    out.resize(40, 0);
    with_attributes(out, FILE, size)
}

/// Appends a `fuse_attr` structure to `out`.
fn with_attributes(mut out: Vec<u8>, node: u64, size: u64) -> Vec<u8> {
    let mode: u32 = if node == FILE { 0o100_600 } else { 0o040_700 };
    for word in [node, size, size / 512, 0, 0, 0] {
        out.extend(word.to_ne_bytes());
    }
    // The nanoseconds of three timestamps, then mode, nlink, uid, gid, rdev, blksize and flags.
    for word in [0, 0, 0, mode, 1, 0, 0, 0, 4096, 0] {
        out.extend(word.to_ne_bytes());
    }
    out
}

/// Encodes the `fuse_statfs_out` reply. A loop device uses the block size as its discard
/// granularity.
pub(super) fn statfs(size: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(80);
    for word in [size / 4096, 0, 0, 1, 0] {
        out.extend(word.to_ne_bytes());
    }
    for word in [4096_u32, 255, 4096, 0] {
        out.extend(word.to_ne_bytes());
    }
    out.resize(80, 0);
    out
}

/// Encodes the `fuse_open_out` reply to an open request.
pub(super) fn opened() -> Vec<u8> {
    // FOPEN_DIRECT_IO, FOPEN_NOFLUSH and FOPEN_PARALLEL_DIRECT_WRITES.
    const FLAGS: u32 = 1 | 1 << 5 | 1 << 6;
    let mut out = vec![0; 8];
    out.extend(FLAGS.to_ne_bytes());
    out.resize(16, 0);
    out
}

/// Encodes the `fuse_write_out` reply to a write request.
pub(super) fn written(bytes: u32) -> [u8; 8] {
    let mut out = [0; 8];
    out[..4].copy_from_slice(&bytes.to_ne_bytes());
    out
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_ne_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a request as the kernel would.
    fn message(opcode: u32, body: &[&[u8]]) -> Vec<u8> {
        let body = body.concat();
        let mut bytes = Vec::new();
        bytes.extend((40 + body.len() as u32).to_ne_bytes());
        bytes.extend(opcode.to_ne_bytes());
        bytes.extend(77_u64.to_ne_bytes());
        bytes.resize(40, 0);
        bytes.extend(body);
        bytes
    }

    #[test]
    fn requests_are_parsed() {
        let (offset, len) = (&(1_u64 << 40).to_ne_bytes()[..], &4096_u32.to_ne_bytes()[..]);
        let rest = &[0; 20][..];
        let write = message(16, &[&[9; 8], offset, len, rest]);
        assert_eq!(write.len(), HEAD_BYTES);
        assert_eq!(parse(&write), Some((77, FuseOp::Write { offset: 1 << 40, len: 4096 })));
        let read = message(15, &[&[9; 8], offset, len, rest]);
        assert_eq!(parse(&read), Some((77, FuseOp::Read { offset: 1 << 40, len: 4096 })));
        assert_eq!(parse(&read[..50]), None);
        assert_eq!(parse(&message(20, &[])), Some((77, FuseOp::Fsync)));
        assert_eq!(parse(&message(99, &[])), Some((77, FuseOp::Other)));
    }

    #[test]
    fn replies_have_the_lengths_that_the_kernel_expects() {
        assert_eq!(attributes(FILE, 1).len(), 104);
        assert_eq!((statfs(1).len(), opened().len()), (80, 16));
        assert_eq!(init((7, 38, 0, u32::MAX)).map(|out| out.len()), Some(64));
        assert_eq!((init((7, 27, 0, 0)), init((8, 0, 0, 0))), (None, None));
    }
}
