//! The primary serves NBD clients. It sends each turn's writes to its own log and to two followers,
//! and replies when two of the three copies are durable. Reads come from a separate file. There is
//! no conflict ordering, index lookup or verification.

use super::{
    event_loop::Node,
    inbox::{Inbox, PIECE_BYTES_MAX, Payload},
    link::{Link, LinkId, Links, PeerKind},
    log::{LOG_TOKEN, Log, Serial},
};
use holdfast_block::{Extent, Geometry};
use holdfast_frontend::{
    Export, Exports,
    nbd::{
        HandshakeEnd, HandshakeProgress, Negotiated, Negotiation,
        reply::{Echo, Encoder},
        request::{Command, RequestValidator, RequestVerdict},
    },
};
use holdfast_io::{Buf, BufPool, Completion, FileId, IoQueue, Op, OpResult, Token};
use smallvec::SmallVec;
use std::{
    collections::VecDeque,
    io::{self, Read as _, Write as _},
    os::fd::AsFd,
    os::{
        fd::BorrowedFd,
        unix::net::{UnixListener, UnixStream},
    },
    time::Duration,
};

/// The file that is read.
pub(super) const DATA_FILE: &str = "data";
pub(super) const FOLLOWERS: usize = 2;
/// The size of a batch header, which holds the serial and the payload length.
pub(super) const BATCH_HEADER_BYTES: usize = 16;
/// Bytes of an acknowledgement: the number of the last batch that is durable.
pub(super) const ACK_BYTES: usize = 8;
/// The maximum payload of a batch, as for a Holdfast record. It lets a follower write the start of
/// a large request while the rest is still in transit.
const BATCH_BYTES_MAX: usize = PIECE_BYTES_MAX;
/// The primary stops reading from clients while more than this is queued for a follower.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The timeout for each read of a handshake, which blocks the event loop.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(5);
/// The maximum number of options in a handshake.
const OPTIONS_MAX: u32 = 256;
/// Largest request: fio's are 1 MiB.
const REQUEST_BYTES_MAX: u32 = 32 << 20;
/// The required alignment of requests.
const BLOCK_BYTES: u32 = 4096;
/// Reads have this in the top byte of their tokens.
const READ_TOKEN: u64 = 0x52 << 56;
/// A read's token has its index in `reads` above this bit, and the index of the piece below it.
const READ_SHIFT: u32 = 16;

/// The exports, all of them on the one file: `0`, `1`, and so on.
pub(super) struct FloorExports {
    /// The number of exports.
    pub(super) count: u32,
    /// The size of each export.
    pub(super) bytes: u64,
}

impl Exports for FloorExports {
    fn list(&self) -> Vec<Export> {
        let geometry = Geometry {
            size_bytes: self.bytes,
            logical_block_bytes: BLOCK_BYTES,
            preferred_block_bytes: BLOCK_BYTES,
            max_request_bytes: REQUEST_BYTES_MAX,
            read_only: false,
        };
        let export = |number: u32| Export {
            name: number.to_string(),
            description: String::new(),
            geometry: geometry.clone(),
        };
        (0..self.count).map(export).collect()
    }
}

/// The state of a client connection.
pub(super) struct Client {
    rules: RequestValidator,
    encoder: Encoder,
    /// The write whose payload is being received.
    writing: Option<Echo>,
}

struct Write {
    serial: Serial,
    link: LinkId,
    reply: holdfast_frontend::nbd::reply::Bytes,
}

struct Read {
    link: LinkId,
    reply: holdfast_frontend::nbd::reply::Bytes,
    pieces: SmallVec<Option<Buf>, 4>,
    missing: usize,
}

pub(super) struct Primary {
    pool: BufPool,
    listener: UnixListener,
    served: FloorExports,
    log: Log,
    data: FileId,
    followers: [LinkId; FOLLOWERS],
    acknowledged: [Serial; FOLLOWERS],
    /// This turn's batches. The last one can still grow.
    batches: VecDeque<Payload>,
    open_bytes: usize,
    /// The serial of the last batch that was passed to the log.
    logged: Serial,
    writes: VecDeque<Write>,
    reads: Vec<Option<Read>>,
    free: Vec<usize>,
    /// The disk reads that this turn has queued.
    queue: IoQueue,
}

impl Primary {
    pub(super) fn new(
        pool: BufPool,
        listener: UnixListener,
        served: FloorExports,
        log: Log,
        data: FileId,
        followers: [LinkId; FOLLOWERS],
    ) -> Self {
        Self {
            pool,
            listener,
            served,
            log,
            data,
            followers,
            acknowledged: [0; FOLLOWERS],
            batches: VecDeque::new(),
            open_bytes: 0,
            logged: 0,
            writes: VecDeque::new(),
            reads: Vec::new(),
            free: Vec::new(),
            queue: IoQueue::new(),
        }
    }

    /// Adds a write to this turn's batches, and returns the serial of the last batch that it
    /// occupies.
    fn batch(&mut self, payload: Payload) -> Serial {
        for piece in payload {
            if self.batches.is_empty() || self.open_bytes + piece.len() > BATCH_BYTES_MAX {
                self.batches.push_back(Payload::new());
                self.open_bytes = 0;
            }
            self.open_bytes += piece.len();
            if let Some(open) = self.batches.back_mut() {
                open.push(piece);
            }
        }
        self.logged + self.batches.len() as Serial
    }

    fn read(&mut self, link: LinkId, client: &Client, echo: Echo, len: u32) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.reads.push(None);
            self.reads.len() - 1
        });
        let mut pieces = SmallVec::new();
        let mut at = 0;
        while at < len as usize {
            let bytes = PIECE_BYTES_MAX.min(len as usize - at);
            let token = READ_TOKEN | (index as u64) << READ_SHIFT | pieces.len() as u64;
            let (offset, buf) = (echo.offset + at as u64, self.pool.alloc(bytes));
            self.queue.push(Token(token), Op::Read { file: self.data, offset, buf });
            pieces.push(None);
            at += bytes;
        }
        let (missing, reply) = (pieces.len(), client.encoder.data(echo, len));
        self.reads[index] = Some(Read { link, reply, pieces, missing });
    }

    fn read_ended(&mut self, completion: Completion, links: &mut Links) -> io::Result<()> {
        let token = completion.token.0 & !READ_TOKEN;
        let (index, piece) = ((token >> READ_SHIFT) as usize, token & ((1 << READ_SHIFT) - 1));
        let OpResult::Read(buf) = completion.result.map_err(io::Error::other)? else {
            return Ok(());
        };
        let Some(read) = &mut self.reads[index] else { return Ok(()) };
        self.log.variant.checksum(&buf);
        read.pieces[piece as usize] = Some(buf.freeze());
        read.missing -= 1;
        if read.missing > 0 {
            return Ok(());
        }
        let ended = self.reads[index].take();
        self.free.push(index);
        if let Some(read) = ended
            && let Some(link) = links.get(read.link)
        {
            link.outbox.push(&read.reply);
            read.pieces.into_iter().flatten().for_each(|piece| link.outbox.push_shared(piece));
        }
        Ok(())
    }

    /// Replies to the writes that are durable on two of the three nodes.
    fn commit(&mut self, links: &mut Links) {
        let mut durable = [self.log.durable(), self.acknowledged[0], self.acknowledged[1]];
        durable.sort_unstable();
        while let Some(write) = self.writes.pop_front_if(|write| write.serial <= durable[1]) {
            if let Some(link) = links.get(write.link) {
                link.outbox.push(&write.reply);
            }
        }
    }

    fn requests(&mut self, link: &mut Link) -> io::Result<()> {
        let Link { id, kind: PeerKind::Client(client), inbox, outbox, .. } = link else {
            return Ok(());
        };
        loop {
            if let Some(echo) = client.writing {
                let Some(payload) = inbox.payload() else { return Ok(()) };
                client.writing = None;
                let serial = self.batch(payload);
                let reply = client.encoder.done(echo);
                self.writes.push_back(Write { serial, link: *id, reply });
            }
            let bytes = client.rules.header_bytes();
            let Some(header) = inbox.header(bytes) else { return Ok(()) };
            let header = client.rules.parse(header).ok_or(io::ErrorKind::InvalidData)?;
            let echo = Echo { cookie: header.cookie, offset: header.offset };
            inbox.consume(bytes);
            match client.rules.validate(&header) {
                RequestVerdict::Execute(Command::Write { len }) => {
                    inbox.begin(len as usize);
                    client.writing = Some(echo);
                }
                RequestVerdict::Execute(Command::Read { len, .. }) => {
                    self.read(*id, client, echo, len)
                }
                // A flush has nothing to do, because acknowledged writes are already durable.
                RequestVerdict::Execute(Command::Flush | Command::Nothing) => {
                    outbox.push(&client.encoder.done(echo));
                }
                // A qemu-nbd bridge queries the block status before it reads. The file has no
                // holes.
                RequestVerdict::Execute(Command::Status { len, one }) => {
                    let (all, mut reply) = ([Extent { len, allocated: true }], Vec::new());
                    outbox.push(client.encoder.status(echo, &all, len, one, &mut reply));
                }
                RequestVerdict::Disconnect => return Err(io::ErrorKind::UnexpectedEof.into()),
                _ => return Err(io::ErrorKind::Unsupported.into()),
            }
        }
    }
}

impl Node for Primary {
    fn listener(&self) -> Option<BorrowedFd<'_>> {
        Some(self.listener.as_fd())
    }

    fn accept(&mut self, links: &mut Links) -> io::Result<()> {
        let (mut stream, _) = self.listener.accept()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(HANDSHAKE_WAIT))?;
        let Ok(negotiated) = handshake(&mut stream, &self.served) else {
            // Ignore a failed handshake, such as a probe of whether the socket is listening.
            return Ok(());
        };
        stream.set_nonblocking(true)?;
        let client = Client {
            rules: RequestValidator::of(&negotiated),
            encoder: Encoder::new(negotiated.mode),
            writing: None,
        };
        let inbox = Inbox::new(self.pool.clone(), &negotiated.leftover);
        links.add(stream.into(), PeerKind::Client(client), inbox);
        Ok(())
    }

    fn may_read(&self, link: &Link, backlog: usize) -> bool {
        let crowded = self.log.is_full() || backlog > BACKLOG_BYTES_MAX;
        !(crowded && matches!(link.kind, PeerKind::Client(_)))
    }

    fn received(&mut self, link: &mut Link) -> io::Result<()> {
        let PeerKind::Follower(index) = link.kind else { return self.requests(link) };
        while let Some(header) = link.inbox.header(ACK_BYTES) {
            self.acknowledged[index] = number(header);
            link.inbox.consume(ACK_BYTES);
        }
        Ok(())
    }

    fn completed(&mut self, completion: Completion, links: &mut Links) -> io::Result<()> {
        if completion.token.0 >> 56 == LOG_TOKEN >> 56 {
            self.log.completed(completion)
        } else {
            self.read_ended(completion, links)
        }
    }

    fn turn(&mut self, links: &mut Links, queue: &mut IoQueue) -> io::Result<()> {
        for batch in self.batches.drain(..) {
            let bytes: usize = batch.iter().map(|piece| piece.len()).sum();
            self.logged += 1;
            for id in self.followers {
                let Some(link) = links.get(id) else { continue };
                link.outbox.push(&self.logged.to_le_bytes());
                link.outbox.push(&(bytes as u64).to_le_bytes());
                batch.iter().for_each(|piece| link.outbox.push_shared(piece.clone()));
            }
            self.log.append(batch);
        }
        self.log.flush(queue);
        for (token, op) in self.queue.drain() {
            queue.push(token, op);
        }
        self.commit(links);
        Ok(())
    }
}

fn handshake(stream: &mut UnixStream, served: &FloorExports) -> Result<Negotiated, HandshakeEnd> {
    let mut negotiation = Negotiation::new(OPTIONS_MAX);
    loop {
        let progress = negotiation.step(served);
        stream.write_all(negotiation.output())?;
        negotiation.sent();
        match progress {
            None => {}
            Some(HandshakeProgress::NeedMore) => {
                let mut chunk = [0; 4096];
                let got = match stream.read(&mut chunk) {
                    // Disk completions for other clients can interrupt the read.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    got => got?,
                };
                if got == 0 {
                    return Err(HandshakeEnd::Closed);
                }
                negotiation.received(&chunk[..got]);
            }
            Some(HandshakeProgress::StartTls) => unreachable!("no TLS is offered"),
            Some(HandshakeProgress::Undecided(_)) => unreachable!("the floor admits every client"),
            Some(HandshakeProgress::Done(negotiated)) => return Ok(negotiated),
            Some(HandshakeProgress::End(end)) => return Err(end),
        }
    }
}

/// The number at the front of a message, which has at least eight bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.first_chunk::<8>().map_or(0, |first| u64::from_le_bytes(*first))
}
