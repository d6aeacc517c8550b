//! A stored value: `version u8 | CRC-32 of the body u32 LE | body`. redb verifies its pages only
//! when it repairs the file, so each value brings its own checksum.

use holdfast_types::codec;
use serde::{Serialize, de::DeserializeOwned};

/// The format version of every value.
const VERSION: u8 = 1;
/// Bytes before the body.
const HEADER_BYTES: usize = 5;
/// The maximum body size, which fits a snapshot. It bounds the allocation that corruption can
/// cause.
const BODY_BYTES_MAX: usize = crate::raft::snapshot::RAFT_SNAPSHOT_BYTES_MAX + 64;

/// Why a stored value cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ValueError {
    #[error("the value is truncated ({0} bytes)")]
    Truncated(usize),
    #[error("version {0} is not {VERSION}; use the release that wrote it")]
    Version(u8),
    #[error("damaged: its checksum does not match")]
    Checksum,
    #[error(transparent)]
    Codec(codec::CodecError),
}

pub(super) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let body = codec::encode(value);
    [[VERSION].as_slice(), &crc32fast::hash(&body).to_le_bytes(), &body].concat()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ValueError> {
    codec::decode::<_, BODY_BYTES_MAX>(check(bytes)?).map_err(ValueError::Codec)
}

/// Verifies the version and the checksum, and returns the body.
pub(super) fn check(bytes: &[u8]) -> Result<&[u8], ValueError> {
    let Some((&[version, a, b, c, d], body)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
        return Err(ValueError::Truncated(bytes.len()));
    };
    if version != VERSION {
        return Err(ValueError::Version(version));
    }
    if crc32fast::hash(body) != u32::from_le_bytes([a, b, c, d]) {
        return Err(ValueError::Checksum);
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_and_other_versions_are_reported() {
        let good = encode(&(7_u64, "x".to_owned()));
        assert_eq!(decode::<(u64, String)>(&good), Ok((7, "x".to_owned())));
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(u64, String)>(&bad).is_err(), "bit {bit}");
        }
        assert!(decode::<(u64, String)>(&good[..4]).is_err());
        assert!(decode::<u64>(&good).is_err(), "trailing bytes must be refused");
    }
}
