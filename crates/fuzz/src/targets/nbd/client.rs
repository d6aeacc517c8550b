//! Generates a client's byte stream from the fuzz input, and models the results that the NBD
//! specification requires.

use super::{NAMES, REQUEST_BYTES_MAX, SIZE_BYTES, TransportBehavior, array, geometry};
use crate::{Input, Labels};
use holdfast_frontend::nbd::{
    Mode, Negotiated,
    proto::{
        EXTENDED_REQUEST_BYTES, EXTENDED_REQUEST_MAGIC, REQUEST_BYTES, REQUEST_MAGIC, command,
        command_flag, option, state,
    },
};
use holdfast_sim::nbd::{ExpectedReply, Header, request};
use holdfast_testkit::nbd::option_bytes;
use holdfast_types::BLOCK_BYTES;
use std::ops::Range;

/// The maximum number of options before the one that ends the handshake.
const OPTIONS_MAX: usize = 48;
/// No further request is generated once the stream has this length.
const STREAM_BYTES_MAX: usize = 1 << 20;
/// A request that announces a larger payload is a protocol violation.
const PAYLOAD_BYTES_MAX: u64 = 32 << 20;
const SECTOR_BYTES: u64 = 512;
const CONTEXT: &str = "base:allocation";
/// This sector number means that a raw 64-bit offset and length follow in the input.
const PLAIN_NUMBERS: u8 = 0xff;
const EIO: u32 = 5;

/// Appends the client's side of a handshake.
pub(super) fn greeting(input: &mut Input<'_>, out: &mut Vec<u8>) {
    let flags = match input.u8() {
        0 => 3,
        1 => 1,
        _ => input.u32(),
    };
    out.extend(u32::to_be_bytes(flags));
    for _ in 0..OPTIONS_MAX {
        match input.u8() {
            0 => break,
            1 => out.extend(option_bytes(option::STRUCTURED_REPLY, &[])),
            2 => out.extend(option_bytes(option::EXTENDED_HEADERS, &[])),
            kind @ (3 | 4) => {
                let query = input.pick(&[CONTEXT, "base:", "other:thing"]);
                let queries = [&1u32.to_be_bytes()[..], &text(query)].concat();
                let data = [text(name(input)), queries].concat();
                out.extend(option_bytes(
                    [option::SET_META_CONTEXT, option::LIST_META_CONTEXT][kind as usize - 3],
                    &data,
                ));
            }
            5 => out.extend(option_bytes(option::LIST, &[])),
            6 => {
                let asked: Vec<u8> = (0..4u16).flat_map(u16::to_be_bytes).collect();
                let data = [&text(name(input))[..], &4u16.to_be_bytes(), &asked].concat();
                out.extend(option_bytes(option::INFO, &data));
            }
            7 => out.extend(option_bytes(option::ABORT, &[])),
            8 => {
                // These lengths reach beyond the server's limits for parsing and for reading an
                // option.
                let len = 60_000 + usize::from(input.u8()) * 512;
                out.extend(option_bytes(u32::from(input.u8()), &vec![0; len]));
            }
            _ => {
                let (option, len) = (u32::from(input.u8()), usize::from(input.u8()));
                out.extend(option_bytes(option, input.bytes(len)));
            }
        }
    }
    match input.u8() {
        0 => {
            let data = [&text(name(input))[..], &[0, 0]].concat();
            out.extend(option_bytes(option::GO, &data));
        }
        1 => out.extend(option_bytes(option::EXPORT_NAME, name(input).as_bytes())),
        _ => {}
    }
}

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

fn name(input: &mut Input<'_>) -> &'static str {
    input.pick(&[NAMES[0], NAMES[1], "", "three"])
}

/// Appends requests until the input is exhausted or the stream reaches its size limit.
pub(super) fn requests(input: &mut Input<'_>, mode: Mode, out: &mut Vec<u8>) {
    while !input.is_empty() && out.len() < STREAM_BYTES_MAX {
        let command = match input.u8() {
            // Command 8 is undefined. All other bytes map to the standard commands.
            kind @ 0..=8 => u16::from(kind),
            kind => u16::from(kind % 8),
        };
        let flags = u16::from(input.u8());
        let sector = input.u8();
        let (offset, len) = match sector {
            PLAIN_NUMBERS => (input.u64(), input.u64()),
            sector => (u64::from(sector) * SECTOR_BYTES, u64::from(input.u8()) * SECTOR_BYTES),
        };
        let flush = command == command::FLUSH && sector != PLAIN_NUMBERS;
        let (offset, len) = if flush { (0, 0) } else { (offset, len) };
        let len = if mode == Mode::Extended { len } else { len & u64::from(u32::MAX) };
        request(mode, Header { flags, command, cookie: 0, offset, len }, out);
        if let Some(bytes @ 1..=0x40000) = payload_bytes(mode, command, flags, len) {
            let fill = input.u8();
            out.extend((0..bytes).map(|at| fill ^ (at / SECTOR_BYTES) as u8));
        }
    }
}

/// Returns the payload length that follows a header, or `None` if it exceeds the limit.
fn payload_bytes(mode: Mode, command: u16, flags: u16, len: u64) -> Option<u64> {
    let announced = mode == Mode::Extended && flags & command_flag::PAYLOAD_LEN != 0;
    match command == command::WRITE || announced {
        true => Some(len).filter(|len| *len <= PAYLOAD_BYTES_MAX),
        false => Some(0),
    }
}

/// The way in which the connection must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedEnd {
    Violation,
    Disconnected,
    Closed,
}

/// A request whose header and payload were sent completely.
pub(super) struct SentRequest {
    pub(super) header: Header,
    payload: Range<usize>,
}

/// A reply, with read data reduced to its checksum.
#[derive(Clone, Debug)]
pub(super) enum ReplySummary {
    Done,
    Data(u32),
    Extents(Vec<(u64, u64)>),
    Error(u32),
}

/// Everything that a client sends after the handshake.
pub(super) struct ClientScript {
    /// The byte stream, with each request's cookie replaced by its index.
    pub(super) bytes: Vec<u8>,
    pub(super) requests: Vec<SentRequest>,
    pub(super) end: ExpectedEnd,
}

impl ClientScript {
    pub(super) fn of(mode: Mode, client_bytes: &[u8]) -> Self {
        let (magic, header_bytes) = match mode {
            Mode::Simple | Mode::Structured => (REQUEST_MAGIC, REQUEST_BYTES),
            Mode::Extended => (EXTENDED_REQUEST_MAGIC, EXTENDED_REQUEST_BYTES),
        };
        let mut all =
            Self { bytes: client_bytes.to_vec(), requests: Vec::new(), end: ExpectedEnd::Closed };
        let mut at = 0;
        while let Some(header) = client_bytes.get(at..at + header_bytes) {
            if u32::from_be_bytes(array(header)) != magic {
                all.end = ExpectedEnd::Violation;
                break;
            }
            let len = match mode {
                Mode::Simple | Mode::Structured => {
                    u64::from(u32::from_be_bytes(array(&header[24..])))
                }
                Mode::Extended => u64::from_be_bytes(array(&header[24..])),
            };
            let header = Header {
                flags: u16::from_be_bytes(array(&header[4..])),
                command: u16::from_be_bytes(array(&header[6..])),
                cookie: all.requests.len() as u64,
                offset: u64::from_be_bytes(array(&header[16..])),
                len,
            };
            let Some(payload) = payload_bytes(mode, header.command, header.flags, len) else {
                all.end = ExpectedEnd::Violation;
                break;
            };
            if header.command == command::DISC {
                all.end = ExpectedEnd::Disconnected;
                break;
            }
            all.bytes[at + 8..at + 16].copy_from_slice(&header.cookie.to_be_bytes());
            let payload = at + header_bytes..at + header_bytes + payload as usize;
            at = payload.end;
            if at > client_bytes.len() {
                break;
            }
            all.requests.push(SentRequest { header, payload });
        }
        all
    }

    /// Replays the successful requests on a byte array, and checks the replies against it. Returns
    /// the final contents, or `None` if a request was not answered.
    pub(super) fn check(
        &self,
        answers: &[Option<ReplySummary>],
        negotiated: &Negotiated,
        behavior: TransportBehavior,
        labels: &mut Labels,
    ) -> Option<Vec<u8>> {
        let mut bytes = vec![0; SIZE_BYTES];
        for (asked, answer) in self.requests.iter().zip(answers) {
            let header = &asked.header;
            // The connection may have ended before this request was answered.
            let answer = answer.as_ref()?;
            let name = command_name(header.command);
            let valid = asked.is_valid(negotiated);
            if let ReplySummary::Error(error) = answer {
                let failed = valid && behavior.fails_every > 0 && *error == EIO;
                assert!(!valid || failed, "{header:?} fails with {error}");
                labels.see(format_args!("{name}: error {}", error_name(*error)));
                continue;
            }
            assert!(valid, "{header:?} succeeds");
            labels.see(format_args!("{name} in {:?} mode", negotiated.mode));
            if header.len == 0 {
                continue;
            }
            let range = header.offset as usize..(header.offset + header.len) as usize;
            match (header.command, answer) {
                (command::READ, ReplySummary::Data(crc)) => {
                    assert_eq!(*crc, crc32fast::hash(&bytes[range]), "{header:?} reads wrong data");
                }
                (command::WRITE, _) => {
                    bytes[range].copy_from_slice(&self.bytes[asked.payload.clone()]);
                }
                (command::WRITE_ZEROES, _) => bytes[range].fill(0),
                (command::TRIM, _) => {
                    let start = range.start.next_multiple_of(BLOCK_BYTES);
                    let end = range.end / BLOCK_BYTES * BLOCK_BYTES;
                    if start < end {
                        bytes[start..end].fill(0);
                    }
                }
                (command::BLOCK_STATUS, ReplySummary::Extents(extents)) => {
                    let mut at = range.start;
                    for (len, flags) in extents {
                        let end = at + *len as usize;
                        let zero = flags & u64::from(state::ZERO) == 0
                            || bytes[at..end].iter().all(|byte| *byte == 0);
                        assert!(zero, "{header:?}: {at}..{end} was reported as zero, but has data");
                        at = end;
                    }
                }
                (command::FLUSH | command::CACHE, ReplySummary::Done) => {}
                _ => panic!("{header:?} is answered with {answer:?}"),
            }
        }
        Some(bytes)
    }
}

impl SentRequest {
    /// Returns the form of reply that this request gets if it succeeds.
    pub(super) fn expected(&self, mode: Mode) -> ExpectedReply {
        let Header { flags, command, offset, len, .. } = self.header;
        match (command, u32::try_from(len)) {
            (command::READ, Ok(len @ 1..=REQUEST_BYTES_MAX)) => {
                ExpectedReply::Data { offset, len, unfragmented: flags & command_flag::DF != 0 }
            }
            (command::BLOCK_STATUS, _) if mode != Mode::Simple => {
                ExpectedReply::Extents { len, one: flags & command_flag::REQ_ONE != 0 }
            }
            _ => ExpectedReply::Done,
        }
    }

    /// Whether the request is valid according to the specification.
    fn is_valid(&self, negotiated: &Negotiated) -> bool {
        let Header { flags, command, offset, len, .. } = self.header;
        let (mode, read_only) = (negotiated.mode, negotiated.geometry.read_only);
        assert_eq!(negotiated.geometry, geometry(read_only));
        let on_sectors = offset.is_multiple_of(SECTOR_BYTES) && len.is_multiple_of(SECTOR_BYTES);
        let end = offset.checked_add(len);
        let inside = on_sectors && end.is_some_and(|end| end <= SIZE_BYTES as u64);
        let short = len <= u64::from(REQUEST_BYTES_MAX);
        let (own, valid) = match command {
            command::READ => {
                (if mode == Mode::Simple { 0 } else { command_flag::DF }, inside && short)
            }
            command::WRITE => (
                if mode == Mode::Extended { command_flag::PAYLOAD_LEN } else { 0 },
                inside && short && !read_only,
            ),
            command::FLUSH => (0, offset == 0 && len == 0),
            command::TRIM => (0, inside && !read_only),
            command::CACHE => (0, inside),
            command::WRITE_ZEROES => {
                let both = command_flag::NO_HOLE | command_flag::FAST_ZERO;
                (both, inside && !read_only && flags & both != both)
            }
            command::BLOCK_STATUS => {
                let asked_for = mode != Mode::Simple && negotiated.contexts.allocation;
                (command_flag::REQ_ONE, inside && len > 0 && asked_for)
            }
            _ => (0, false),
        };
        valid && flags & !(own | command_flag::FUA) == 0
    }
}

fn command_name(command: u16) -> &'static str {
    const NAMES: [&str; 8] =
        ["read", "write", "disconnect", "flush", "trim", "cache", "zeroes", "status"];
    NAMES.get(usize::from(command)).copied().unwrap_or("unknown command")
}

/// Names an error code, because labels do not distinguish numbers.
fn error_name(error: u32) -> &'static str {
    match error {
        1 => "read-only",
        EIO => "i/o",
        22 => "invalid",
        28 => "no space",
        75 => "overflow",
        95 => "not supported",
        _ => "of another kind",
    }
}
