//! The client side of the handshake, without I/O. It pipelines all its options and then parses the
//! replies as they arrive.

use super::{
    handshake::Mode,
    proto::{
        INIT_MAGIC, OPTION_MAGIC, OPTION_REPLY_MAGIC, handshake_flag, info, option, option_reply,
    },
};
use std::collections::VecDeque;

/// The only metadata context that the client selects.
const CONTEXT: &str = "base:allocation";
/// The length of the server's greeting.
const GREETING_BYTES: usize = 18;
/// Bytes of an option reply's header.
const HEADER_BYTES: usize = 20;
/// The limit on an option reply's data. No legitimate reply is longer.
const DATA_BYTES_MAX: usize = 16 << 10;
/// The bit that marks an option reply type as an error.
const ERROR: u32 = 1 << 31;

/// The handshake flags that both sides send.
const FLAGS: u16 = handshake_flag::FIXED_NEWSTYLE | handshake_flag::NO_ZEROES;

/// A client's handshake in progress.
#[derive(Debug)]
pub struct ClientHandshake {
    mode: Mode,
    input: Vec<u8>,
    greeted: bool,
    /// Options that have no final answer yet.
    asked: VecDeque<u32>,
    server_info: ServerInfo,
}

/// The export information received so far.
#[derive(Clone, Copy, Debug, Default)]
struct ServerInfo {
    size: Option<u64>,
    flags: u16,
    /// The minimum block size, the preferred block size and the maximum payload.
    sizes: Option<(u32, u32, u32)>,
    allocation: bool,
}

/// The export as the client negotiated it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgreedExport {
    /// The size of the export.
    pub size_bytes: u64,
    /// The required alignment of offsets and lengths.
    pub block_bytes: u32,
    /// Largest payload, in bytes.
    pub payload_bytes_max: u32,
    /// Transmission flags.
    pub flags: u16,
    /// Whether the client may request block status.
    pub allocation: bool,
    /// Bytes that arrived after the handshake.
    pub leftover: Vec<u8>,
}

/// The server's refusal to serve the export to this client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportRefusal {
    /// The type of the server's reply, such as `NBD_REP_ERR_UNKNOWN`.
    pub kind: u32,
    /// The server's error message.
    pub reason: String,
}

/// A server's violation of the handshake protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum ServerViolation {
    #[error("unexpected greeting from the server: {0:x?}")]
    Greeting((u64, u64, u16)),
    #[error("the reply to option {option} begins with {magic:x}, option {about}, {len} bytes")]
    Header { option: u32, magic: u64, about: u32, len: usize },
    #[error("a reply of type {kind} and {len} bytes to {option}")]
    Reply { option: u32, kind: u32, len: usize },
    #[error("the server's export information is incomplete or invalid: {0}")]
    ExportInfo(String),
    #[error("the server sent unexpected data after the handshake")]
    TrailingData,
}

impl ClientHandshake {
    /// The number of plaintext bytes from the server: its greeting and its reply to
    /// [`Self::ask_for_tls`].
    pub const BEFORE_TLS_BYTES: usize = GREETING_BYTES + HEADER_BYTES;

    /// Returns the client flags followed by `NBD_OPT_STARTTLS`.
    #[must_use]
    pub fn ask_for_tls() -> Vec<u8> {
        let (flags, option) = (u32::from(FLAGS).to_be_bytes(), option::STARTTLS.to_be_bytes());
        [&flags[..], &OPTION_MAGIC.to_be_bytes(), &option, &[0; 4]].concat()
    }

    /// Returns whether the server acknowledged `NBD_OPT_STARTTLS`.
    #[must_use]
    pub fn grants_tls(plaintext: &[u8; Self::BEFORE_TLS_BYTES]) -> bool {
        let reply = &plaintext[GREETING_BYTES..];
        (u64_at(reply, 0), u32_at(reply, 8), u32_at(reply, 12), u32_at(reply, 16))
            == (OPTION_REPLY_MAGIC, option::STARTTLS, option_reply::ACK, 0)
    }

    /// Starts a handshake for the export `name` in `mode`, and appends the bytes to send to `out`.
    #[must_use]
    pub fn new(name: &str, mode: Mode, out: &mut Vec<u8>) -> Self {
        out.extend(u32::from(FLAGS).to_be_bytes());
        Self { greeted: false, ..Self::within_tls(name, mode, out) }
    }

    /// As [`Self::new`], on a connection on which TLS has begun.
    #[must_use]
    pub fn within_tls(name: &str, mode: Mode, out: &mut Vec<u8>) -> Self {
        let mut asked = VecDeque::new();
        let mut ask = |option: u32, data: &[u8]| {
            out.extend(OPTION_MAGIC.to_be_bytes());
            out.extend(option.to_be_bytes());
            out.extend((data.len() as u32).to_be_bytes());
            out.extend_from_slice(data);
            asked.push_back(option);
        };
        let text = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
        match mode {
            Mode::Simple => {}
            Mode::Structured => ask(option::STRUCTURED_REPLY, &[]),
            Mode::Extended => ask(option::EXTENDED_HEADERS, &[]),
        }
        if mode != Mode::Simple {
            let query = [text(name), 1_u32.to_be_bytes().to_vec(), text(CONTEXT)].concat();
            ask(option::SET_META_CONTEXT, &query);
        }
        ask(option::GO, &[text(name), 0_u16.to_be_bytes().to_vec()].concat());
        Self { mode, input: Vec::new(), greeted: true, asked, server_info: ServerInfo::default() }
    }

    /// Buffers bytes from the server.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Parses the buffered replies. Returns the negotiated export or the server's refusal, or
    /// `None` if more input is needed.
    ///
    /// # Errors
    /// The server violated the protocol.
    pub fn step(&mut self) -> Result<Option<Result<AgreedExport, ExportRefusal>>, ServerViolation> {
        loop {
            if !self.greeted {
                if self.input.len() < GREETING_BYTES {
                    return Ok(None);
                }
                self.greet()?;
                continue;
            }
            let Some(option) = self.asked.front().copied() else {
                return Err(ServerViolation::TrailingData);
            };
            if self.input.len() < HEADER_BYTES {
                return Ok(None);
            }
            let (magic, about) = (u64_at(&self.input, 0), u32_at(&self.input, 8));
            let (kind, len) = (u32_at(&self.input, 12), u32_at(&self.input, 16) as usize);
            if magic != OPTION_REPLY_MAGIC || about != option || len > DATA_BYTES_MAX {
                return Err(ServerViolation::Header { option, magic, about, len });
            }
            if self.input.len() < HEADER_BYTES + len {
                return Ok(None);
            }
            let data: Vec<u8> = self.input.drain(..HEADER_BYTES + len).skip(HEADER_BYTES).collect();
            if kind & ERROR != 0 {
                self.asked.pop_front();
                if option == option::GO {
                    let reason = String::from_utf8_lossy(&data).into_owned();
                    return Ok(Some(Err(ExportRefusal { kind, reason })));
                }
            } else if let Some(agreed) = self.take(option, kind, &data)? {
                return Ok(Some(Ok(agreed)));
            }
        }
    }

    fn greet(&mut self) -> Result<(), ServerViolation> {
        let words = (u64_at(&self.input, 0), u64_at(&self.input, 8), u16_at(&self.input, 16));
        if words != (INIT_MAGIC, OPTION_MAGIC, FLAGS) {
            return Err(ServerViolation::Greeting(words));
        }
        self.input.drain(..GREETING_BYTES);
        self.greeted = true;
        Ok(())
    }

    fn take(
        &mut self,
        option: u32,
        kind: u32,
        data: &[u8],
    ) -> Result<Option<AgreedExport>, ServerViolation> {
        let invalid = || Err(ServerViolation::Reply { option, kind, len: data.len() });
        match (option, kind) {
            (_, option_reply::ACK) if data.is_empty() => {
                self.asked.pop_front();
                return if option == option::GO { self.agree().map(Some) } else { Ok(None) };
            }
            (option::SET_META_CONTEXT, option_reply::META_CONTEXT) => {
                if data.get(4..) != Some(CONTEXT.as_bytes()) {
                    return invalid();
                }
                self.server_info.allocation = true;
            }
            (option::GO, option_reply::INFO) if data.len() >= 2 => match u16_at(data, 0) {
                info::EXPORT if data.len() == 12 => {
                    self.server_info.size = Some(u64_at(data, 2));
                    self.server_info.flags = u16_at(data, 10);
                }
                info::BLOCK_SIZE if data.len() == 14 => {
                    let sizes = (u32_at(data, 2), u32_at(data, 6), u32_at(data, 10));
                    self.server_info.sizes = Some(sizes);
                }
                info::EXPORT | info::BLOCK_SIZE => return invalid(),
                // "The client MUST ignore" unknown information types.
                _ => {}
            },
            _ => return invalid(),
        }
        Ok(None)
    }

    fn agree(&mut self) -> Result<AgreedExport, ServerViolation> {
        let invalid = || ServerViolation::ExportInfo(format!("{:?}", self.server_info));
        let ServerInfo { size: Some(size_bytes), flags, sizes: Some(sizes), allocation } =
            self.server_info
        else {
            return Err(invalid());
        };
        let (least, preferred, most) = sizes;
        let fits = least.is_power_of_two()
            && preferred.is_power_of_two()
            && least <= preferred
            && preferred <= most
            && size_bytes.is_multiple_of(u64::from(least));
        if !fits || (self.mode == Mode::Simple && allocation) {
            return Err(invalid());
        }
        Ok(AgreedExport {
            size_bytes,
            block_bytes: least,
            payload_bytes_max: most,
            flags,
            allocation,
            leftover: std::mem::take(&mut self.input),
        })
    }
}

/// Returns the `N` bytes at offset `at`. The caller has checked the length.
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
