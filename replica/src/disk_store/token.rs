//! Encodes the purpose of the disk store's own I/O operations in their tokens.

use holdfast_io::Token;

/// The top byte of the tokens of the disk store's own operations.
pub(super) const TOKEN_OWNER: u8 = 0x48;

/// The purpose of an operation, stored in the token's second-highest byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IoPurpose {
    /// A client read, identified by task and run.
    Read = 1,
    /// A write to fresh slots.
    Fresh = 2,
    /// A WAL read for applying, identified by slot task and run of blocks.
    ApplyRead = 3,
    /// A write of applied data, identified by slot task.
    ApplyWrite = 4,
    /// A WAL read for carry-forward.
    Carry = 5,
    /// A catch-up or digest read, identified by task and run of blocks.
    Copy = 6,
    /// A write of a fetched slot, identified by task.
    Fill = 7,
    /// A step in preparing a new WAL ring or discarding an old one.
    NewLog = 8,
    /// A read or a repair of one block of a snapshot, identified by task.
    Snapshot = 9,
    /// A WAL read for many slots, identified by request.
    Readback = 10,
    /// A write of data that a `Readback` read fetched, identified by slot or by group of redirected
    /// blocks.
    ReadbackWrite = 11,
    /// A read of the blocks that a fetched slot keeps, identified by task and slot.
    FillRead = 12,
}

const NUMBER_BITS: u32 = 24;

pub(super) fn token(kind: IoPurpose, number: usize, part: u32) -> Token {
    assert!(number >> NUMBER_BITS == 0 && part >> NUMBER_BITS == 0, "{number}, {part}");
    let kind = u64::from(TOKEN_OWNER) << 56 | (kind as u64) << (2 * NUMBER_BITS);
    Token(kind | (number as u64) << NUMBER_BITS | u64::from(part))
}

/// Decodes the kind, number and part that [`token`] encoded.
pub(super) fn parts_of(token: Token) -> (IoPurpose, usize, u32) {
    let kind = match (token.0 >> (2 * NUMBER_BITS)) as u8 {
        1 => IoPurpose::Read,
        2 => IoPurpose::Fresh,
        3 => IoPurpose::ApplyRead,
        4 => IoPurpose::ApplyWrite,
        5 => IoPurpose::Carry,
        6 => IoPurpose::Copy,
        7 => IoPurpose::Fill,
        8 => IoPurpose::NewLog,
        9 => IoPurpose::Snapshot,
        10 => IoPurpose::Readback,
        11 => IoPurpose::ReadbackWrite,
        12 => IoPurpose::FillRead,
        kind => unreachable!("unknown token kind {kind}"),
    };
    let mask = (1 << NUMBER_BITS) - 1;
    (kind, (token.0 >> NUMBER_BITS & mask) as usize, (token.0 & mask) as u32)
}

/// Whether a token of any owner belongs to the disk store and has this kind.
pub(super) fn is_for(kind: IoPurpose, any: Token) -> bool {
    any.0 >> (2 * NUMBER_BITS) == token(kind, 0, 0).0 >> (2 * NUMBER_BITS)
}
