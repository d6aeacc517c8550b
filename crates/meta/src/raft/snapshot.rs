//! The stored and sent form of the replicated state.
//!
//! A snapshot is `magic (8 bytes) | version u32 | length u32 | CRC-32 of the body u32 | body`,
//! with little-endian integers. The catalogue's feature level decides whether the body is written
//! in a [`released`] format or in the [`tagged`] one.

mod released;
mod tagged;

use super::{LogId, StoredMembership, state::ReplicatedState};
use crate::FeatureLevel;
use released::FIRST_VERSION;

/// First bytes of a snapshot.
const MAGIC: [u8; 8] = *b"HFcatlg\0";
/// The version of the tagged format. New records and fields do not change it.
const VERSION: u32 = 12;
/// Bytes before the body.
const HEADER_BYTES: usize = 20;
/// The maximum body size. It bounds the allocation that a corrupt length or a peer can cause, and
/// exceeds the size of a catalogue that has reached all of its limits.
pub(crate) const BODY_BYTES_MAX: usize = 256 << 20;
/// Largest snapshot.
pub(crate) const RAFT_SNAPSHOT_BYTES_MAX: usize = HEADER_BYTES + BODY_BYTES_MAX;

/// Why a snapshot cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    /// The bytes are not a Raft snapshot.
    #[error("not a catalogue")]
    Foreign,
    /// Written by a later version.
    #[error("catalogue format {found} is newer than {VERSION}; upgrade holdfast")]
    Newer {
        /// The snapshot's format version.
        found: u32,
    },
    /// Written by an earlier version.
    #[error(
        "catalogue format {found} is older than {FIRST_VERSION} and comes from a release without \
         clusters; it cannot be upgraded: copy the data out with that release"
    )]
    Older {
        /// The snapshot's format version.
        found: u32,
    },
    /// A later release wrote a record or field that must not be skipped.
    #[error(
        "the catalogue comes from a newer release; upgrade holdfast ({within} has the unknown tag {tag})"
    )]
    UnknownTag {
        /// The record that contains it.
        within: &'static str,
        /// The unknown tag.
        tag: u16,
    },
    /// The snapshot is truncated or corrupt.
    #[error("the catalogue is damaged: {0}")]
    Damaged(String),
}

/// The snapshot of `state`.
#[must_use]
pub(crate) fn encode(state: &ReplicatedState) -> Vec<u8> {
    let mut body = Vec::new();
    let version = if state.catalogue.feature_level() >= FeatureLevel::V3 {
        tagged::encode(state, &mut body);
        VERSION
    } else {
        released::encode(state, &mut body)
    };
    assert!(
        body.len() <= BODY_BYTES_MAX,
        "the snapshot body exceeds its size limit, which the catalogue's limits should prevent"
    );
    let words = [version, body.len() as u32, crc32fast::hash(&body)].map(u32::to_le_bytes);
    [&MAGIC, words.as_flattened(), &body].concat()
}

/// The state in `snapshot`.
pub(crate) fn decode(snapshot: &[u8]) -> Result<ReplicatedState, DecodeError> {
    match checked_body(snapshot)? {
        (VERSION, body) => tagged::decode(body),
        (version, body) => released::decode(version, body),
    }
}

/// The last log entry that a snapshot includes, and the membership at that entry.
pub(crate) type Position = (Option<LogId>, StoredMembership);

/// The position of `snapshot`. For the tagged format, this is much faster
/// than [`decode`], because it does not decode the catalogue.
pub(crate) fn position(snapshot: &[u8]) -> Result<Position, DecodeError> {
    match checked_body(snapshot)? {
        (VERSION, body) => tagged::position(&mut crate::record::Records::parse(body)?),
        (version, body) => released::decode(version, body).map(|it| (it.last, it.membership)),
    }
}

/// Validates the header and the checksum, and returns the version and the body.
fn checked_body(snapshot: &[u8]) -> Result<(u32, &[u8]), DecodeError> {
    let Some((header, body)) = snapshot.split_at_checked(HEADER_BYTES) else {
        return Err(DecodeError::Foreign);
    };
    if header[..8] != MAGIC {
        return Err(DecodeError::Foreign);
    }
    let word = |at: usize| {
        u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
    };
    let version = word(8);
    match version {
        FIRST_VERSION..=VERSION => {}
        found if found < FIRST_VERSION => return Err(DecodeError::Older { found }),
        found => return Err(DecodeError::Newer { found }),
    }
    let len = word(12) as usize;
    if len > BODY_BYTES_MAX || len != body.len() {
        return Err(DecodeError::Damaged(format!("{} bytes instead of {len}", body.len())));
    }
    if crc32fast::hash(body) != word(16) {
        return Err(DecodeError::Damaged("its checksum does not match".to_owned()));
    }
    Ok((version, body))
}

#[cfg(test)]
mod tests;
