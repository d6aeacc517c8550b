//! A blocking NBD client that sends exactly what a test asks for, including malformed requests,
//! and checks the framing of every reply. It shares no code with the server.

use std::{
    collections::HashMap,
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    path::Path,
    time::Duration,
};

pub use numbers::*;

/// Commands, command flags and error codes, named as in the specification.
#[allow(missing_docs)]
mod numbers {
    pub const READ: u16 = 0;
    pub const WRITE: u16 = 1;
    pub const DISC: u16 = 2;
    pub const FLUSH: u16 = 3;
    pub const TRIM: u16 = 4;
    pub const CACHE: u16 = 5;
    pub const WRITE_ZEROES: u16 = 6;
    pub const BLOCK_STATUS: u16 = 7;

    pub const FUA: u16 = 1;
    pub const NO_HOLE: u16 = 2;
    pub const DF: u16 = 4;
    pub const REQ_ONE: u16 = 8;
    pub const FAST_ZERO: u16 = 16;
    pub const PAYLOAD_LEN: u16 = 32;

    pub const EPERM: u32 = 1;
    pub const EIO: u32 = 5;
    pub const EINVAL: u32 = 22;
    pub const ENOSPC: u32 = 28;
    pub const EOVERFLOW: u32 = 75;
    pub const ENOTSUP: u32 = 95;
    pub const ESHUTDOWN: u32 = 108;
}

/// The format of requests and replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// No option was negotiated.
    Simple,
    /// `NBD_OPT_STRUCTURED_REPLY`.
    Structured,
    /// `NBD_OPT_EXTENDED_HEADERS`.
    Extended,
}

/// Every [`Mode`].
pub const MODES: [Mode; 3] = [Mode::Simple, Mode::Structured, Mode::Extended];

enum Socket {
    Unix(UnixStream),
    Tcp(TcpStream),
}

/// Calls a method that both kinds of socket have.
macro_rules! on_socket {
    ($client:expr, $($call:tt)*) => {
        match &mut $client.socket {
            Socket::Unix(stream) => stream.$($call)*,
            Socket::Tcp(stream) => stream.$($call)*,
        }
    };
}

/// The whole reply to a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The error code, or zero.
    pub error: u32,
    /// The data of a read.
    pub data: Vec<u8>,
    /// Types of the chunks, in order; empty for simple replies.
    pub chunks: Vec<u16>,
    /// The length and flags of each block status extent.
    pub extents: Vec<(u64, u64)>,
}

#[derive(Clone, Copy)]
struct Pending {
    command: u16,
    offset: u64,
    len: u64,
}

/// One connection. Its methods panic on I/O errors and on malformed replies.
pub struct Client {
    socket: Socket,
    mode: Mode,
    /// The maximum number of bytes in one socket write, for testing fragmented requests.
    pub step: usize,
    next_cookie: u64,
    pending: HashMap<u64, Pending>,
}

impl Client {
    /// Connects over TCP, and sends nothing yet.
    pub fn tcp(address: impl ToSocketAddrs) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        Self::new(Socket::Tcp(stream))
    }

    /// Connects to a unix socket, and sends nothing yet.
    pub fn unix(path: &Path) -> Self {
        Self::new(Socket::Unix(UnixStream::connect(path).unwrap()))
    }

    fn new(socket: Socket) -> Self {
        let (mode, next_cookie) = (Mode::Simple, 0xc00c_1e00_0000_0001);
        Self { socket, mode, step: usize::MAX, next_cookie, pending: HashMap::new() }
    }

    /// Limits each read and each write of the socket. A new client has no limits.
    pub fn set_timeouts(&mut self, read: Option<Duration>, write: Option<Duration>) {
        on_socket!(self, set_read_timeout(read)).unwrap();
        on_socket!(self, set_write_timeout(write)).unwrap();
    }

    /// Opens the export `demo`, with `base:allocation` if the mode has chunks.
    pub fn open(mut self, mode: Mode) -> Self {
        self.negotiate(mode);
        if mode != Mode::Simple {
            self.acknowledged(10, b"\0\0\0\x04demo\0\0\0\x01\0\0\0\x0fbase:allocation");
        }
        self.go("demo");
        self
    }

    /// Opens the export `demo` with `NBD_OPT_EXPORT_NAME`, as old clients do.
    pub fn open_by_export_name(mut self) -> Self {
        self.export_name("demo");
        self
    }

    /// Performs the handshake with `NBD_OPT_EXPORT_NAME`, and returns the export's size and flags.
    pub fn export_name(&mut self, name: &str) -> (u64, u16) {
        self.greet();
        self.send(&option_bytes(1, name.as_bytes()));
        let size_bytes = u64::from_be_bytes(self.receive(8).try_into().unwrap());
        (size_bytes, u16::from_be_bytes(self.receive(2).try_into().unwrap()))
    }

    /// Exchanges greetings and negotiates the mode.
    pub fn negotiate(&mut self, mode: Mode) {
        self.greet();
        match mode {
            Mode::Simple => {}
            Mode::Structured => self.acknowledged(8, &[]),
            Mode::Extended => self.acknowledged(11, &[]),
        }
        self.mode = mode;
    }

    /// Ends the handshake with `NBD_OPT_GO`.
    pub fn go(&mut self, name: &str) {
        let len = (name.len() as u32).to_be_bytes();
        self.acknowledged(7, &[&len[..], name.as_bytes(), &[0, 0]].concat());
    }

    /// Checks the greeting, and asks for fixed newstyle without padding.
    pub fn greet(&mut self) {
        assert_eq!(self.receive(18), b"NBDMAGICIHAVEOPT\0\x03");
        self.send(&[0, 0, 0, 3]);
    }

    /// Reads the type and data of the next option reply.
    pub fn option_reply(&mut self) -> (u32, Vec<u8>) {
        let head = self.receive(20);
        assert_eq!(head[..8], [0, 3, 0xe8, 0x89, 4, 0x55, 0x65, 0xa9]);
        let kind = u32::from_be_bytes(head[12..16].try_into().unwrap());
        let len = u32::from_be_bytes(head[16..20].try_into().unwrap());
        (kind, self.receive(len as usize))
    }

    /// Sends an option and reads its replies up to the acknowledgement.
    fn acknowledged(&mut self, option: u32, data: &[u8]) {
        self.send(&option_bytes(option, data));
        self.read_acknowledgement();
    }

    /// Reads option replies up to `NBD_REP_ACK`, and panics on an error reply.
    pub fn read_acknowledgement(&mut self) {
        loop {
            match self.option_reply() {
                (1, _) => return,
                (kind, data) => assert!(kind < 1 << 31, "{kind:#x} {data:?}"),
            }
        }
    }

    /// Sends raw bytes, in pieces of at most [`Self::step`].
    pub fn send(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(self.step) {
            on_socket!(self, write_all(piece)).unwrap();
        }
    }

    /// Sends as much as fits without waiting for the server to read, and returns that length.
    pub fn send_until_full(&mut self, bytes: &[u8]) -> usize {
        on_socket!(self, set_write_timeout(Some(Duration::from_millis(200)))).unwrap();
        let mut sent = 0;
        while sent < bytes.len() {
            match on_socket!(self, write(&bytes[sent..])) {
                Ok(n) => sent += n,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("{error}"),
            }
        }
        sent
    }

    /// Sends raw bytes and ignores errors, because the server may close the connection at any
    /// point.
    pub fn send_ignoring_errors(&mut self, bytes: &[u8]) {
        let _ = on_socket!(self, write_all(bytes));
    }

    /// Reads exactly `len` raw bytes.
    pub fn receive(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        on_socket!(self, read_exact(&mut bytes)).unwrap();
        bytes
    }

    /// Reads from the socket once, and returns the length.
    pub fn receive_some(&mut self, into: &mut [u8]) -> usize {
        on_socket!(self, read(into)).unwrap()
    }

    /// Whether the server has closed the connection (having sent nothing more).
    pub fn is_closed(&mut self) -> bool {
        match on_socket!(self, read(&mut [0])) {
            Ok(read) => read == 0,
            Err(error) => error.kind() == ErrorKind::ConnectionReset,
        }
    }

    /// Closes the client's side only; replies still arrive.
    pub fn close_half(&mut self) {
        on_socket!(self, shutdown(Shutdown::Write)).unwrap();
    }

    /// Registers a pending request, and returns its cookie and header. With extended headers, a
    /// write gets the `PAYLOAD_LEN` flag.
    pub fn request(&mut self, command: u16, flags: u16, offset: u64, len: u64) -> (u64, Vec<u8>) {
        let cookie = self.next_cookie;
        self.next_cookie += 1;
        self.pending.insert(cookie, Pending { command, offset, len });
        let payload = if command == WRITE && self.mode == Mode::Extended { PAYLOAD_LEN } else { 0 };
        (cookie, header(self.mode, command, flags | payload, cookie, offset, len))
    }

    /// Sends a request without payload, and returns its cookie.
    pub fn begin(&mut self, command: u16, flags: u16, offset: u64, len: u64) -> u64 {
        let (cookie, bytes) = self.request(command, flags, offset, len);
        self.send(&bytes);
        cookie
    }

    /// Sends a write, and returns its cookie.
    pub fn begin_write(&mut self, flags: u16, offset: u64, data: &[u8]) -> u64 {
        let (cookie, mut bytes) = self.request(WRITE, flags, offset, data.len() as u64);
        bytes.extend(data);
        self.send(&bytes);
        cookie
    }

    /// Sends a request without payload, and waits for its reply.
    pub fn call(&mut self, command: u16, flags: u16, offset: u64, len: u64) -> Outcome {
        let cookie = self.begin(command, flags, offset, len);
        self.finish(cookie)
    }

    /// Writes, and returns the error code of the reply.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> u32 {
        let cookie = self.begin_write(0, offset, data);
        self.finish(cookie).error
    }

    /// Reads, and panics on an error reply.
    pub fn read(&mut self, offset: u64, len: u64) -> Vec<u8> {
        let outcome = self.call(READ, 0, offset, len);
        assert_eq!(outcome.error, 0);
        outcome.data
    }

    /// The next whole reply, which must be to `cookie`.
    pub fn finish(&mut self, cookie: u64) -> Outcome {
        let (got, outcome) = self.any_reply();
        assert_eq!(got, cookie);
        outcome
    }

    /// The next whole reply, whichever request it answers. (The server does not
    /// interleave the chunks of two replies.)
    pub fn any_reply(&mut self) -> (u64, Outcome) {
        let mut outcome = Outcome::default();
        if self.mode == Mode::Simple {
            let head = self.receive(16);
            assert_eq!(head[..4], [0x67, 0x44, 0x66, 0x98]);
            outcome.error = u32::from_be_bytes(head[4..8].try_into().unwrap());
            let cookie = u64::from_be_bytes(head[8..16].try_into().unwrap());
            let pending = self.pending.remove(&cookie).expect("the reply has an unknown cookie");
            if pending.command == READ && outcome.error == 0 {
                outcome.data = self.receive(pending.len as usize);
            }
            return (cookie, outcome);
        }
        let mut expected = None;
        let mut covered = 0;
        loop {
            let (done, kind, cookie, payload) = self.chunk();
            let pending = *self.pending.get(&cookie).expect("the reply has an unknown cookie");
            assert_eq!(*expected.get_or_insert(cookie), cookie);
            outcome.chunks.push(kind);
            let word = |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().unwrap());
            let long = |at: usize| u64::from_be_bytes(payload[at..at + 8].try_into().unwrap());
            match kind {
                0 => assert!(done && payload.is_empty()),
                1 | 2 => {
                    assert_eq!(pending.command, READ);
                    let at = (long(0) - pending.offset) as usize;
                    outcome.data.resize(pending.len as usize, 0xee);
                    let len = if kind == 1 { payload.len() - 8 } else { word(8) as usize };
                    match kind {
                        1 => outcome.data[at..at + len].copy_from_slice(&payload[8..]),
                        _ => outcome.data[at..at + len].fill(0),
                    }
                    assert!(len > 0);
                    covered += len;
                }
                5 => {
                    assert_eq!((self.mode, word(0)), (Mode::Structured, 1));
                    for at in (4..payload.len()).step_by(8) {
                        outcome.extents.push((u64::from(word(at)), u64::from(word(at + 4))));
                    }
                }
                6 => {
                    assert_eq!((self.mode, word(0)), (Mode::Extended, 1));
                    assert_eq!(word(4) as usize * 16 + 8, payload.len());
                    for at in (8..payload.len()).step_by(16) {
                        outcome.extents.push((long(at), long(at + 8)));
                    }
                }
                0x8001 => {
                    outcome.error = word(0);
                    let len = u16::from_be_bytes([payload[4], payload[5]]);
                    assert_eq!(usize::from(len), payload.len() - 6);
                    assert_ne!(len, 0);
                }
                other => panic!("chunk of type {other}"),
            }
            if done {
                self.pending.remove(&cookie);
                if pending.command == READ && outcome.error == 0 {
                    assert_eq!(covered as u64, pending.len);
                }
                return (cookie, outcome);
            }
        }
    }

    /// Reads a reply chunk, and returns its done flag, type, cookie and payload.
    fn chunk(&mut self) -> (bool, u16, u64, Vec<u8>) {
        let extended = self.mode == Mode::Extended;
        let head = self.receive(if extended { 32 } else { 20 });
        assert_eq!(
            head[..4],
            if extended { [0x6e, 0x8a, 0x27, 0x8c] } else { [0x66, 0x8e, 0x33, 0xef] }
        );
        let flags = u16::from_be_bytes([head[4], head[5]]);
        let kind = u16::from_be_bytes([head[6], head[7]]);
        let cookie = u64::from_be_bytes(head[8..16].try_into().unwrap());
        let len = if extended {
            let offset = u64::from_be_bytes(head[16..24].try_into().unwrap());
            assert_eq!(offset, self.pending[&cookie].offset);
            u64::from_be_bytes(head[24..32].try_into().unwrap())
        } else {
            u64::from(u32::from_be_bytes(head[16..20].try_into().unwrap()))
        };
        (flags & 1 != 0, kind, cookie, self.receive(len as usize))
    }
}

/// Encodes an option request.
pub fn option_bytes(option: u32, data: &[u8]) -> Vec<u8> {
    [&b"IHAVEOPT"[..], &option.to_be_bytes(), &(data.len() as u32).to_be_bytes(), data].concat()
}

/// Encodes a request header.
pub fn header(mode: Mode, command: u16, flags: u16, cookie: u64, offset: u64, len: u64) -> Vec<u8> {
    let (magic, skipped) = if mode == Mode::Extended { (0x21e4_1c71, 0) } else { (0x2560_9513, 4) };
    let first = magic << 32 | u64::from(flags) << 16 | u64::from(command);
    let words = [first, cookie, offset].map(u64::to_be_bytes);
    [words.as_flattened(), &len.to_be_bytes()[skipped..]].concat()
}

/// Returns pseudorandom non-zero bytes that depend only on `seed` and the position.
pub fn pattern(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = holdfast_types::Rng(seed);
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend((rng.next_u64() | 0x0101_0101_0101_0101).to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}
