//! The client end of an NBD connection, which encodes requests and parses replies.

use super::packet::{ByteRange, ClientOp};
use crate::{
    invariants::Anomaly,
    model::{SECTOR_BYTES, WriteId},
    nbd::{AgreedExport, ClientHandshake, ExpectedReply, Header, NbdReply, Replies, request},
};
use holdfast_frontend::nbd::{
    Mode,
    proto::{command, command_flag, state},
};

/// One in this many requests sets FUA, although every write is durable when acknowledged anyway.
const FUA_EVERY: u64 = 3;

/// The protocol phase of a connection.
pub(super) enum NbdClientState {
    Greeting(Mode, ClientHandshake),
    Open { mode: Mode, allocation: bool, replies: Replies },
}

/// The result of a successful request.
#[derive(Debug)]
pub(super) enum ClientReply {
    Done,
    Data(Vec<u8>),
    /// Lengths of runs, and whether each is a hole.
    Runs(Vec<(u64, bool)>),
}

/// An event parsed from the server's bytes.
#[derive(Debug)]
pub(super) enum ClientEvent {
    /// The handshake succeeded. The fields are the volume's size and logical block size in bytes.
    Welcome(u64, u32),
    /// The node does not serve the volume.
    Refused,
    /// A request's tag, and its reply or error number.
    Answer(u64, Result<ClientReply, u32>),
}

impl NbdClientState {
    /// Starts a handshake for the volume `name`. Returns the state and the bytes to send.
    pub(super) fn begin(name: &str, mode: Mode) -> (Self, Vec<u8>) {
        let mut output = Vec::new();
        let greeting = ClientHandshake::new(name, mode, &mut output);
        (Self::Greeting(mode, greeting), output)
    }

    /// Whether requests may be sent.
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Self::Open { .. })
    }

    /// Parses bytes from the node, and returns the events that they complete.
    pub(super) fn parse(&mut self, bytes: &[u8]) -> Result<Vec<ClientEvent>, Anomaly> {
        let mut events = Vec::new();
        match self {
            Self::Greeting(mode, greeting) => {
                greeting.received(bytes);
                match greeting.step().map_err(|error| Anomaly(error.to_string()))? {
                    None => {}
                    Some(Err(_)) => events.push(ClientEvent::Refused),
                    Some(Ok(AgreedExport {
                        size_bytes,
                        block_bytes,
                        allocation,
                        leftover,
                        ..
                    })) => {
                        events.push(ClientEvent::Welcome(size_bytes, block_bytes));
                        let (mode, replies) = (*mode, Replies::new(*mode, leftover));
                        *self = Self::Open { mode, allocation, replies };
                    }
                }
            }
            Self::Open { replies, .. } => {
                replies.received(bytes);
                while let Some((tag, outcome)) = replies.take()? {
                    let result = match outcome {
                        NbdReply::Data(data) => Ok(ClientReply::Data(data)),
                        NbdReply::Done => Ok(ClientReply::Done),
                        NbdReply::Extents(extents) => Ok(ClientReply::Runs(runs(&extents)?)),
                        NbdReply::Error(error) => Err(error),
                    };
                    events.push(ClientEvent::Answer(tag, result));
                }
            }
        }
        Ok(events)
    }

    /// Encodes a request, and registers its expected reply.
    ///
    /// # Panics
    /// If the handshake is not over.
    pub(super) fn ask(&mut self, tag: u64, ask: ClientOp) -> Vec<u8> {
        let Self::Open { mode, allocation, replies } = self else {
            unreachable!("a client submits only after the handshake")
        };
        let data = |span: ByteRange| ExpectedReply::Data {
            offset: span.offset,
            len: span.len as u32,
            unfragmented: false,
        };
        let (command, span, expected) = match ask {
            ClientOp::Read(span) => (command::READ, Some(span), data(span)),
            ClientOp::Write(span, _) => (command::WRITE, Some(span), ExpectedReply::Done),
            ClientOp::Discard(span, _) => (command::TRIM, Some(span), ExpectedReply::Done),
            ClientOp::Zeroes(span, ..) => (command::WRITE_ZEROES, Some(span), ExpectedReply::Done),
            ClientOp::Status(span) if *allocation => {
                let expected = ExpectedReply::Extents { len: span.len, one: false };
                (command::BLOCK_STATUS, Some(span), expected)
            }
            ClientOp::Flush | ClientOp::Status(_) => (command::FLUSH, None, ExpectedReply::Done),
        };
        let offset = span.map_or(0, |span| span.offset);
        let len = span.map_or(0, |span| span.len);
        let mut flags = if tag.is_multiple_of(FUA_EVERY) { command_flag::FUA } else { 0 };
        if matches!(ask, ClientOp::Zeroes(_, _, true)) {
            flags |= command_flag::NO_HOLE;
        }
        if *mode == Mode::Extended && command == command::WRITE {
            flags |= command_flag::PAYLOAD_LEN;
        }
        replies.expect(tag, offset, expected);
        let mut bytes = Vec::new();
        request(*mode, Header { flags, command, cookie: tag, offset, len }, &mut bytes);
        if let ClientOp::Write(span, id) = ask {
            payload(span, id, &mut bytes);
        }
        bytes
    }

    /// Returns the request that fences the client's earlier connections.
    pub(super) fn identify(&mut self, tag: u64, client: u64, generation: u64) -> Vec<u8> {
        let Self::Open { mode, replies, .. } = self else {
            unreachable!("a client identifies itself after the handshake")
        };
        replies.expect(tag, client, ExpectedReply::Done);
        let (command, mut bytes) = (command::IDENTIFY, Vec::new());
        let header = Header { flags: 0, command, cookie: tag, offset: client, len: generation };
        request(*mode, header, &mut bytes);
        bytes
    }

    /// Encodes the request for a clean disconnect.
    pub(super) fn disconnect(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Self::Open { mode, .. } = self {
            let command = command::DISC;
            let header = Header { flags: 0, command, cookie: 0, offset: 0, len: 0 };
            request(*mode, header, &mut bytes);
        }
        bytes
    }
}

/// Converts extents to lengths and hole flags. The hole and zero flags must be both set or both
/// clear.
fn runs(extents: &[(u64, u64)]) -> Result<Vec<(u64, bool)>, Anomaly> {
    let run = |(len, flags): &(u64, u64)| match (*flags, u64::from(state::HOLE | state::ZERO)) {
        (0, _) => Ok((*len, false)),
        (flags, hole) if flags == hole => Ok((*len, true)),
        (flags, _) => Err(Anomaly(format!("{len} bytes with flags {flags:x}"))),
    };
    extents.iter().map(run).collect()
}

/// Appends the payload of write `id` to `out`.
fn payload(span: ByteRange, id: WriteId, out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + span.len as usize, 0);
    let sectors = span.locations(SECTOR_BYTES as u64);
    for (location, into) in sectors.zip(out[start..].chunks_mut(SECTOR_BYTES)) {
        id.fill_sector(location.block, usize::from(location.sector.unwrap_or_default()), into);
    }
}
