//! Tests of the NBD client against the production server and against malformed replies.

use super::*;
use holdfast_block::PeerProbe;
use holdfast_block::{
    BlockDevice, Completion, Extent, Geometry, Op, Reply, Request, Segments, Session, SessionId,
};
use holdfast_frontend::{
    Export, Exports,
    nbd::{
        ConnectionEnd, Connections, HandshakeProgress, Negotiated, Negotiation, Transmission,
        proto::{command, command_flag, option_reply},
    },
};
use holdfast_io::{Buf, BufPool, net::Hangup};
use std::{cell::RefCell, io::Read, rc::Rc, time::Instant};

const MODES: [Mode; 3] = [Mode::Simple, Mode::Structured, Mode::Extended];
const SIZE: usize = 1 << 20;

fn geometry() -> Geometry {
    Geometry {
        size_bytes: SIZE as u64,
        logical_block_bytes: 512,
        preferred_block_bytes: 4096,
        max_request_bytes: 32 << 20,
        read_only: false,
    }
}

struct SingleExport;

impl Exports for SingleExport {
    fn list(&self) -> Vec<Export> {
        vec![Export { name: "one".into(), description: String::new(), geometry: geometry() }]
    }
}

struct LocalPeer;

impl PeerProbe for LocalPeer {
    fn hangup(&self) -> Hangup {
        Hangup::No
    }
}

/// An in-memory device that replies immediately. Its second half is a hole.
struct Memory(RefCell<Vec<u8>>, BufPool);

impl Memory {
    fn read(&self, start: usize, end: usize) -> Segments {
        let half = end.min(SIZE / 2).max(start);
        let mut data = Segments::new();
        if half > start {
            let mut buf = self.1.alloc((half - start).next_multiple_of(4096));
            buf[..half - start].copy_from_slice(&self.0.borrow()[start..half]);
            data.push(buf.freeze().slice(0..half - start));
        }
        if end > half {
            data.push(Buf::zeroes(end - half));
        }
        data
    }
}

impl BlockDevice for Memory {
    fn geometry(&self) -> Geometry {
        geometry()
    }

    fn open(&self) -> Rc<Session> {
        Rc::new(Session::new(SessionId(1)))
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        let reply = match request.op {
            Op::Read { offset, len } => {
                Reply::Data(self.read(offset as usize, offset as usize + len as usize))
            }
            Op::Write { offset, mut data } => {
                let mut at = offset as usize;
                for part in data.parts_mut() {
                    self.0.borrow_mut()[at..at + part.len()].copy_from_slice(part);
                    at += part.len();
                }
                Reply::Done
            }
            Op::Status { len, .. } => Reply::Status(vec![Extent { len, allocated: true }]),
            Op::CompareAndWrite { .. } => unreachable!("only nodes send compare-and-write"),
            Op::Flush | Op::Identify(_) | Op::Discard { .. } | Op::WriteZeroes { .. } => {
                Reply::Done
            }
        };
        session.complete(Completion { tag: request.tag, result: Ok(reply) });
    }
}

/// A handshake in pieces of `step` bytes each way.
fn greet(mode: Mode, name: &str, step: usize) -> Result<(AgreedExport, Negotiated), u32> {
    let mut output = Vec::new();
    let mut greeting = ClientHandshake::new(name, mode, &mut output);
    let mut negotiation = Negotiation::new(100);
    let mut output = output.chunks(step);
    let mut server_bytes: Vec<u8> = Vec::new();
    let negotiated = loop {
        let progress = negotiation.step(&SingleExport);
        server_bytes.extend_from_slice(negotiation.output());
        negotiation.sent();
        match progress {
            None => {}
            Some(HandshakeProgress::NeedMore) => match output.next() {
                Some(bytes) => negotiation.received(bytes),
                None => break None,
            },
            Some(HandshakeProgress::Done(done)) => break Some(done),
            Some(end) => panic!("{end:?}"),
        }
    };
    for bytes in server_bytes.chunks(step) {
        greeting.received(bytes);
        match greeting.step().unwrap() {
            None => {}
            Some(Ok(agreed)) => return Ok((agreed, negotiated.unwrap())),
            Some(Err(refusal)) => return Err(refusal.kind),
        }
    }
    panic!("the handshake did not finish");
}

#[test]
fn fragmented_handshakes_agree() {
    for mode in MODES {
        for step in [1, 7, 1000] {
            let (agreed, negotiated) = greet(mode, "one", step).unwrap();
            assert_eq!((agreed.size_bytes, agreed.block_bytes), (SIZE as u64, 512));
            assert_eq!((negotiated.mode, agreed.allocation), (mode, mode != Mode::Simple));
            assert_eq!(greet(mode, "two", step).unwrap_err(), option_reply::ERR_UNKNOWN);
        }
    }
}

/// What the server answers to all of `sent`, in pieces of `step` bytes each way.
fn converse(negotiated: &Negotiated, mut sent: &[u8], step: usize) -> (Vec<u8>, ConnectionEnd) {
    let pool = BufPool::new(0);
    let device = Rc::new(Memory(RefCell::new(vec![0; SIZE]), pool.clone()));
    let connections = Connections::new();
    let mut server = Transmission::new(negotiated, device, &connections, Rc::new(LocalPeer), pool);
    let mut server_bytes = Vec::new();
    loop {
        server.complete();
        while server.has_output() {
            let (pieces, total) = server.gather();
            let bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.iter().copied()).collect();
            drop(pieces);
            assert_eq!(bytes.len(), total);
            server_bytes.extend_from_slice(&bytes[..step.min(total)]);
            server.sent(step.min(total));
        }
        if let Some(end) = server.ended() {
            return (server_bytes, end);
        }
        assert!(!server.is_full(), "these few requests must not fill the server");
        if server.leaving().is_none() {
            let mut piece = &sent[..step.min(sent.len())];
            assert!(!piece.is_empty(), "the server waits for more input after the disconnect");
            let received = piece.read_vectored(&mut server.read_buffers()).unwrap();
            server.received(received);
            sent = &sent[received..];
            server.take_requests(Instant::now()).unwrap();
        }
    }
}

#[test]
fn fragmentation_does_not_change_the_replies() {
    for mode in MODES {
        let (agreed, negotiated) = greet(mode, "one", 4096).unwrap();
        let (mut sent, mut expected) = (Vec::new(), Vec::new());
        let mut say = |command, offset, len, flags, what| {
            let cookie = 77 + expected.len() as u64;
            request(mode, Header { flags, command, cookie, offset, len }, &mut sent);
            if command == command::WRITE {
                sent.extend((0..len).map(|at| (at % 251) as u8));
            }
            expected.push((cookie, offset, what));
        };
        say(command::WRITE, 512, 8192, command_flag::FUA, ExpectedReply::Done);
        say(command::FLUSH, 0, 0, 0, ExpectedReply::Done);
        say(command::WRITE, SIZE as u64, 512, 0, ExpectedReply::Done);
        let (offset, len) = (SIZE as u64 / 2 - 4096, 8192);
        let data = |unfragmented| ExpectedReply::Data { offset, len, unfragmented };
        say(command::READ, offset, 8192, 0, data(false));
        if mode != Mode::Simple {
            say(command::READ, offset, 8192, command_flag::DF, data(true));
            say(
                command::BLOCK_STATUS,
                0,
                4096,
                0,
                ExpectedReply::Extents { len: 4096, one: false },
            );
        }
        let first = ExpectedReply::Data { offset: 512, len: 512, unfragmented: false };
        say(command::READ, 512, 512, 0, first);
        say(command::DISC, 0, 0, 0, ExpectedReply::Done);
        expected.pop();
        let mut same = None;
        for step in [1, 13, 4096, sent.len()] {
            let (server_bytes, end) = converse(&negotiated, &sent, step);
            assert_eq!(end, ConnectionEnd::Disconnected);
            let mut replies = Replies::new(mode, agreed.leftover.clone());
            for (cookie, offset, what) in &expected {
                replies.expect(*cookie, *offset, *what);
            }
            let mut outcomes = Vec::new();
            for bytes in server_bytes.chunks(step) {
                replies.received(bytes);
                while let Some(outcome) = replies.take().unwrap() {
                    outcomes.push(outcome);
                }
            }
            assert_eq!((replies.missing(), replies.is_drained()), (0, true));
            outcomes.sort_by_key(|(cookie, _)| *cookie);
            assert_eq!(outcomes[2].1, NbdReply::Error(28), "a request beyond the end must fail");
            let written: Vec<u8> = (0..512).map(|at| (at % 251) as u8).collect();
            assert_eq!(outcomes.last().unwrap().1, NbdReply::Data(written));
            assert_eq!(same.get_or_insert_with(|| outcomes.clone()), &outcomes);
        }
    }
}

/// Encodes a structured reply chunk without validating it.
fn chunk(flags: u16, kind: u16, cookie: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = 0x668e_33ef_u32.to_be_bytes().to_vec();
    bytes.extend(flags.to_be_bytes());
    bytes.extend(kind.to_be_bytes());
    bytes.extend(cookie.to_be_bytes());
    bytes.extend((body.len() as u32).to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[test]
fn malformed_replies_are_detected() {
    let data = |at: u64, len: usize| [&at.to_be_bytes()[..], &vec![7; len]].concat();
    let error = |number: u32| [&number.to_be_bytes()[..], &[0, 0]].concat();
    let bad: [(&str, Vec<u8>); 12] = [
        ("magic", [1; 20].to_vec()),
        ("nobody asked", chunk(1, 0, 9, &[])),
        ("unknown flag", chunk(3, 1, 5, &data(4096, 1024))),
        ("unknown type", chunk(1, 77, 5, &data(4096, 1024))),
        ("beyond the end", chunk(1, 1, 5, &data(4096, 1025))),
        ("before the beginning", chunk(1, 1, 5, &data(4095, 1024))),
        ("too little", chunk(1, 1, 5, &data(4096, 1023))),
        ("nothing", chunk(1, 0, 5, &[])),
        ("twice", [chunk(0, 1, 5, &data(4096, 600)), chunk(1, 1, 5, &data(4600, 520))].concat()),
        ("error without number", chunk(1, 0x8001, 5, &error(0))),
        ("goes on behind an error", chunk(0, 0x8001, 5, &error(5))),
        ("extents of a read", chunk(1, 5, 5, &[0; 12])),
    ];
    for (what, bytes) in bad {
        let mut replies = Replies::new(Mode::Structured, Vec::new());
        replies.expect(
            5,
            4096,
            ExpectedReply::Data { offset: 4096, len: 1024, unfragmented: false },
        );
        replies.received(&bytes);
        let taken = replies.take();
        assert!(taken.is_err(), "{what}: {taken:?}");
    }
}

#[test]
fn malformed_extents_are_detected() {
    let extents = |context: u32, len: u32, flags: u32| {
        chunk(1, 5, 5, &[context.to_be_bytes(), len.to_be_bytes(), flags.to_be_bytes()].concat())
    };
    let taken = |bytes| {
        let mut replies = Replies::new(Mode::Structured, bytes);
        replies.expect(5, 0, ExpectedReply::Extents { len: 512, one: true });
        replies.take()
    };
    for bad in [extents(2, 512, 0), extents(1, 513, 0), extents(1, 0, 0), extents(1, 512, 4)] {
        assert!(taken(bad).is_err());
    }
    assert_eq!(taken(extents(1, 512, 3)).unwrap(), Some((5, NbdReply::Extents(vec![(512, 3)]))));
}
