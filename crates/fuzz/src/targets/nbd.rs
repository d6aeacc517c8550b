//! Fuzzes the NBD handshake and transmission phase, backed by an in-memory device that delays and
//! reorders completions. The target checks that:
//!
//! - the server's output is well-formed;
//! - every complete request gets exactly one reply;
//! - valid requests succeed and invalid ones fail;
//! - reads and the final device contents match a byte array to which the successful requests were
//!   applied.

mod client;
pub(super) mod device;
mod samples;
mod starttls;

use crate::{Input, Labels, Target};
use client::{ClientScript, ExpectedEnd, ReplySummary};
use device::FuzzDevice;
use holdfast_block::Geometry;
use holdfast_frontend::{
    Export, Exports,
    nbd::{
        ConnectionEnd, Connections, HandshakeEnd, HandshakeProgress, Mode, Negotiated, Negotiation,
        Transmission,
        proto::{INIT_MAGIC, OPTION_MAGIC, OPTION_REPLY_MAGIC},
    },
};
use holdfast_io::{BufPool, net::Hangup};
use holdfast_sim::nbd::{NbdReply, Replies};
use holdfast_testkit::device::Peer;
use std::{io::Read, rc::Rc, time::Instant};

pub(super) const TARGET: Target = Target {
    name: "nbd",
    about: "an NBD client: handshake and transmission, before a device in memory",
    run,
    // This covers the maximum number of requests in flight at their largest size (16 MiB in total),
    // the receive buffer, the device, the reference array and a record of each request.
    heap_bytes_max: 20 << 20,
    seeds: samples::seeds,
};

/// Bytes of the export, and of the largest request.
pub(super) const SIZE_BYTES: usize = 128 << 10;
const REQUEST_BYTES_MAX: u32 = 64 << 10;
/// The maximum number of options that the server accepts in a handshake.
const OPTIONS_MAX: u32 = 40;
/// The volumes that are offered.
const NAMES: [&str; 2] = ["one", "two"];
/// The maximum payload of an option reply, such as an export listing or an error message.
const ANSWERS_BYTES_MAX: usize = 4096;
/// The length of the reply to `NBD_OPT_EXPORT_NAME`, without and with padding.
const EXPORT_REPLY_BYTES: [usize; 2] = [10, 134];

/// In this mode, the input is the client's raw byte stream, including the handshake.
const RAW: u8 = 1;
/// In this mode, the input is sent unchanged after a generated handshake.
const RAW_REQUESTS: u8 = 2;
/// In this mode, the input is a handshake with a server that supports TLS.
const STARTTLS: u8 = 22;

pub(super) fn geometry(read_only: bool) -> Geometry {
    let plain = holdfast_testkit::device::geometry(SIZE_BYTES as u64);
    Geometry { max_request_bytes: REQUEST_BYTES_MAX, read_only, ..plain }
}

struct FuzzExports {
    read_only: bool,
}

impl Exports for FuzzExports {
    fn list(&self) -> Vec<Export> {
        let export = |name: &&str| Export {
            name: (*name).to_owned(),
            description: format!("volume {name}"),
            geometry: geometry(self.read_only),
        };
        NAMES.iter().map(export).collect()
    }
}

/// Controls how the byte stream is fragmented and how the device completes requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransportBehavior {
    /// The maximum number of bytes in one socket read or write.
    pub(super) piece: usize,
    /// The number of completions that the device holds back.
    pub(super) held: usize,
    pub(super) newest_first: bool,
    /// Every nth request fails. Zero disables failures.
    pub(super) fails_every: u64,
    /// The client reads replies only when the server applies backpressure or is closing.
    pub(super) defers_reads: bool,
}

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    let mode = input.u8();
    if mode == STARTTLS {
        return starttls::run(input, labels);
    }
    let traits = input.u8();
    let behavior = TransportBehavior {
        piece: 1 + usize::from(input.u8()) * 97,
        held: usize::from(traits >> 4) * 24,
        newest_first: traits & 1 != 0,
        fails_every: if traits & 2 != 0 { 5 } else { 0 },
        defers_reads: traits & 4 != 0,
    };
    let exports = FuzzExports { read_only: traits & 8 != 0 };
    let mut client_bytes = Vec::new();
    if mode != RAW {
        client::greeting(&mut input, &mut client_bytes);
    }
    match mode {
        RAW | RAW_REQUESTS => client_bytes.extend_from_slice(input.rest()),
        _ => {
            let mode = agreed_mode(&client_bytes, &exports);
            client::requests(&mut input, mode, &mut client_bytes);
        }
    }
    let Some((negotiated, used)) = run_handshake(&client_bytes, behavior.piece, &exports, labels)
    else {
        return;
    };
    run_session(&negotiated, &client_bytes[used..], behavior, &exports, labels);
}

/// Predicts the reply mode that this handshake negotiates.
fn agreed_mode(client_bytes: &[u8], exports: &FuzzExports) -> Mode {
    let mut negotiation = Negotiation::new(OPTIONS_MAX);
    negotiation.received(client_bytes);
    loop {
        match negotiation.step(exports) {
            None => {}
            Some(HandshakeProgress::Done(negotiated)) => return negotiated.mode,
            Some(_) => return Mode::Simple,
        }
    }
}

/// Runs the handshake, and returns its result and the number of client bytes that it consumed.
fn run_handshake(
    client_bytes: &[u8],
    piece: usize,
    exports: &FuzzExports,
    labels: &mut Labels,
) -> Option<(Negotiated, usize)> {
    let mut negotiation = Negotiation::new(OPTIONS_MAX);
    let mut server_bytes = Vec::new();
    let mut pieces = client_bytes.chunks(piece);
    let mut received = 0;
    let end = loop {
        let progress = negotiation.step(exports);
        server_bytes.extend_from_slice(negotiation.output());
        negotiation.sent();
        match progress {
            None => {}
            Some(HandshakeProgress::NeedMore) => match pieces.next() {
                Some(bytes) => {
                    received += bytes.len();
                    negotiation.received(bytes);
                }
                None => break Err(HandshakeEnd::Closed),
            },
            Some(HandshakeProgress::StartTls) => unreachable!("no TLS is offered"),
            Some(HandshakeProgress::Undecided(_)) => {
                unreachable!("these exports admit every client")
            }
            Some(HandshakeProgress::Done(negotiated)) => break Ok(negotiated),
            Some(HandshakeProgress::End(end)) => break Err(end),
        }
    };
    check_answers(&server_bytes, end.is_ok(), labels);
    match end {
        Ok(mut negotiated) => {
            let format = negotiated.mode;
            labels.see(format_args!("agreed: {format:?}, {:?}", negotiated.contexts));
            assert!(
                NAMES.contains(&negotiated.export.as_str()),
                "the handshake selected an unknown export"
            );
            assert_eq!(negotiated.geometry, geometry(exports.read_only));
            let used = received - negotiated.leftover.len();
            assert_eq!(
                negotiated.leftover,
                client_bytes[used..received],
                "the handshake lost bytes that it had read ahead"
            );
            negotiated.leftover.clear();
            Some((negotiated, used))
        }
        Err(HandshakeEnd::UnknownExport(_)) => {
            labels.see(format_args!("no handshake: unknown export"));
            None
        }
        Err(end) => {
            labels.see(format_args!("no handshake: {end}"));
            None
        }
    }
}

/// Validates the server's greeting and option replies.
fn check_answers(server_bytes: &[u8], agreed: bool, labels: &mut Labels) {
    let number = |at: usize| u64::from_be_bytes(array(&server_bytes[at..]));
    assert_eq!((number(0), number(8)), (INIT_MAGIC, OPTION_MAGIC), "invalid greeting");
    let mut at = 18;
    while at < server_bytes.len() {
        let left = server_bytes.len() - at;
        if agreed && EXPORT_REPLY_BYTES.contains(&left) && number(at) == SIZE_BYTES as u64 {
            labels.see(format_args!("told about the export, and no more"));
            assert!(server_bytes[at + 10..].iter().all(|byte| *byte == 0), "padding");
            return;
        }
        assert!(
            left >= 20 && number(at) == OPTION_REPLY_MAGIC,
            "invalid option reply in the last {left} bytes"
        );
        let option = u32::from_be_bytes(array(&server_bytes[at + 8..]));
        let kind = u32::from_be_bytes(array(&server_bytes[at + 12..]));
        let len = u32::from_be_bytes(array(&server_bytes[at + 16..])) as usize;
        assert!(len <= ANSWERS_BYTES_MAX && len + 20 <= left, "invalid option reply length {len}");
        if option <= 12 {
            let error = kind >> 31;
            labels.see(format_args!("{} {}", option_name(option), answer_name(error, kind)));
        }
        at += 20 + len;
    }
}

/// Names an option, because labels do not distinguish numbers.
fn option_name(option: u32) -> &'static str {
    const OPTIONS: [&str; 13] = [
        "none",
        "export name",
        "abort",
        "list",
        "peek",
        "tls",
        "info",
        "go",
        "structured",
        "list contexts",
        "set contexts",
        "extended",
        "beyond",
    ];
    OPTIONS[option as usize]
}

fn answer_name(error: u32, kind: u32) -> &'static str {
    match (error, kind & 0xff) {
        (0, 1) => "acknowledged",
        (0, _) => "told",
        (_, 1) => "unsupported",
        (_, 3) => "invalid",
        (_, 6) => "unknown",
        (_, 9) => "too big",
        (_, _) => "refused",
    }
}

fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[..N]);
    array
}

/// Runs the transmission phase, and checks the replies and the final device contents.
fn run_session(
    negotiated: &Negotiated,
    client_bytes: &[u8],
    behavior: TransportBehavior,
    exports: &FuzzExports,
    labels: &mut Labels,
) {
    let asked = ClientScript::of(negotiated.mode, client_bytes);
    let pool = BufPool::new(0);
    let device = Rc::new(FuzzDevice::new(geometry(exports.read_only), pool.clone(), behavior));
    let far = Peer::new(Hangup::No);
    let connections = Connections::new();
    let mut server = Transmission::new(negotiated, device.clone(), &connections, far, pool);
    let mut listener = ReplyChecker::new(negotiated.mode, &asked);
    let end = drive(&mut server, &device, &asked.bytes, behavior, &mut listener);
    drop(server);
    assert!(connections.is_empty(), "the connection is still registered");
    let (ending, name) = match end {
        ConnectionEnd::Violation(what) => (ExpectedEnd::Violation, what),
        ConnectionEnd::Disconnected => (ExpectedEnd::Disconnected, "disconnected"),
        ConnectionEnd::Closed => (ExpectedEnd::Closed, "closed"),
        ConnectionEnd::Lost
        | ConnectionEnd::Vanished
        | ConnectionEnd::Stalled
        | ConnectionEnd::SessionClosed
        | ConnectionEnd::Stopped
        | ConnectionEnd::Unidentified => {
            panic!("the connection ended for an unexpected reason: {end}")
        }
    };
    labels.see(format_args!("end: {name}"));
    assert_eq!(ending, asked.end, "the connection did not end as the model predicts");
    if ending != ExpectedEnd::Violation {
        assert_eq!(listener.replies.missing(), 0, "some requests got no reply");
        assert!(listener.replies.is_drained(), "the server sent trailing bytes");
    }
    let contents = asked.check(&listener.outcomes, negotiated, behavior, labels);
    if let Some(contents) = contents {
        assert!(device.contents(0..SIZE_BYTES) == contents, "the device differs from the model");
    }
}

/// Feeds `client_bytes` to the server and passes its replies to `listener` until the connection
/// ends.
fn drive(
    server: &mut Transmission,
    device: &FuzzDevice,
    mut client_bytes: &[u8],
    behavior: TransportBehavior,
    listener: &mut ReplyChecker,
) -> ConnectionEnd {
    let now = Instant::now();
    loop {
        server.complete();
        if !behavior.defers_reads || server.is_full() || server.leaving().is_some() {
            while server.has_output() {
                let (pieces, total) = server.gather();
                let mut sent = behavior.piece.min(total);
                for piece in &pieces {
                    let reply_bytes = &piece[..sent.min(piece.len())];
                    listener.receive(reply_bytes);
                    sent -= reply_bytes.len();
                }
                drop(pieces);
                server.sent(behavior.piece.min(total));
            }
        }
        if let Some(end) = server.ended() {
            return end;
        }
        if server.is_full()
            && let Err(end) = server.take_requests(now)
        {
            return end;
        }
        if server.is_full() || server.leaving().is_some() {
            device.release();
        } else if client_bytes.is_empty() {
            server.hang_up();
            server.leave(ConnectionEnd::Closed);
        } else {
            let mut piece = &client_bytes[..behavior.piece.min(client_bytes.len())];
            let received = piece.read_vectored(&mut server.read_buffers()).unwrap_or_default();
            server.received(received);
            client_bytes = &client_bytes[received..];
            if let Err(end) = server.take_requests(now) {
                return end;
            }
        }
    }
}

/// Parses and validates the server's replies.
struct ReplyChecker {
    replies: Replies,
    /// The reply to each request, indexed by cookie.
    outcomes: Vec<Option<ReplySummary>>,
}

impl ReplyChecker {
    fn new(mode: Mode, asked: &ClientScript) -> Self {
        let mut replies = Replies::new(mode, Vec::new());
        for (number, request) in asked.requests.iter().enumerate() {
            replies.expect(number as u64, request.header.offset, request.expected(mode));
        }
        Self { replies, outcomes: vec![None; asked.requests.len()] }
    }

    fn receive(&mut self, bytes: &[u8]) {
        self.replies.received(bytes);
        loop {
            match self.replies.take() {
                Ok(Some((number, outcome))) => {
                    let answer = match outcome {
                        NbdReply::Done => ReplySummary::Done,
                        NbdReply::Data(data) => ReplySummary::Data(crc32fast::hash(&data)),
                        NbdReply::Extents(extents) => ReplySummary::Extents(extents),
                        NbdReply::Error(error) => ReplySummary::Error(error),
                    };
                    self.outcomes[number as usize] = Some(answer);
                }
                Ok(None) => return,
                Err(what) => panic!("invalid reply from the server: {what}"),
            }
        }
    }
}
