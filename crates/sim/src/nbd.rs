//! The client side of NBD without I/O, for simulated clients and fuzzers.
//!
//! [`ClientHandshake`] is the production client's handshake. After it, [`request`] encodes requests
//! and [`Replies`] parses replies. The parser is strict, and returns a descriptive error for
//! anything that a server may not send ("Replies" and "Structured reply chunk message" in the
//! specification that [`holdfast_frontend::nbd`] names).

mod replies;

#[cfg(test)]
mod tests;

pub use replies::{ExpectedReply, NbdReply, Replies};

pub use holdfast_frontend::nbd::{AgreedExport, ClientHandshake};

use holdfast_frontend::nbd::{
    Mode,
    proto::{EXTENDED_REQUEST_MAGIC, REQUEST_MAGIC},
};

/// A request's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Command flags.
    pub flags: u16,
    /// The request type (`NBD_CMD_*`).
    pub command: u16,
    /// The client's identifier for the request.
    pub cookie: u64,
    /// The byte offset within the export.
    pub offset: u64,
    /// The length in bytes.
    pub len: u64,
}

/// Appends a request header to `out`. The caller appends any payload.
pub fn request(mode: Mode, header: Header, out: &mut Vec<u8>) {
    let magic = match mode {
        Mode::Simple | Mode::Structured => REQUEST_MAGIC,
        Mode::Extended => EXTENDED_REQUEST_MAGIC,
    };
    out.extend(magic.to_be_bytes());
    out.extend(header.flags.to_be_bytes());
    out.extend(header.command.to_be_bytes());
    out.extend(header.cookie.to_be_bytes());
    out.extend(header.offset.to_be_bytes());
    match mode {
        Mode::Simple | Mode::Structured => out.extend((header.len as u32).to_be_bytes()),
        Mode::Extended => out.extend(header.len.to_be_bytes()),
    }
}

/// Returns the `N` bytes at offset `at`, which must be in range.
fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes(field(bytes, at))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(field(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(field(bytes, at))
}
