//! The tokens of the shelf's own disk operations: what each is for.

use holdfast_io::Token;

/// Top byte of the tokens of the shelf's own operations.
pub(super) const TOKEN_OWNER: u8 = 0x48;

/// What an operation of the shelf is for; the token's second byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Read and piece.
    Read = 1,
    /// Fresh write.
    Fresh = 2,
    /// Slot task and run of blocks.
    ApplyRead = 3,
    /// Slot task.
    ApplyWrite = 4,
    /// Carried record.
    Carry = 5,
    /// Copy task and run of blocks.
    Copy = 6,
    /// Fill task.
    Fill = 7,
    /// Step on the log's way into a new ring.
    NewLog = 8,
}

const NUMBER_BITS: u32 = 24;

pub(super) fn token(kind: Kind, number: u32, part: u32) -> Token {
    assert!(number >> NUMBER_BITS == 0 && part >> NUMBER_BITS == 0, "{number}, {part}");
    let kind = u64::from(TOKEN_OWNER) << 56 | (kind as u64) << (2 * NUMBER_BITS);
    Token(kind | u64::from(number) << NUMBER_BITS | u64::from(part))
}

/// What [`token`] made a token of: kind, number and part.
pub(super) fn parts_of(token: Token) -> (Kind, u32, u32) {
    let kind = match (token.0 >> (2 * NUMBER_BITS)) as u8 {
        1 => Kind::Read,
        2 => Kind::Fresh,
        3 => Kind::ApplyRead,
        4 => Kind::ApplyWrite,
        5 => Kind::Carry,
        6 => Kind::Copy,
        7 => Kind::Fill,
        8 => Kind::NewLog,
        kind => unreachable!("a token of kind {kind}"),
    };
    let mask = (1 << NUMBER_BITS) - 1;
    (kind, (token.0 >> NUMBER_BITS & mask) as u32, (token.0 & mask) as u32)
}

/// Whether a token, whoever owns it, is the shelf's and of this kind.
pub(super) fn is_for(kind: Kind, any: Token) -> bool {
    any.0 >> (2 * NUMBER_BITS) == token(kind, 0, 0).0 >> (2 * NUMBER_BITS)
}
