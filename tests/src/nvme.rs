//! An NVMe/TCP host that sends one command at a time on each I/O queue.

#[path = "../../frontend/tests/nvme/wire.rs"]
#[expect(dead_code, reason = "this host does not authenticate")]
mod wire;

use crate::{Error, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use wire::{Answer, capsule, command};

/// The NQN that [`Setup::nvme`](crate::cluster::Setup::nvme) admits.
pub const HOST: &str = wire::HOST;
/// The most data that the target accepts inside a command capsule.
const CAPSULE_BYTES_MAX: usize = 16 << 10;

/// A connected controller. A failed command is [`Error::Refused`], with its NVMe status.
pub struct Controller {
    id: u16,
    queue: TcpStream,
    block_bytes: usize,
    /// The size of the namespace when the controller connected.
    pub size_bytes: usize,
    /// The namespace's globally unique identifier.
    pub nguid: u128,
    /// The task that resubmits the Asynchronous Event Request. The target holds a path's first
    /// write until that resubmission confirms that the host still uses this controller.
    _admin: JoinSet<()>,
}

/// Sends a command, and `data` if the target requests it. Returns the result and the received data.
async fn exchange(queue: &mut TcpStream, request: &[u8], data: &[u8]) -> Result<(u32, Vec<u8>)> {
    let (mut output, mut received) = (request.to_vec(), Vec::new());
    loop {
        queue.write_all(&std::mem::take(&mut output)).await.map_err(Error::io("send a PDU"))?;
        let mut pdu = vec![0; 8];
        queue.read_exact(&mut pdu).await.map_err(Error::io("read a PDU"))?;
        pdu.resize(wire::dword(&pdu, 4) as usize, 0);
        queue.read_exact(&mut pdu[8..]).await.map_err(Error::io("read a PDU"))?;
        match wire::answers(&pdu).pop() {
            None => {}
            Some(Answer::Data(part)) => received.extend(part),
            Some(Answer::Ready(tags, _)) => output = wire::data(tags, 0, data, true),
            Some(Answer::Done(result)) => return Ok((result, received)),
            Some(Answer::Failed(errno)) => {
                return Err(Error::Refused { errno, message: format!("(NVMe status {errno:#x})") });
            }
            Some(fatal @ Answer::Fatal(_)) => return Err(Error::Protocol(format!("{fatal:?}"))),
        }
    }
}

/// Connects a queue, and returns it with its controller's id.
async fn open(
    dial: impl Fn() -> std::io::Result<std::net::TcpStream>,
    connect: Vec<u8>,
) -> Result<(TcpStream, u16)> {
    let stream = dial().and_then(|it| it.set_nonblocking(true).map(|()| it));
    let mut stream = stream.and_then(TcpStream::from_std).map_err(Error::io("connect"))?;
    exchange(&mut stream, &connect, &[]).await.map(|(id, _)| (stream, id as u16))
}

impl Controller {
    /// Connects `host` to the subsystem `nqn`, over connections from `dial`.
    pub async fn connect(
        dial: impl Fn() -> std::io::Result<std::net::TcpStream>,
        host: &str,
        nqn: &str,
    ) -> Result<Self> {
        let (mut admin, id) = open(&dial, wire::connect(host, nqn, 0, 0xffff)).await?;
        exchange(&mut admin, &wire::enable(), &[]).await?;
        // These features disable the keep-alive timeout, and enable ANA notices.
        for feature in [[0x0f, 0], [0x0b, 0x800]] {
            exchange(&mut admin, &capsule(command(0x09, &feature, 0), &[]), &[]).await?;
        }
        let (_, namespace) =
            exchange(&mut admin, &capsule(command(6, &[], 4096), &[]), &[]).await?;
        let block_bytes = 1 << namespace[130];
        let size_bytes = wire::dword(&namespace, 0) as usize * block_bytes;
        let (mut tasks, event_request) = (JoinSet::new(), capsule(command(0x0c, &[], 0), &[]));
        tasks
            .spawn(async move { while exchange(&mut admin, &event_request, &[]).await.is_ok() {} });
        let nguid = u128::from_be_bytes(std::array::from_fn(|at| namespace[104 + at]));
        let (queue, _) = open(&dial, wire::connect(host, nqn, 1, id)).await?;
        Ok(Self { id, queue, block_bytes, size_bytes, nguid, _admin: tasks })
    }

    /// Returns another I/O queue of the same controller. The admin queue stays with `self`.
    pub async fn add_queue(
        &self,
        dial: impl Fn() -> std::io::Result<std::net::TcpStream>,
        host: &str,
        nqn: &str,
        queue: u16,
    ) -> Result<Self> {
        let (queue, _) = open(dial, wire::connect(host, nqn, queue, self.id)).await?;
        Ok(Self { queue, _admin: JoinSet::new(), ..*self })
    }

    async fn execute(&mut self, command: wire::Command, data: &[u8]) -> Result<Vec<u8>> {
        let inline = if data.len() <= CAPSULE_BYTES_MAX { data } else { &[] };
        Ok(exchange(&mut self.queue, &capsule(command, inline), data).await?.1)
    }

    fn io(&self, opcode: u8, offset: usize, len: usize) -> wire::Command {
        let [first, blocks] = [offset, len].map(|bytes| (bytes / self.block_bytes) as u32);
        command(opcode, &[first, 0, blocks - 1], len)
    }

    /// Reads at most 1 MiB. All offsets and lengths are in bytes.
    pub async fn read(&mut self, offset: usize, len: usize) -> Result<Vec<u8>> {
        self.execute(self.io(0x02, offset, len), &[]).await
    }

    /// Writes at most 1 MiB.
    pub async fn write(&mut self, offset: usize, data: &[u8]) -> Result<()> {
        self.execute(self.io(0x01, offset, data.len()), data).await.map(drop)
    }

    /// Sends a fused Compare and Write, and returns the first failure.
    pub async fn compare_and_write(&mut self, offset: usize, old: &[u8], new: &[u8]) -> Result<()> {
        let pair = [(1, 0x05, old), (2, 0x01, new)].map(|(place, opcode, data)| {
            let mut command = self.io(opcode, offset, data.len());
            command[0] |= place << 8;
            capsule(command, data)
        });
        let compared = exchange(&mut self.queue, &pair.concat(), &[]).await;
        compared.and(exchange(&mut self.queue, &[], &[]).await).map(drop)
    }

    /// Zeroes a range with Write Zeroes.
    pub async fn zero(&mut self, offset: usize, len: usize) -> Result<()> {
        self.execute(self.io(0x08, offset, len), &[]).await.map(drop)
    }

    /// Deallocates a range with Dataset Management.
    pub async fn deallocate(&mut self, offset: usize, len: usize) -> Result<()> {
        let range = wire::bytes(&[0, len, offset, 0].map(|it| (it / self.block_bytes) as u32));
        self.execute(command(0x09, &[0, 4], range.len()), &range).await.map(drop)
    }

    /// Sends Reservation Register, Acquire or Release, with `flags` as dword 10.
    pub async fn reserve(&mut self, opcode: u8, flags: u32, keys: &[u64]) -> Result<()> {
        exchange(&mut self.queue, &wire::reserve(opcode, flags, keys), &[]).await.map(drop)
    }
}
