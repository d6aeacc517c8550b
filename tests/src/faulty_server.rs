//! An NBD server with selectable bugs, which proves that the verifier detects them.
//!
//! It runs in the test's process and keeps the volume in memory. Without a bug, it is a correct
//! server with random delays, so a kill applies a random subset of the requests in flight. Each
//! [`ServerBug`] breaks one guarantee.

use crate::nbd::{Endpoint, wire::*};
use crate::verify::rounds::Server;
use crate::verify::{SECTOR_BYTES, client::Target};
use crate::{Error, Result};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

/// Export name.
const NAME: &str = "liar";
const BLOCK: usize = holdfast_types::BLOCK_BYTES;
/// The most times that a request yields to the runtime before it takes effect, and again before its
/// reply.
const TURNS_MAX: u32 = 6;
/// A bug that concerns single requests affects one in this many.
const BUG_ONE_IN: u32 = 50;

/// The guarantee that the server breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerBug {
    /// The server keeps every guarantee.
    Honest,
    /// A crash loses the last acknowledged write.
    LosesTheLastAcknowledgedWrite,
    /// A crash restores the image that the process started from.
    RestoresAnOldImage,
    /// The second crash after a write reverts it, although it was readable after the first.
    ChangesBackLater,
    /// Writes store half of their last sector.
    TearsSectors,
    /// Writes land one block further.
    Misplaces,
    /// Reads return data that has since been overwritten.
    ReadsTheOldValue,
    /// Discards zero the partial blocks at their ends.
    DiscardsTooMuch,
    /// Discards and zeroes are acknowledged and forgotten.
    ForgetsZeroes,
    /// Requests are answered with EIO.
    FailsRequests,
    /// A request is never answered.
    Hangs,
}

/// A change that a crash may revert.
struct Undo {
    at: usize,
    before: Vec<u8>,
}

struct State {
    bug: ServerBug,
    image: Vec<u8>,
    at_start: Vec<u8>,
    rng: ChaCha8Rng,
    last_acknowledged: Option<Undo>,
    /// The write that a later crash reverts.
    pending_change_back: Option<Undo>,
    /// An old piece of the image, for stale reads.
    old: Option<Undo>,
}

impl State {
    fn triggers(&mut self, bug: ServerBug) -> bool {
        self.bug == bug && self.rng.random_ratio(1, BUG_ONE_IN)
    }

    fn replace(&mut self, at: usize, data: &[u8]) -> Undo {
        let region = &mut self.image[at..at + data.len()];
        let before = region.to_vec();
        region.copy_from_slice(data);
        Undo { at, before }
    }

    fn write(&mut self, at: usize, data: &[u8]) -> Undo {
        if self.triggers(ServerBug::TearsSectors) {
            let kept = data.len() - SECTOR_BYTES / 2;
            return self.replace(at, &data[..kept]);
        }
        if self.triggers(ServerBug::Misplaces) && at + BLOCK + data.len() <= self.image.len() {
            return self.replace(at + BLOCK, data);
        }
        let undo = self.replace(at, data);
        if self.bug == ServerBug::ReadsTheOldValue && self.old.is_none() {
            self.old = Some(Undo { at, before: undo.before.clone() });
        }
        undo
    }

    fn discard(&mut self, at: usize, len: usize) -> Undo {
        if self.triggers(ServerBug::ForgetsZeroes) {
            return Undo { at, before: Vec::new() };
        }
        if self.triggers(ServerBug::DiscardsTooMuch) {
            return self.replace(at, &vec![0; len]);
        }
        let first = at.next_multiple_of(BLOCK);
        let end = (at + len) / BLOCK * BLOCK;
        if first >= end {
            return Undo { at, before: Vec::new() };
        }
        self.replace(first, &vec![0; end - first])
    }

    fn zero(&mut self, at: usize, len: usize) -> Undo {
        if self.triggers(ServerBug::ForgetsZeroes) {
            return Undo { at, before: Vec::new() };
        }
        self.replace(at, &vec![0; len])
    }

    fn read(&mut self, at: usize, len: usize) -> Vec<u8> {
        let mut data = self.image[at..at + len].to_vec();
        if let Some(old) = &self.old
            && old.at >= at
            && old.at + old.before.len() <= at + len
        {
            data[old.at - at..][..old.before.len()].copy_from_slice(&old.before);
        }
        data
    }

    fn crash(&mut self) {
        match self.bug {
            ServerBug::LosesTheLastAcknowledgedWrite => {
                if let Some(undo) = self.last_acknowledged.take() {
                    self.replace(undo.at, &undo.before);
                }
            }
            ServerBug::RestoresAnOldImage => self.image.clone_from(&self.at_start),
            ServerBug::ChangesBackLater => {
                if let Some(undo) = self.pending_change_back.take() {
                    self.replace(undo.at, &undo.before);
                }
                self.pending_change_back = self.last_acknowledged.take();
            }
            _ => {}
        }
        self.at_start.clone_from(&self.image);
    }
}

/// An in-memory NBD server with one selected bug.
pub struct FaultyServer {
    state: Rc<RefCell<State>>,
    socket: PathBuf,
    tasks: JoinSet<()>,
}

impl FaultyServer {
    /// Creates a server for a zeroed volume of `bytes`, which will listen at `socket`.
    #[must_use]
    pub fn new(bug: ServerBug, bytes: usize, socket: PathBuf, seed: u64) -> FaultyServer {
        let state = State {
            bug,
            image: vec![0; bytes],
            at_start: vec![0; bytes],
            rng: ChaCha8Rng::seed_from_u64(seed),
            last_acknowledged: None,
            pending_change_back: None,
            old: None,
        };
        FaultyServer { state: Rc::new(RefCell::new(state)), socket, tasks: JoinSet::new() }
    }

    fn end(&mut self) -> Result<()> {
        // Dropping the tasks aborts them and closes their sockets.
        self.tasks = JoinSet::new();
        self.state.borrow_mut().crash();
        std::fs::remove_file(&self.socket).map_err(Error::io("remove the server socket"))
    }
}

impl Server for FaultyServer {
    fn start(&mut self) -> Result<()> {
        let listener =
            UnixListener::bind(&self.socket).map_err(Error::io("bind the server socket"))?;
        let state = Rc::clone(&self.state);
        self.tasks.spawn_local(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn_local(serve(stream, Rc::clone(&state)));
            }
        });
        Ok(())
    }

    async fn ready(&mut self) -> Result<Target> {
        let endpoints = vec![Endpoint::Unix(self.socket.clone())];
        Ok(Target { endpoints, name: NAME.to_owned() })
    }

    fn kill(&mut self) -> Result<()> {
        self.end()
    }

    async fn stop(&mut self) -> Result<()> {
        self.end()
    }
}

async fn serve(stream: UnixStream, state: Rc<RefCell<State>>) {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    // An error only means that the client has disconnected.
    if greet(&mut read, &mut write, &state).await.is_ok() {
        let write = Rc::new(Mutex::new(write));
        let mut requests = JoinSet::new();
        while let Ok(request) = Request::receive(&mut read).await {
            if request.command == CMD_DISC {
                break;
            }
            requests.spawn_local(answer(request, Rc::clone(&state), Rc::clone(&write)));
            while requests.try_join_next().is_some() {}
        }
    }
}

async fn greet(
    read: &mut BufReader<OwnedReadHalf>,
    write: &mut OwnedWriteHalf,
    state: &RefCell<State>,
) -> std::io::Result<()> {
    write.write_u64(MAGIC).await?;
    write.write_u64(OPTION_MAGIC).await?;
    write.write_u16(FLAG_FIXED_NEWSTYLE | FLAG_NO_ZEROES).await?;
    read.read_u32().await?;
    loop {
        read.read_u64().await?;
        let option = read.read_u32().await?;
        let mut body = vec![0; read.read_u32().await? as usize];
        read.read_exact(&mut body).await?;
        let mut reply = async |kind: u32, data: &[u8]| {
            write.write_u64(OPTION_REPLY_MAGIC).await?;
            write.write_u32(option).await?;
            write.write_u32(kind).await?;
            write.write_u32(data.len() as u32).await?;
            write.write_all(data).await
        };
        match option {
            OPT_STRUCTURED_REPLY => reply(REP_ACK, &[]).await?,
            OPT_GO => {
                let mut info = INFO_EXPORT.to_be_bytes().to_vec();
                info.extend((state.borrow().image.len() as u64).to_be_bytes());
                let flags = SENDS_FLAGS
                    | SENDS_FLUSH
                    | SENDS_FUA
                    | SENDS_TRIM
                    | SENDS_WRITE_ZEROES
                    | CAN_MULTI_CONN;
                info.extend(flags.to_be_bytes());
                reply(REP_INFO, &info).await?;
                return reply(REP_ACK, &[]).await;
            }
            _ => reply(REP_ERR_UNSUP, &[]).await?,
        }
    }
}

struct Request {
    command: u16,
    cookie: u64,
    offset: usize,
    len: usize,
    data: Vec<u8>,
}

impl Request {
    async fn receive(read: &mut BufReader<OwnedReadHalf>) -> std::io::Result<Request> {
        read.read_u32().await?;
        read.read_u16().await?;
        let command = read.read_u16().await?;
        let cookie = read.read_u64().await?;
        let offset = read.read_u64().await? as usize;
        let len = read.read_u32().await? as usize;
        let mut data = vec![0; if command == CMD_WRITE { len } else { 0 }];
        read.read_exact(&mut data).await?;
        Ok(Request { command, cookie, offset, len, data })
    }
}

async fn answer(request: Request, state: Rc<RefCell<State>>, write: Rc<Mutex<OwnedWriteHalf>>) {
    let (before, after) = {
        let rng = &mut state.borrow_mut().rng;
        (rng.random_range(0..TURNS_MAX), rng.random_range(0..TURNS_MAX))
    };
    for _ in 0..before {
        tokio::task::yield_now().await;
    }
    let Request { command, cookie, offset, len, data } = request;
    let mut kind = REPLY_NONE;
    let mut body = Vec::new();
    let mut undo = None;
    {
        let state = &mut *state.borrow_mut();
        if state.triggers(ServerBug::Hangs) {
            return;
        }
        if state.triggers(ServerBug::FailsRequests) {
            kind = REPLY_ERROR;
            body.extend(5u32.to_be_bytes());
            body.extend(0u16.to_be_bytes());
        } else {
            match command {
                CMD_READ => {
                    kind = REPLY_OFFSET_DATA;
                    body.extend((offset as u64).to_be_bytes());
                    body.extend(state.read(offset, len));
                }
                CMD_WRITE => undo = Some(state.write(offset, &data)),
                CMD_TRIM => undo = Some(state.discard(offset, len)),
                CMD_WRITE_ZEROES => undo = Some(state.zero(offset, len)),
                _ => {}
            }
        }
    }
    for _ in 0..after {
        tokio::task::yield_now().await;
    }
    let mut message = Vec::with_capacity(20 + body.len());
    message.extend(STRUCTURED_REPLY_MAGIC.to_be_bytes());
    message.extend(REPLY_FLAG_DONE.to_be_bytes());
    message.extend(kind.to_be_bytes());
    message.extend(cookie.to_be_bytes());
    message.extend((body.len() as u32).to_be_bytes());
    message.extend(body);
    let sent = write.lock().await.write_all(&message).await;
    if let (Ok(()), Some(undo), CMD_WRITE) = (sent, undo, command) {
        state.borrow_mut().last_acknowledged = Some(undo);
    }
}
