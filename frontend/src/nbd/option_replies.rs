//! Encoders for option replies ("Option reply types").

use super::{
    option::{BASE_ALLOCATION, MalformedOption},
    proto::{self, option, option_reply as reply},
};
use crate::Exports;
use smallvec::SmallVec;

/// Encodes the reply to `NBD_OPT_LIST`.
pub(super) fn list(exports: &dyn Exports, out: &mut Vec<u8>) {
    for export in exports.list() {
        let name = export.name.as_bytes();
        let len = (name.len() as u32).to_be_bytes();
        let data = [&len[..], name, export.description.as_bytes()];
        send(out, option::LIST, reply::SERVER, &data);
    }
    acknowledge(out, option::LIST);
}

pub(super) fn send(out: &mut Vec<u8>, option: u32, kind: u32, data: &[&[u8]]) {
    let len: usize = data.iter().map(|piece| piece.len()).sum();
    out.extend(proto::OPTION_REPLY_MAGIC.to_be_bytes());
    out.extend(option.to_be_bytes());
    out.extend(kind.to_be_bytes());
    out.extend((len as u32).to_be_bytes());
    for piece in data {
        out.extend_from_slice(piece);
    }
}

pub(super) fn send_info(out: &mut Vec<u8>, option: u32, kind: u16, data: &[&[u8]]) {
    let kind = kind.to_be_bytes();
    let mut pieces: SmallVec<&[u8], 4> = SmallVec::new();
    pieces.push(&kind);
    pieces.extend_from_slice_copy(data);
    send(out, option, reply::INFO, &pieces);
}

pub(super) fn send_context(out: &mut Vec<u8>, option: u32, id: u32) {
    let data = [&id.to_be_bytes()[..], BASE_ALLOCATION.as_bytes()];
    send(out, option, reply::META_CONTEXT, &data);
}

pub(super) fn acknowledge(out: &mut Vec<u8>, option: u32) {
    send(out, option, reply::ACK, &[]);
}

/// Encodes an error reply. "This string is limited to 4096 bytes", so a message that ends in a long
/// list is truncated.
pub(super) fn refuse(out: &mut Vec<u8>, option: u32, error: u32, why: &str) {
    let end = why.floor_char_boundary(proto::STRING_BYTES_MAX);
    send(out, option, error, &[&why.as_bytes()[..end]]);
}

pub(super) fn refuse_malformed(out: &mut Vec<u8>, option: u32, malformed: MalformedOption) {
    match malformed {
        MalformedOption::Invalid => refuse(out, option, reply::ERR_INVALID, "malformed option"),
        MalformedOption::TooBig => refuse(out, option, reply::ERR_TOO_BIG, "too many queries"),
    }
}
