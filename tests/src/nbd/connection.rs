//! The transmission phase, which sends requests and matches replies by their cookie.

use super::handshake::{self, Export};
use super::wire::*;
use super::{Endpoint, ReadHalf, WriteHalf};
use crate::{Error, Result};
use holdfast_testkit::nbd::{Mode, header};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinHandle;

/// The largest accepted chunk: the largest request (32 MiB) plus its header.
const CHUNK_BYTES_MAX: u32 = (32 << 20) + 64;
const READ_BUFFER_BYTES: usize = 128 << 10;

/// One request.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The NBD command, one of the `CMD_*` constants.
    pub command: u16,
    /// A combination of the `CMD_FLAG_*` constants.
    pub flags: u16,
    /// The start of the range in bytes.
    pub offset: u64,
    /// Length of the range in bytes.
    pub len: u32,
    /// Data of a write, else empty.
    pub data: &'a [u8],
}

/// A connection in transmission. Lives on one thread, inside a `LocalSet`.
#[derive(Debug)]
pub struct Connection {
    export: Export,
    shared: Rc<Shared>,
    write: Mutex<WriteHalfBox>,
    reader: JoinHandle<()>,
}

struct WriteHalfBox(WriteHalf);

impl std::fmt::Debug for WriteHalfBox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WriteHalf")
    }
}

#[derive(Debug, Default)]
struct Shared {
    next_cookie: Cell<u64>,
    pending: RefCell<HashMap<u64, Pending>>,
    lost: Cell<bool>,
    /// Why the reader gave up, when the server broke the protocol.
    broken: RefCell<Option<String>>,
}

#[derive(Debug)]
struct Pending {
    offset: u64,
    /// Where a read's data goes; empty for other commands.
    data: Vec<u8>,
    /// Bytes of `data` still to come.
    missing: usize,
    /// The ranges of `data` that chunks have covered.
    covered: Vec<std::ops::Range<usize>>,
    error: Option<(u32, String)>,
    reply: oneshot::Sender<Result<Vec<u8>>>,
}

impl Pending {
    fn finish(self) {
        let answer = match self.error {
            Some((errno, message)) => Err(Error::Refused { errno, message }),
            None if self.missing > 0 => Err(Error::Protocol(format!(
                "a read of {} bytes was answered without {} of them",
                self.data.len(),
                self.missing
            ))),
            None => Ok(self.data),
        };
        // Sending fails if the caller has stopped waiting, which is harmless.
        let _ = self.reply.send(answer);
    }
}

impl Connection {
    /// Connects, negotiates and starts reading replies. Must run inside a `LocalSet`.
    pub async fn open(endpoint: &Endpoint, name: &str) -> Result<Connection> {
        let (read, mut write) = endpoint.open().await?;
        let mut read = BufReader::with_capacity(READ_BUFFER_BYTES, read);
        let export = handshake::negotiate(&mut read, &mut write, name).await?;
        let shared = Rc::new(Shared::default());
        let reader = tokio::task::spawn_local(receive(read, Rc::clone(&shared)));
        Ok(Connection { export, shared, write: Mutex::new(WriteHalfBox(write)), reader })
    }

    /// What the server said about the export.
    #[must_use]
    pub fn export(&self) -> Export {
        self.export
    }

    /// Whether the connection is gone.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.shared.lost.get()
    }

    /// Sends a request and waits for its answer: the data of a read, else nothing.
    pub async fn call(&self, request: Request<'_>) -> Result<Vec<u8>> {
        let (reply, answer) = oneshot::channel();
        let cookie = self.shared.next_cookie.get();
        self.shared.next_cookie.set(cookie + 1);
        let wanted = if request.command == CMD_READ { request.len as usize } else { 0 };
        if self.is_lost() {
            return Err(self.loss());
        }
        self.shared.pending.borrow_mut().insert(
            cookie,
            Pending {
                offset: request.offset,
                data: vec![0; wanted],
                missing: wanted,
                covered: Vec::new(),
                error: None,
                reply,
            },
        );
        let Request { command, flags, offset, len, .. } = request;
        let mut message = header(Mode::Simple, command, flags, cookie, offset, len.into());
        message.extend(request.data);
        if !self.send(&message).await {
            return Err(self.loss());
        }
        answer.await.unwrap_or_else(|_| Err(self.loss()))
    }

    /// Sends a message, and returns whether that succeeded. A partial or cancelled send marks the
    /// connection as lost, because the server would take later bytes for the rest of the message.
    async fn send(&self, message: &[u8]) -> bool {
        struct Unsent<'a>(&'a Shared);
        impl Drop for Unsent<'_> {
            fn drop(&mut self) {
                self.0.lost.set(true);
            }
        }
        let mut write = self.write.lock().await;
        if self.is_lost() {
            return false;
        }
        let unsent = Unsent(&self.shared);
        let sent = write.0.write_all(message).await.is_ok();
        if sent {
            std::mem::forget(unsent);
        }
        sent
    }

    /// Reads `len` bytes at `offset`.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Vec<u8>> {
        self.call(Request { command: CMD_READ, flags: 0, offset, len, data: &[] }).await
    }

    /// Fences the client's connections of earlier generations.
    pub async fn identify(&self, client: u64, generation: u32) -> Result<()> {
        let (offset, len) = (client, generation);
        self.call(Request { command: CMD_IDENTIFY, flags: 0, offset, len, data: &[] })
            .await
            .map(drop)
    }

    /// Sends `NBD_CMD_DISC`, and waits until the server closes the connection.
    pub async fn disconnect(mut self) {
        if self.send(&header(Mode::Simple, CMD_DISC, 0, 0, 0, 0)).await {
            // The reader ends when the server closes. If it panicked, that has already been
            // printed.
            let _ = (&mut self.reader).await;
        }
    }

    fn loss(&self) -> Error {
        match self.shared.broken.borrow().as_ref() {
            Some(why) => Error::Protocol(why.clone()),
            None => Error::Lost,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn receive(mut read: BufReader<ReadHalf>, shared: Rc<Shared>) {
    let error = loop {
        if let Err(error) = receive_one(&mut read, &shared).await {
            break error;
        }
    };
    if !error.is_loss() {
        *shared.broken.borrow_mut() = Some(error.to_string());
    }
    shared.lost.set(true);
    // Dropping the senders fails every waiting call.
    shared.pending.borrow_mut().clear();
}

async fn receive_one(read: &mut BufReader<ReadHalf>, shared: &Shared) -> Result<()> {
    let lost = handshake::lost;
    match read.read_u32().await.map_err(lost)? {
        SIMPLE_REPLY_MAGIC => {
            let errno = read.read_u32().await.map_err(lost)?;
            let cookie = read.read_u64().await.map_err(lost)?;
            let mut pending = take(shared, cookie)?;
            if errno != 0 {
                pending.error = Some((errno, String::new()));
            } else {
                read.read_exact(&mut pending.data).await.map_err(lost)?;
                pending.missing = 0;
            }
            pending.finish();
            Ok(())
        }
        STRUCTURED_REPLY_MAGIC => {
            let flags = read.read_u16().await.map_err(lost)?;
            let kind = read.read_u16().await.map_err(lost)?;
            let cookie = read.read_u64().await.map_err(lost)?;
            let len = read.read_u32().await.map_err(lost)?;
            if len > CHUNK_BYTES_MAX {
                return Err(Error::Protocol(format!("invalid chunk length {len}")));
            }
            let mut pending = take(shared, cookie)?;
            chunk(read, &mut pending, kind, len as usize).await?;
            if flags & REPLY_FLAG_DONE != 0 {
                pending.finish();
            } else {
                shared.pending.borrow_mut().insert(cookie, pending);
            }
            Ok(())
        }
        magic => Err(Error::Protocol(format!("invalid reply magic {magic:#x}"))),
    }
}

fn take(shared: &Shared, cookie: u64) -> Result<Pending> {
    let pending = shared.pending.borrow_mut().remove(&cookie);
    pending.ok_or_else(|| Error::Protocol(format!("a reply has the unknown cookie {cookie}")))
}

async fn chunk(
    read: &mut BufReader<ReadHalf>,
    pending: &mut Pending,
    kind: u16,
    len: usize,
) -> Result<()> {
    let lost = handshake::lost;
    let bad = |what: &str| Error::Protocol(format!("chunk of type {kind:#x}: {what}"));
    match kind {
        REPLY_NONE if len == 0 => Ok(()),
        REPLY_OFFSET_DATA if len > 8 => {
            let at = read.read_u64().await.map_err(lost)?;
            let range = buffer_range(pending, at, len - 8)
                .ok_or_else(|| bad("out of range or overlapping"))?;
            read.read_exact(&mut pending.data[range]).await.map_err(lost)?;
            Ok(())
        }
        REPLY_OFFSET_HOLE if len == 12 => {
            let at = read.read_u64().await.map_err(lost)?;
            let bytes = read.read_u32().await.map_err(lost)? as usize;
            // The buffer is already zeroed.
            buffer_range(pending, at, bytes).ok_or_else(|| bad("out of range or overlapping"))?;
            Ok(())
        }
        kind if kind & REPLY_ERROR_BIT != 0 && len >= 6 => {
            let errno = read.read_u32().await.map_err(lost)?;
            let text = read.read_u16().await.map_err(lost)? as usize;
            let mut rest = vec![0; len - 6];
            read.read_exact(&mut rest).await.map_err(lost)?;
            let message = String::from_utf8_lossy(rest.get(..text).unwrap_or(&rest)).into_owned();
            if errno == 0 {
                return Err(bad("an error chunk without an error"));
            }
            pending.error.get_or_insert((errno, message));
            Ok(())
        }
        _ => Err(bad(&format!("{len} bytes"))),
    }
}

/// Where `bytes` at volume offset `at` belong in the read's buffer.
fn buffer_range(pending: &mut Pending, at: u64, bytes: usize) -> Option<std::ops::Range<usize>> {
    let first = usize::try_from(at.checked_sub(pending.offset)?).ok()?;
    let end = first.checked_add(bytes)?;
    (end <= pending.data.len()).then_some(())?;
    pending.covered.iter().all(|it| it.end <= first || end <= it.start).then_some(())?;
    pending.covered.push(first..end);
    pending.missing -= bytes;
    Some(first..end)
}
