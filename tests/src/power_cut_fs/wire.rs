//! The subset of the FUSE protocol that [`PowerCutFs`](super::PowerCutFs) implements. The offsets
//! refer to the structures of version 7.31 in the kernel's `include/uapi/linux/fuse.h`.

/// The largest payload of a write.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// The largest request, including its header, fields and payload.
pub(crate) const REQUEST_BYTES_MAX: usize = WRITE_BYTES_MAX as usize + 4096;

/// Bytes of `fuse_in_header`.
const HEADER_BYTES: usize = 40;
/// Bytes of `fuse_write_in`.
const WRITE_FIELDS: usize = 40;

/// `FUSE_ASYNC_READ`, `FUSE_BIG_WRITES`, `FUSE_ASYNC_DIO`, `FUSE_MAX_PAGES`: as libfuse asks for.
const FLAGS: u32 = 1 | 1 << 5 | 1 << 15 | 1 << 22;
/// The `FATTR_SIZE` flag: a `setattr` request changes the file size.
const SETS_SIZE: u32 = 1 << 3;

const DIRECTORY: u32 = 0o040_755;
const REGULAR: u32 = 0o100_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opcode {
    Lookup,
    Forget,
    GetAttr,
    SetAttr,
    MkDir,
    Open,
    Read,
    Write,
    StatFs,
    Release,
    Fsync,
    Init,
    OpenDir,
    ReadDir,
    Create,
    Fallocate,
    /// A request that succeeds without any effect.
    Nothing,
    Other,
}

pub(crate) struct Request<'a> {
    pub(crate) opcode: Opcode,
    pub(crate) unique: u64,
    pub(crate) node: u64,
    body: &'a [u8],
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..at + 4).and_then(|word| word.try_into().ok()).map_or(0, u32::from_ne_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).and_then(|word| word.try_into().ok()).map_or(0, u64::from_ne_bytes)
}

impl<'a> Request<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let body = bytes.get(HEADER_BYTES..)?;
        let opcode = match u32_at(bytes, 4) {
            1 => Opcode::Lookup,
            2 | 42 => Opcode::Forget,
            3 => Opcode::GetAttr,
            4 => Opcode::SetAttr,
            9 => Opcode::MkDir,
            14 => Opcode::Open,
            15 => Opcode::Read,
            16 => Opcode::Write,
            17 => Opcode::StatFs,
            18 => Opcode::Release,
            20 => Opcode::Fsync,
            26 => Opcode::Init,
            27 => Opcode::OpenDir,
            28 => Opcode::ReadDir,
            35 => Opcode::Create,
            43 => Opcode::Fallocate,
            // FLUSH, RELEASEDIR, FSYNCDIR and DESTROY.
            25 | 29 | 30 | 38 => Opcode::Nothing,
            _ => Opcode::Other,
        };
        Some(Self { opcode, unique: u64_at(bytes, 8), node: u64_at(bytes, 16), body })
    }

    /// The name that begins at `at`.
    pub(crate) fn name(&self, at: usize) -> String {
        let rest = self.body.get(at..).unwrap_or_default();
        let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(name).into_owned()
    }

    /// Returns the offset of a read, a write or a directory listing.
    pub(crate) fn offset(&self) -> u64 {
        u64_at(self.body, 8)
    }

    /// The length of a read or a write.
    pub(crate) fn size(&self) -> usize {
        u32_at(self.body, 16) as usize
    }

    /// Returns the payload of a write.
    pub(crate) fn data(&self) -> &'a [u8] {
        self.body.get(WRITE_FIELDS..).unwrap_or_default()
    }

    /// Returns the new file size, if this `setattr` request changes it.
    pub(crate) fn new_len(&self) -> Option<u64> {
        (u32_at(self.body, 0) & SETS_SIZE != 0).then(|| u64_at(self.body, 16))
    }

    /// Offset, length and mode of an allocation.
    pub(crate) fn allocation(&self) -> (u64, u64, u32) {
        (u64_at(self.body, 8), u64_at(self.body, 16), u32_at(self.body, 24))
    }
}

pub(crate) enum Reply {
    Done,
    Bytes(Vec<u8>),
    /// An `errno` number.
    Error(i32),
}

impl Reply {
    pub(crate) fn encode(self, unique: u64) -> Vec<u8> {
        let (error, body) = match self {
            Reply::Done => (0, Vec::new()),
            Reply::Bytes(body) => (0, body),
            Reply::Error(errno) => (-errno, Vec::new()),
        };
        let mut bytes = Vec::with_capacity(16 + body.len());
        bytes.extend((16 + body.len() as u32).to_ne_bytes());
        bytes.extend(error.to_ne_bytes());
        bytes.extend(unique.to_ne_bytes());
        bytes.extend(body);
        bytes
    }

    /// Encodes the `fuse_init_out` reply.
    pub(crate) fn init() -> Self {
        let mut out = [0; 64];
        put(&mut out, 0, &7u32.to_ne_bytes());
        put(&mut out, 4, &31u32.to_ne_bytes());
        put(&mut out, 12, &FLAGS.to_ne_bytes());
        put(&mut out, 16, &64u16.to_ne_bytes());
        put(&mut out, 18, &48u16.to_ne_bytes());
        put(&mut out, 20, &WRITE_BYTES_MAX.to_ne_bytes());
        put(&mut out, 24, &1u32.to_ne_bytes());
        put(&mut out, 28, &((WRITE_BYTES_MAX / 4096) as u16).to_ne_bytes());
        Reply::Bytes(out.to_vec())
    }

    /// Encodes the `fuse_attr_out` reply, with a zero timeout so that the kernel caches nothing.
    pub(crate) fn attr(node: u64, len: Option<u64>) -> Self {
        let mut out = vec![0; 16];
        out.extend(attributes(node, len));
        Reply::Bytes(out)
    }

    /// Encodes the `fuse_entry_out` reply.
    pub(crate) fn entry(node: u64, len: Option<u64>) -> Self {
        let mut out = vec![0; 40];
        put(&mut out, 0, &node.to_ne_bytes());
        out.extend(attributes(node, len));
        Reply::Bytes(out)
    }

    /// Encodes the `fuse_open_out` reply.
    pub(crate) fn opened() -> Self {
        Reply::Bytes(vec![0; 16])
    }

    /// Encodes the reply to a create request, which describes an empty, open file.
    pub(crate) fn created(node: u64) -> Self {
        match Self::entry(node, Some(0)) {
            Reply::Bytes(mut out) => {
                out.extend([0; 16]);
                Reply::Bytes(out)
            }
            other => other,
        }
    }

    /// Encodes the `fuse_write_out` reply.
    pub(crate) fn written(bytes: usize) -> Self {
        let mut out = vec![0; 8];
        put(&mut out, 0, &(bytes as u32).to_ne_bytes());
        Reply::Bytes(out)
    }

    /// `fuse_statfs_out`: 64 GiB, all free.
    pub(crate) fn stat_fs() -> Self {
        let mut out = vec![0; 80];
        for at in (0..40).step_by(8) {
            put(&mut out, at, &(16u64 << 20).to_ne_bytes());
        }
        put(&mut out, 40, &4096u32.to_ne_bytes());
        put(&mut out, 44, &255u32.to_ne_bytes());
        put(&mut out, 48, &4096u32.to_ne_bytes());
        Reply::Bytes(out)
    }

    /// Encodes a `fuse_dirent` for each name from index `from` on.
    pub(crate) fn names(names: &[String], from: u64) -> Self {
        let mut out = Vec::new();
        for (at, name) in names.iter().enumerate().skip(from as usize) {
            out.extend(u64::MAX.to_ne_bytes());
            out.extend((at as u64 + 1).to_ne_bytes());
            out.extend((name.len() as u32).to_ne_bytes());
            // With `DT_UNKNOWN`, the reader looks the type up.
            out.extend(0_u32.to_ne_bytes());
            out.extend(name.as_bytes());
            out.resize(out.len().next_multiple_of(8), 0);
        }
        Reply::Bytes(out)
    }
}

/// Encodes a `fuse_attr` structure. A `len` of `None` describes a directory.
fn attributes(node: u64, len: Option<u64>) -> [u8; 88] {
    let mut out = [0; 88];
    let mode = if len.is_some() { REGULAR } else { DIRECTORY };
    put(&mut out, 0, &node.to_ne_bytes());
    put(&mut out, 8, &len.unwrap_or(0).to_ne_bytes());
    put(&mut out, 16, &len.unwrap_or(0).div_ceil(512).to_ne_bytes());
    put(&mut out, 60, &mode.to_ne_bytes());
    put(&mut out, 64, &1u32.to_ne_bytes());
    put(&mut out, 80, &4096u32.to_ne_bytes());
    out
}

fn put(out: &mut [u8], at: usize, bytes: &[u8]) {
    out[at..at + bytes.len()].copy_from_slice(bytes);
}
