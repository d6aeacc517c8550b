//! Tagged, length-prefixed records: the framing of snapshot version 12 (`docs/format/meta.md`).
//!
//! A record is `tag u16 | length u32 | payload`, little-endian. A payload is either one bincode
//! value or, for a type that implements [`Fields`], one record for each field of that type.

use crate::raft::snapshot::{BODY_BYTES_MAX, DecodeError};
use holdfast_types::codec;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// A reader skips an unknown tag from this one upwards. It refuses any other unknown tag, because
/// a node that dropped replicated state would apply later commands differently from its peers.
const FIRST_SKIPPABLE_TAG: u16 = 0x8000;
/// The bytes of the tag and the length.
const HEADER_BYTES: usize = 6;

/// Appends a record whose payload `fill` appends.
pub(crate) fn write(out: &mut Vec<u8>, tag: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    out.extend(tag.to_le_bytes());
    out.extend([0; 4]);
    let start = out.len();
    fill(out);
    let length = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// Appends a record that holds one bincode value.
pub(crate) fn write_value(out: &mut Vec<u8>, tag: u16, value: &impl Serialize) {
    write(out, tag, |out| codec::encode_into(value, out));
}

/// Like [`write_value`], but omits a default value.
pub(crate) fn write_optional<T>(out: &mut Vec<u8>, tag: u16, value: &T)
where
    T: Serialize + Default + PartialEq,
{
    if *value != T::default() {
        write_value(out, tag, value);
    }
}

/// Decodes a payload that is one bincode value.
pub(crate) fn value<T: DeserializeOwned>(payload: &[u8]) -> Result<T, DecodeError> {
    codec::decode::<_, BODY_BYTES_MAX>(payload)
        .map_err(|error| DecodeError::Damaged(error.to_string()))
}

/// The payloads of a sequence of records, by tag. The caller takes the tags that it knows.
pub(crate) struct Records<'a>(BTreeMap<u16, Vec<&'a [u8]>>);

impl<'a> Records<'a> {
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let truncated = || DecodeError::Damaged("a record is truncated".to_owned());
        let mut by_tag: BTreeMap<_, Vec<_>> = BTreeMap::new();
        while !bytes.is_empty() {
            let (&[low, high, length @ ..], rest) =
                bytes.split_first_chunk::<HEADER_BYTES>().ok_or_else(truncated)?;
            let length = u32::from_le_bytes(length) as usize;
            let (payload, rest) = rest.split_at_checked(length).ok_or_else(truncated)?;
            by_tag.entry(u16::from_le_bytes([low, high])).or_default().push(payload);
            bytes = rest;
        }
        Ok(Self(by_tag))
    }

    /// The payloads of a tag that may repeat, in the order in which they were written.
    pub(crate) fn all(&mut self, tag: u16) -> Vec<&'a [u8]> {
        self.0.remove(&tag).unwrap_or_default()
    }

    /// The payload of a tag that must occur exactly once.
    pub(crate) fn one(&mut self, tag: u16) -> Result<&'a [u8], DecodeError> {
        match self.all(tag)[..] {
            [payload] => Ok(payload),
            ref all => Err(DecodeError::Damaged(format!("tag {tag} occurs {} times", all.len()))),
        }
    }

    /// The value that [`write_optional`] wrote.
    pub(crate) fn optional<T>(&mut self, tag: u16) -> Result<T, DecodeError>
    where
        T: DeserializeOwned + Default,
    {
        if self.0.contains_key(&tag) { value(self.one(tag)?) } else { Ok(T::default()) }
    }

    /// Fails if a record is left that must not be skipped. `within` names the enclosing record.
    pub(crate) fn finish(self, within: &'static str) -> Result<(), DecodeError> {
        match self.0.range(..FIRST_SKIPPABLE_TAG).next() {
            Some((&tag, _)) => Err(DecodeError::UnknownTag { within, tag }),
            None => Ok(()),
        }
    }
}

/// A struct that is stored as one record for each field. Implement it with [`fields!`].
pub(crate) trait Fields: Sized {
    fn write(&self, out: &mut Vec<u8>);
    fn read(payload: &[u8]) -> Result<Self, DecodeError>;
}

/// An entry of the catalogue. One that has stripes or parts is stored as a record for each of them.
pub(crate) trait Stored {
    fn write_records(&self, out: &mut Vec<u8>, tag: u16);
    fn record_count(&self) -> usize;

    fn stored_bytes(&self) -> usize {
        let mut records = Vec::with_capacity(512);
        self.write_records(&mut records, 0);
        records.len()
    }
}

impl<T: Fields> Stored for T {
    fn write_records(&self, out: &mut Vec<u8>, tag: u16) {
        write(out, tag, |out| self.write(out));
    }

    fn record_count(&self) -> usize {
        1
    }
}

/// Assigns a tag to every field of a struct; a field without a tag does not compile.
///
/// A new field is `optional`: it is omitted while it has its default value, and it gets that value
/// when an older snapshot is read. A tag is never reused, and its bincode type never changes.
macro_rules! fields {
    ($name:ident {
        required: { $($required_tag:literal => $required:ident,)* }
        optional: { $($optional_tag:literal => $optional:ident,)* }
    }) => {
        impl $crate::record::Fields for $name {
            fn write(&self, out: &mut Vec<u8>) {
                $($crate::record::write_value(out, $required_tag, &self.$required);)*
                $($crate::record::write_optional(out, $optional_tag, &self.$optional);)*
            }

            fn read(payload: &[u8]) -> Result<Self, $crate::raft::snapshot::DecodeError> {
                let mut records = $crate::record::Records::parse(payload)?;
                let read = Self {
                    $($required: $crate::record::value(records.one($required_tag)?)?,)*
                    $($optional: records.optional($optional_tag)?,)*
                };
                records.finish(stringify!($name)).map(|()| read)
            }
        }
    };
}
pub(crate) use fields;
